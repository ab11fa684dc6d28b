//! Compares the checks of certificate chains with Go's `crypto/x509`.
//!
//! Seeds produce a few thousand sets of certificates, valid ones and ones with a few faults.
//! `tests/chains/verdicts.txt` contains Go's result for each of them as a letter. The keys differ in every
//! run, but no result depends on them. `damaged.txt` says in the same way which damaged certificates Go can
//! parse. After a change to the generated certificates, write the files again:
//!
//! ```sh
//! CHAINS=/tmp cargo test -p tls --test tls chains
//! cd crates/net/tls/tests/chains
//! go run verdicts.go < /tmp/verdicts > verdicts.txt
//! go run verdicts.go < /tmp/damaged > damaged.txt
//! ```

use std::fmt::Write;
use std::path::Path;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use rustls::crypto::aws_lc_rs::default_provider;
use tls::{Authorities, Certificate, CertificateRefusal, Malformed, Purpose};

use crate::scenario::{HOST, NOW, Scenario, damaged_certificate};

const SCENARIOS: u64 = 4000;
const DAMAGED: u64 = 20_000;

#[test]
fn certificate_chains_are_accepted_and_rejected_as_in_go() {
    let scenarios = || (0..SCENARIOS).map(Scenario::new);
    let Some(expected) = go_verdicts("verdicts", scenarios().map(|scenario| line(&scenario))) else {
        return;
    };
    compare(&expected, scenarios().map(|scenario| verdict(&scenario)));
    // All kinds of results occur, and neither valid nor invalid chains are rare.
    let count = |letter| expected.matches(letter).count();
    assert!(count('.') > 500 && ['m', 'd', 't', 'h', 'u', 'x'].iter().all(|letter| count(*letter) > 20));
}

#[test]
fn damaged_certificates_are_rejected_as_in_go() {
    let certificates = || (0..DAMAGED).map(damaged_certificate);
    let line = |der: Vec<u8>| format!("parse {}\n", STANDARD.encode(der));
    let Some(mut expected) = go_verdicts("damaged", certificates().map(line)) else {
        return;
    };
    for seed in stricter_than_go() {
        assert_eq!(&expected[seed..=seed], ".", "Go can't parse certificate {seed} either");
        expected.replace_range(seed..=seed, "m");
    }
    let verdict = |der: Vec<u8>| match Certificate::read(&der) {
        Ok(_) => ('.', STANDARD.encode(der)),
        Err(_) => ('m', STANDARD.encode(der)),
    };
    compare(&expected, certificates().map(verdict));
    let readable = expected.matches('.').count();
    assert!(readable > 2000 && readable < expected.len() - 2000);
}

/// The seeds of the damaged certificates that Go parses and x509-parser does not. The file gives the reasons.
fn stricter_than_go() -> impl Iterator<Item = usize> {
    let lines = include_str!("../chains/stricter.txt").lines();
    let seeds = lines.filter(|line| !line.starts_with('#')).flat_map(str::split_whitespace);
    seeds.map(|seed| seed.parse().unwrap())
}

/// Go's results from a file. If the files are to be written again, writes the input for Go's program instead.
fn go_verdicts(name: &str, lines: impl Iterator<Item = String>) -> Option<String> {
    if let Some(directory) = std::env::var_os("CHAINS") {
        std::fs::write(Path::new(&directory).join(name), lines.collect::<String>()).unwrap();
        return None;
    }
    let table = format!("{}/tests/chains/{name}.txt", env!("CARGO_MANIFEST_DIR"));
    let expected = std::fs::read_to_string(table).unwrap();
    Some(expected.split_whitespace().collect())
}

/// Compares verdict letters, except where Go's is a question mark. Keelson's come with an explanation.
fn compare(expected: &str, verdicts: impl Iterator<Item = (char, String)>) {
    let verdicts: Vec<_> = verdicts.collect();
    assert_eq!(expected.len(), verdicts.len());
    let pairs = expected.chars().zip(&verdicts).enumerate();
    let differing: Vec<_> = pairs.filter(|(_, (go, (ours, _)))| *go != '?' && go != ours).collect();
    assert!(differing.is_empty(), "{} differ: {differing:#?}", differing.len());
}

/// A line of input for Go's program: client or server, the time, the host, and the trusted and the presented
/// certificates.
fn line(scenario: &Scenario) -> String {
    let mut line = format!("{} {NOW} {HOST}", if scenario.is_server { "server" } else { "client" });
    for list in [&scenario.trusted, &scenario.presented] {
        let list: Vec<_> = list.iter().map(|der| STANDARD.encode(der)).collect();
        write!(line, " {}", list.join(",")).unwrap();
    }
    line + "\n"
}

/// The result as a letter and as text.
fn verdict(scenario: &Scenario) -> (char, String) {
    let read = |list: &[Vec<u8>]| -> Result<Vec<_>, Malformed> {
        list.iter().map(|der| Certificate::read(der)).collect()
    };
    let (Ok(trusted), Ok(presented)) = (read(&scenario.trusted), read(&scenario.presented)) else {
        return ('m', "malformed".into());
    };
    let purpose = if scenario.is_server { Purpose::Server(HOST) } else { Purpose::Client };
    let algorithms = default_provider().signature_verification_algorithms;
    let checked = Authorities::new(trusted).check(&presented[0], &presented[1..], purpose, NOW, &algorithms);
    let letter = match &checked {
        Ok(()) => '.',
        Err(CertificateRefusal::UnhandledExtension) => 'd',
        Err(CertificateRefusal::NotValidNow { .. }) => 't',
        Err(CertificateRefusal::Host { .. }) => 'h',
        Err(CertificateRefusal::UnknownAuthority(_)) => 'u',
        Err(CertificateRefusal::Purpose | CertificateRefusal::Name(_) | CertificateRefusal::Policy) => 'x',
    };
    (letter, checked.map_or_else(|refusal| refusal.to_string(), |()| "good".into()))
}
