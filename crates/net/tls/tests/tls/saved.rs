//! Files of keys, certificates and revocation lists in the forms that people save them in. The keys in
//! `tests/saved/` are used only here.

use std::path::Path;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use testkit::certificates::{Authority, Template};
use tls::pem::{self, PartKind, PemParts};
use tls::{HTTP, Identity, Server, Settings};

fn saved(name: &str) -> Vec<u8> {
    std::fs::read(Path::new("tests/saved").join(name)).unwrap()
}

fn text(name: &str) -> String {
    String::from_utf8(saved(name)).unwrap()
}

/// The parts of a file that are of these kinds.
fn parts(content: impl AsRef<[u8]>) -> Vec<(PartKind, Vec<u8>)> {
    let kinds = [
        PartKind::Certificate,
        PartKind::PrivateKey,
        PartKind::PublicKey,
        PartKind::RevocationList,
        PartKind::Damaged,
        PartKind::CutOff,
    ];
    let parts = pem::read(content.as_ref());
    let of = |kind| parts.of(kind).map(move |der| (kind, der.to_vec())).collect::<Vec<_>>();
    kinds.into_iter().flat_map(of).collect()
}

fn utf16(text: &str, bytes: fn(u16) -> [u8; 2]) -> Vec<u8> {
    text.encode_utf16().flat_map(bytes).collect()
}

fn block(label: &str, der: &[u8]) -> String {
    format!("-----BEGIN {label}-----\n{}\n-----END {label}-----\n", STANDARD.encode(der))
}

fn revocation_list() -> Vec<u8> {
    Authority::new("ours").unwrap().revocation_list(&[7]).unwrap()
}

/// The same content as editors and tools save it.
fn forms(text: &str) -> Vec<(&'static str, Vec<u8>)> {
    let forms = [
        ("CRLF", text.replace('\n', "\r\n")),
        ("CR", text.replace('\n', "\r")),
        ("no last line end", text.trim_end().to_owned()),
        ("an empty line after each", text.replace('\n', "\n\n")),
        ("blanks at the ends of lines", text.replace('\n', "  \t\n")),
        ("indentation", format!("tls.pem: |\n  {}", text.replace('\n', "\n  "))),
        ("text around it", format!("Bag Attributes\n    friendlyName: a\n\n{text}\nthe end\n")),
        ("headers", text.replace("-----\nM", "-----\nComment: ours\nM")),
        ("headers and an empty line", text.replace("-----\nM", "-----\nComment: ours\n\nM")),
        ("other labels", text.replace("BEGIN ", "BEGIN OUR ").replace("END ", "END OUR ")),
        ("parameters", block("EC PARAMETERS", &[6, 3, 0x2b, 101, 112]) + text),
        ("a byte-order mark before each block", text.replace("-----BEGIN", "\u{feff}-----BEGIN")),
    ];
    let mut forms: Vec<_> = forms.map(|(name, text)| (name, text.into_bytes())).into();
    forms.push(("a comment in Latin-1", [&b"# M\xfcller\n"[..], text.as_bytes()].concat()));
    forms.push(("UTF-16", utf16(&format!("\u{feff}{text}"), u16::to_le_bytes)));
    forms.push(("UTF-16, big end first", utf16(&format!("\u{feff}{text}"), u16::to_be_bytes)));
    forms
}

#[test]
fn pem_reads_all_forms_in_which_files_are_saved() {
    let list = block("X509 CRL", &revocation_list());
    let pair = text("plain.key") + &text("plain.pem");
    for original in [text("plain.key"), text("plain.pem"), text("public.pem"), pair, list] {
        let expected = parts(&original);
        assert!(!expected.is_empty());
        for (form, content) in forms(&original) {
            assert_ne!(content, original.as_bytes(), "{form}");
            assert_eq!(parts(content), expected, "{form}");
        }
    }
}

#[test]
fn pem_refuses_other_forms_with_a_cause() {
    let key = text("plain.key");
    let der = parts(&key).remove(0).1;
    for (content, cause) in [
        (der, "convert DER or PKCS#12 with `openssl pkey -in k -out plain.pem`"),
        (utf16(&key, u16::to_le_bytes), "save a text file as UTF-8"),
        (STANDARD.encode(&key).into_bytes(), "it is not PEM"),
        (key.replace('\n', "\\n").into_bytes(), "line breaks or characters are missing"),
        (key.replace('\n', " ").into_bytes(), "line breaks or characters are missing"),
        (key.replace("-----", "\u{2014}\u{2013}").into_bytes(), "line breaks or characters are missing"),
    ] {
        let parts = pem::read(&content);
        let outcome = parts.explain(PartKind::PrivateKey, Path::new("k"));
        assert!(parts.private_keys().is_empty() && outcome.contains(cause), "{outcome}");
    }
}

#[test]
fn revocation_list_is_read_or_reported_but_never_skipped() {
    let der = revocation_list();
    let list = block("X509 CRL", &der);
    let whole = (PartKind::RevocationList, der.clone());
    assert_eq!(parts([&der[..], b"\r\n", &der[..], b"\n"].concat()), [whole.clone(), whole.clone()]);

    let reported = [whole, (PartKind::Damaged, vec![])];
    for second in [
        der,
        utf16(&list, u16::to_le_bytes),
        list.replace('\n', " ").into_bytes(),
        list.replace("-----", "\u{2014}\u{2013}").into_bytes(),
        format!("crl: {list}").into_bytes(),
    ] {
        assert_eq!(parts([list.as_bytes(), &second[..]].concat()), reported);
    }
}

#[test]
fn pem_ignores_commented_blocks_and_reports_damaged_ones() {
    let certificate = text("plain.pem");
    let one = parts(&certificate);
    let half = &certificate[..certificate.len() / 2];
    let cut_off = [one.clone(), vec![(PartKind::CutOff, vec![])]].concat();
    assert_eq!(parts(format!("{certificate}{half}")), cut_off);
    assert_eq!(parts(format!("{half}\n{certificate}")), cut_off);
    // A certificate that was commented out is ignored.
    let commented: String = certificate.lines().map(|line| format!("# {line}\n")).collect();
    assert_eq!(parts(format!("{certificate}{commented}")), one);
    assert_eq!(parts(format!("#{certificate}")), []);
    // A character is missing, or has changed.
    let damaged = [(PartKind::Damaged, vec![])];
    assert_eq!(parts(certificate.replacen("MII", "MI", 1)), damaged);
    assert_eq!(parts(certificate.replacen("MII", "MI*", 1)), damaged);
    assert_eq!(parts(format!("//{certificate}")), damaged);
    // As in Go, a damaged block does not hide the next one.
    assert_eq!(parts(certificate.replacen("MII", "MI*", 1) + &certificate), [one, damaged.into()].concat());
}

#[test]
fn pem_rejects_certificates_with_trust_settings() {
    assert_eq!(parts(text("trusted-for-clients.pem")), []);
}

/// The error for these two files, or `good`.
fn outcome(cert: &str, key: &str) -> String {
    let file = |name| Path::new("tests/saved").join(name);
    let (cert, key) = (file(cert), file(key));
    let server = Server::new(&Settings::default(), &Identity { cert, key }, HTTP);
    server.map(|_| ()).map_or_else(|error| error.to_string(), |()| "good".into())
}

#[test]
fn pem_errors_name_the_kind_of_file_and_how_to_convert_it() {
    for (file, words) in [
        ("plain.key", "good"),
        ("small.key", "does not belong to the certificate"),
        ("tiny.key", "RSA with 512 bits"),
        ("encrypted-pkcs8.key", "encrypted with a password"),
        ("encrypted-pkcs8.key", "`openssl pkey -in tests/saved/encrypted-pkcs8.key -out"),
        ("encrypted-sec1.key", "encrypted with a password"),
        ("openssh.key", "other types of data"),
        ("store.p12", "`openssl pkey -in tests/saved/store.p12 -out"),
        ("rsa-pss.key", "RSA-PSS"),
        ("p224.key", "P-224"),
        ("ed448.key", "Ed448"),
        ("public.pem", "the private key is needed"),
        ("plain.pem", "instead of the key"),
    ] {
        let outcome = outcome("plain.pem", file);
        assert!(outcome.contains(words) && (words == "good" || outcome.contains(file)), "{outcome}");
    }
    for (file, words) in [
        ("request.pem", "other types of data"),
        ("store.p12", "`openssl x509 -in tests/saved/store.p12 -out"),
        ("chain.p7b", "other types of data"),
        ("trusted-for-clients.pem", "`openssl x509 -in tests/saved/trusted-for-clients.pem"),
        ("plain.key", "instead of the certificate"),
    ] {
        let outcome = outcome(file, "plain.key");
        assert!(outcome.contains(words) && outcome.contains(file), "{outcome}");
    }
}

/// Whether a text repeats a piece of the file, as characters or as the numbers of its bytes.
fn repeats(outcome: &str, content: &[u8]) -> bool {
    const LETTERS: usize = 8;
    let numbers = |bytes: &[u8]| format!("{bytes:?}").trim_matches(['[', ']']).to_owned();
    let mut pieces = content.windows(LETTERS).filter(|piece| !piece.contains(&b' '));
    pieces
        .any(|piece| outcome.contains(&*String::from_utf8_lossy(piece)) || outcome.contains(&numbers(piece)))
}

#[test]
fn pem_errors_never_contain_file_content() {
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("k");
    let key = text("plain.key");
    let whole = key.len();
    let damaged = (0..whole).map(|place| [&key[..place], &key[place + 1..]].concat());
    let cut_off = (0..whole).map(|end| key[..end].to_owned());
    let labels = ["BEGIN", "PRIVATE", "KEY-----\n", "-----\n", "END"].map(|label| key.replace(label, ""));
    let plain = Identity { cert: "tests/saved/plain.pem".into(), key: file.clone() };
    let mut refused = 0;
    for broken in damaged.chain(cut_off).chain(labels) {
        for content in [broken.clone(), broken.replace('\n', "\\n"), broken.replace('\n', " ")] {
            std::fs::write(&file, &content).unwrap();
            if let Err(error) = Server::new(&Settings::default(), &plain, HTTP) {
                refused += 1;
                let outcome = format!("{error} {error:?}").replace(file.to_str().unwrap(), "");
                assert!(!repeats(&outcome, content.as_bytes()), "{outcome}");
            }
        }
    }
    assert!(refused > whole);
    assert!(repeats(&format!("{:?}", key.as_bytes()), key.as_bytes()) && repeats(&key, key.as_bytes()));
}

#[test]
fn certificate_file_may_have_any_order() {
    let dir = tempfile::tempdir().unwrap();
    let root = Authority::new("root").unwrap();
    let between = root.intermediate("between", 2).unwrap();
    let pair = between.sign(&Template::new("server", 3)).unwrap();
    let identity = Identity { cert: dir.path().join("c"), key: dir.path().join("k") };
    let blocks: Vec<_> = pair.cert.split_inclusive("-----END CERTIFICATE-----\n").collect();
    assert_eq!(blocks.len(), 2);
    std::fs::write(&identity.key, &pair.key).unwrap();
    std::fs::write(&identity.cert, root.pem() + blocks[1] + blocks[0]).unwrap();
    let server = Server::new(&Settings::default(), &identity, HTTP);
    assert!(server.is_ok(), "{}", server.err().unwrap());
}

#[test]
fn pem_reports_empty_files() {
    for nothing in ["", "\n", "\u{feff}", " \r\n\t"] {
        let parts: PemParts = pem::read(nothing.as_bytes());
        let outcome = parts.explain(PartKind::PrivateKey, Path::new("k"));
        assert_eq!(outcome, "the file is empty");
    }
}
