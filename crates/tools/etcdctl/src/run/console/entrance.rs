//! Decides which requests the console serves.
//!
//! * The path must begin with a random secret, which keeps out other users of the machine. A cookie would not
//!   work, because browsers send cookies to every port of a host.
//! * The `Host` header must be a loopback name, which blocks a site whose name resolves to this machine (DNS
//!   rebinding). The port may differ, as with an SSH tunnel.
//! * An `Origin` header, if present, must be that of the console's own page.

use hyper::header::{HOST, ORIGIN};
use hyper::http::request::Parts;
use hyper::http::uri::Authority;
use subtle::ConstantTimeEq;

use crate::failure::Failure;

const SECRET_BYTES: usize = 16;

const WRONG_SECRET: &str =
    "open the whole URL that etcdctl console has printed; each start prints a new one\n";
const WRONG_HOST: &str = "this console is served only as 127.0.0.1 or localhost\n";
const WRONG_ORIGIN: &str = "a web page of another origin has sent this request\n";

pub struct Entrance {
    secret: String,
}

impl Entrance {
    pub fn new() -> Result<Self, Failure> {
        let mut bytes = [0; SECRET_BYTES];
        getrandom::fill(&mut bytes)
            .map_err(|error| Failure::error(error).with_context("cannot create a secret"))?;
        let secret = format!("{:032x}", u128::from_le_bytes(bytes));
        Ok(Entrance { secret })
    }

    /// The URL path of the console's page, which contains the secret.
    pub fn path(&self) -> String {
        format!("/{}/", self.secret)
    }

    /// Checks a request's host, origin and secret. Returns the part of the path after the secret, or `None`
    /// if the slash after the secret is missing. The error is the reason for a refusal.
    pub fn admit<'a>(&self, request: &'a Parts) -> Result<Option<&'a str>, &'static str> {
        let host = request.headers.get(HOST).map_or(&[][..], |host| host.as_bytes());
        let authority = Authority::try_from(host).map_err(|_| WRONG_HOST)?;
        if !["127.0.0.1", "localhost", "[::1]"].contains(&authority.host()) {
            return Err(WRONG_HOST);
        }
        let own_origin = format!("http://{authority}");
        if request.headers.get(ORIGIN).is_some_and(|origin| *origin != own_origin) {
            return Err(WRONG_ORIGIN);
        }
        let mut parts = request.uri.path().splitn(3, '/').skip(1);
        let secret = parts.next().unwrap_or_default();
        if bool::from(secret.as_bytes().ct_eq(self.secret.as_bytes())) {
            Ok(parts.next())
        } else {
            Err(WRONG_SECRET)
        }
    }
}
