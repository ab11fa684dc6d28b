//! JSON web tokens: each server accepts the valid tokens of the other, and nothing else.

use std::path::{Path, PathBuf};

use aws_lc_rs::hmac;
use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use conformance::callers::{AuthServer, Outcome};
use conformance::trial::{Trial, TrialResult};
use prost::Message;
use proto::etcdserverpb::{AuthRoleAddRequest, RangeRequest};
use rcgen::{
    KeyPair, PKCS_ECDSA_P256_SHA256, PKCS_ECDSA_P384_SHA384, PKCS_ECDSA_P521_SHA512, PKCS_RSA_SHA256,
    SignatureAlgorithm,
};
use testkit::tools::Tools;
use testkit::{Server, text};
use tonic::Code;

/// Signature algorithms that the real etcd supports, without some that differ only in the hash length. EdDSA
/// needs 3.6.
const METHODS: [(&str, Option<&SignatureAlgorithm>); 6] = [
    ("RS256", Some(&PKCS_RSA_SHA256)),
    ("PS384", Some(&PKCS_RSA_SHA256)),
    ("ES256", Some(&PKCS_ECDSA_P256_SHA256)),
    ("ES384", Some(&PKCS_ECDSA_P384_SHA384)),
    ("ES512", Some(&PKCS_ECDSA_P521_SHA512)),
    ("HS512", None),
];

pub(crate) fn trials() -> Vec<Trial> {
    let mut trials = Vec::new();
    for (method, algorithm) in METHODS {
        trials.extend(Trial::on_each(
            &format!("token_signed_with_{method}_is_valid_on_another_server"),
            async move |tools, other| check_tokens_on_both_servers(tools, other, method, algorithm).await,
        ));
    }
    trials.extend(Trial::on_each("public_key_verifies_tokens_but_creates_none", check_public_key_only));
    trials.extend(Trial::on_each("invalid_tokens_are_refused", check_invalid_tokens));
    trials.extend(Trial::on_each("invalid_jwt_options_are_refused", async |_, binary| {
        check_invalid_options(binary).await
    }));
    trials
}

/// The key files for an algorithm.
struct Keys {
    method: &'static str,
    public: Option<PathBuf>,
    private: PathBuf,
}

impl Keys {
    fn new(
        dir: &Path,
        method: &'static str,
        algorithm: Option<&'static SignatureAlgorithm>,
    ) -> TrialResult<Self> {
        let private = dir.join(format!("{method}.key"));
        let Some(algorithm) = algorithm else {
            write(&private, SECRET)?;
            let public = None;
            return Ok(Self { method, public, private });
        };
        let pair = KeyPair::generate_for(algorithm)?;
        let public = dir.join(format!("{method}.pub"));
        write(&public, &pair.public_key_pem())?;
        write(&private, &pair.serialize_pem())?;
        let public = Some(public);
        Ok(Self { method, public, private })
    }

    /// The flag for a server that signs tokens.
    fn signing_flag(&self) -> String {
        let public = self.public.iter().map(|file| format!(",pub-key={}", file.display()));
        let public: String = public.collect();
        format!(
            "--auth-token=jwt,sign-method={}{public},priv-key={},ttl=10m",
            self.method,
            self.private.display()
        )
    }

    /// The flag for a server that only verifies tokens.
    fn verifying_flag(&self) -> String {
        let public = self.public.as_deref().unwrap_or(Path::new(""));
        format!("--auth-token=jwt,sign-method={},pub-key={}", self.method, public.display())
    }
}

const SECRET: &str = "a secret that both servers share";

/// Our server and another one, Keelson's or etcd's, with the same users.
struct Pair {
    ours: AuthServer,
    other: AuthServer,
}

impl Pair {
    async fn open(tools: &Tools, other: &Path, dir: &Path, flag: &str) -> TrialResult<Self> {
        let own = |name: &str| {
            let dir = dir.join(name);
            std::fs::create_dir(&dir).map_err(text).map(|()| dir)
        };
        let (directory, other_directory) = (own("ours")?, own("other")?);
        Ok(Self {
            ours: AuthServer::open(&tools.ours, &directory, &[flag]).await?,
            other: AuthServer::open(other, &other_directory, &[flag]).await?,
        })
    }

    /// Reads a key with a token from both servers. The outcome has to be the same.
    async fn read(&mut self, key: &'static str, token: &str) -> Result<Outcome, String> {
        let ours = read(&mut self.ours, key, token).await?;
        let other = read(&mut self.other, key, token).await?;
        if ours == other {
            Ok(ours)
        } else {
            Err(format!("{key} with {token}: {ours:?}, and by the other server {other:?}"))
        }
    }

    async fn expect(&mut self, key: &'static str, token: &str, letter: char) -> Result<(), String> {
        let outcome = self.read(key, token).await?;
        if outcome.letter() == letter { Ok(()) } else { Err(format!("{key} with {token}: {outcome:?}")) }
    }
}

async fn read(auth_server: &mut AuthServer, key: &'static str, token: &str) -> Result<Outcome, String> {
    let request = RangeRequest { key: key.into(), ..Default::default() };
    auth_server.call("etcdserverpb.KV/Range", request.encode_to_vec(), &[("token", token)], None).await
}

async fn check_tokens_on_both_servers(
    tools: &Tools,
    other: &Path,
    method: &'static str,
    algorithm: Option<&'static SignatureAlgorithm>,
) -> TrialResult {
    let dir = tempfile::tempdir()?;
    let keys = Keys::new(dir.path(), method, algorithm)?;
    let mut pair = Pair::open(tools, other, dir.path(), &keys.signing_flag()).await?;
    let tokens = [pair.ours.log_in("keyed").await?, pair.other.log_in("keyed").await?];
    for token in &tokens {
        pair.expect("k", token, '.').await?;
        pair.expect("f", token, 'd').await?;
    }
    // Tokens stay valid after a restart, because members don't store them.
    for auth_server in [&mut pair.ours, &mut pair.other] {
        auth_server.server.stop().await?;
        auth_server.server.launch().await?;
    }
    for token in &tokens {
        pair.expect("k", token, '.').await?;
    }
    // Any change of roles invalidates tokens.
    for auth_server in [&mut pair.ours, &mut pair.other] {
        let role = AuthRoleAddRequest { name: "more".into() };
        auth_server.call_as("root", "etcdserverpb.Auth/RoleAdd", role.encode_to_vec()).await?;
    }
    let old = Outcome::Failed(Code::InvalidArgument, "etcdserver: revision of auth store is old".to_owned());
    for token in &tokens {
        let outcome = pair.read("k", token).await?;
        assert_eq!(outcome, old, "an old token: {outcome:?}");
    }
    // Since 3.7, the word `Bearer` may precede the token.
    let bearer = format!("Bearer {}", pair.ours.log_in("keyed").await?);
    assert_eq!(
        read(&mut pair.ours, "k", &bearer).await?,
        Outcome::Succeeded,
        "a token behind the word Bearer is refused"
    );
    for secret in tokens.iter().map(String::as_str).chain([&bearer[7..], SECRET]) {
        assert!(!pair.ours.server.has_logged(secret), "{secret} is in the log");
    }
    Ok(())
}

async fn check_public_key_only(tools: &Tools, other: &Path) -> TrialResult {
    let dir = tempfile::tempdir()?;
    let keys = Keys::new(dir.path(), "ES256", Some(&PKCS_ECDSA_P256_SHA256))?;
    let mut pair = Pair::open(tools, other, dir.path(), &keys.verifying_flag()).await?;
    let signer = dir.path().join("signs");
    std::fs::create_dir(&signer)?;
    let signer = AuthServer::open(&tools.ours, &signer, &[&keys.signing_flag()]).await?;
    let token = signer.log_in("keyed").await?;
    pair.expect("k", &token, '.').await?;
    pair.expect("f", &token, 'd').await?;
    for auth_server in [&pair.ours, &pair.other] {
        let status = auth_server.try_to_log_in("keyed").await?.err();
        let status = status.ok_or("a public key signs")?;
        let expected = "auth: token signing attempted with verify-only key";
        assert_eq!((status.code(), status.message()), (Code::Unknown, expected), "signing in: {status:?}");
    }
    Ok(())
}

/// Also covers CVE-2025-30204 and etcd's pull requests 15676, 21929 and 21993.
async fn check_invalid_tokens(tools: &Tools, other: &Path) -> TrialResult {
    let dir = tempfile::tempdir()?;
    let rsa = Keys::new(dir.path(), "RS256", Some(&PKCS_RSA_SHA256))?;
    let hs = Keys::new(dir.path(), "HS512", None)?;
    let public = rsa.public.as_deref().unwrap_or(Path::new(""));
    let public = std::fs::read(public)?;
    let expiry = r#""exp":9999999999"#;
    let claims = |rest: &str| format!("{{{expiry}{rest}}}");
    let valid = claims(r#","revision":14,"username":"keyed""#);
    let hmac512 = |header: &str, claims: &str| signed(hmac::HMAC_SHA512, SECRET.as_bytes(), header, claims);
    let header = r#"{"alg":"HS512","typ":"JWT"}"#;
    let forged = signed(hmac::HMAC_SHA256, &public, r#"{"alg":"HS256","typ":"JWT"}"#, &valid);
    let secret = [
        hmac512(header, &claims(r#","revision":14"#)),
        hmac512(header, &claims(r#","username":"keyed""#)),
        hmac512(header, &claims(r#","revision":"14","username":"keyed""#)),
        hmac512(header, &claims(r#","revision":14,"username":14"#)),
        hmac512(header, r#"{"exp":1,"revision":14,"username":"keyed"}"#),
        hmac512(header, r#"{"exp":"later","revision":14,"username":"keyed"}"#),
        hmac512(header, "[]"),
        hmac512(header, "{"),
        hmac512(r#"{"alg":"none"}"#, &valid),
        hmac512(r#"{"alg":"HS256"}"#, &valid),
        hmac512("{}", &valid),
        signed(hmac::HMAC_SHA512, b"another secret", header, &valid),
        format!("{}.{}.", encoded(r#"{"alg":"none"}"#), encoded(&valid)),
        format!("{}.{}", encoded(header), encoded(&valid)),
        format!("{}.", hmac512(header, &valid)),
        ".".into(),
        "..".into(),
        "a.b.c".into(),
        ".".repeat(10_000),
        "Bearer".into(),
        "Bearer Bearer a.b.c".into(),
    ];
    let mut pair = Pair::open(tools, other, dir.path(), &hs.signing_flag()).await?;
    pair.expect("k", &hmac512(header, &valid), '.').await?;
    for token in &secret {
        pair.expect("k", token, 't').await?;
    }
    for token in &secret[..12] {
        assert!(!pair.ours.server.has_logged(token), "{token} is in the log");
    }
    // The real server accepts larger headers. Both have to keep working afterwards.
    let oversized = "a.".repeat(1 << 19);
    let outcome = read(&mut pair.ours, "k", &oversized).await?;
    assert_ne!(outcome, Outcome::Succeeded, "a megabyte is taken for a token");
    pair.expect("k", &hmac512(header, &valid), '.').await?;

    let more = dir.path().join("more");
    std::fs::create_dir(&more)?;
    let mut pair = Pair::open(tools, other, &more, &rsa.signing_flag()).await?;
    pair.expect("k", &forged, 't').await?;
    Ok(())
}

fn signed(algorithm: hmac::Algorithm, secret: &[u8], header: &str, claims: &str) -> String {
    let signed = format!("{}.{}", encoded(header), encoded(claims));
    let signature = hmac::sign(&hmac::Key::new(algorithm, secret), signed.as_bytes());
    format!("{signed}.{}", URL_SAFE_NO_PAD.encode(signature))
}

fn encoded(part: &str) -> String {
    URL_SAFE_NO_PAD.encode(part)
}

async fn check_invalid_options(binary: &Path) -> TrialResult {
    let dir = tempfile::tempdir()?;
    let one = Keys::new(dir.path(), "ES256", Some(&PKCS_ECDSA_P256_SHA256))?;
    let rsa = Keys::new(dir.path(), "RS256", Some(&PKCS_RSA_SHA256))?;
    let (public, private) = (one.public.clone().unwrap_or_default(), one.private.display());
    let (public, other) = (public.display(), rsa.private.display());
    let options = [
        "nonsense".to_owned(),
        "jwt".into(),
        "jwt,sign-method".into(),
        "jwt,sign-method=RS257".into(),
        format!("jwt,sign-method=none,priv-key={private}"),
        "jwt,sign-method=RS256".into(),
        "jwt,sign-method=RS256,priv-key=/nowhere/key".into(),
        format!("jwt,sign-method=HS256,pub-key={public}"),
        format!("jwt,sign-method=RS256,pub-key={public}"),
        format!("jwt,sign-method=ES256,pub-key={public},priv-key={other}"),
        format!("jwt,sign-method=ES256,priv-key={private},ttl=x"),
        format!("jwt,sign-method=ES256,priv-key={private},sign-method=ES256"),
    ];
    for option in options {
        let mut server = Server::alone(binary, &[format!("--auth-token={option}")])?;
        server.spawn()?;
        assert!(!server.wait_for_exit().await?.success(), "{} starts with {option}", binary.display());
    }
    Ok(())
}

fn write(file: &Path, content: &str) -> TrialResult {
    std::fs::write(file, content).map_err(|e| format!("{}: {e}", file.display()))?;
    Ok(())
}
