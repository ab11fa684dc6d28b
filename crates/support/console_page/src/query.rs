//! The query string parameters of a request.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use http::Uri;
use types::ErrorKind;

pub struct Query(String);

impl Query {
    pub fn of(uri: &Uri) -> Self {
        Query(uri.query().unwrap_or_default().to_owned())
    }

    /// Returns the value of a parameter, or an empty string if it is missing.
    pub fn text(&self, name: &str) -> String {
        let mut pairs = form_urlencoded::parse(self.0.as_bytes());
        let value = pairs.find_map(|(found, value)| (found == name).then(|| value.into_owned()));
        value.unwrap_or_default()
    }

    /// Returns the Base64-decoded value of the parameter `name`.
    pub fn bytes(&self, name: &str) -> Result<Vec<u8>, ErrorKind> {
        STANDARD.decode(self.text(name)).map_err(|_| ErrorKind::KeyNotFound)
    }

    /// Returns the Base64-decoded items of the parameter `name`, which has commas between them.
    pub fn list(&self, name: &str) -> Result<Vec<Vec<u8>>, ErrorKind> {
        let text = self.text(name);
        let items = text.split(',').filter(|item| !item.is_empty());
        items.map(|item| STANDARD.decode(item).map_err(|_| ErrorKind::KeyNotFound)).collect()
    }

    /// Returns a numeric parameter, or 0 if it is missing or not a number.
    pub fn number(&self, name: &str) -> i64 {
        self.text(name).parse().unwrap_or(0)
    }
}

pub fn base64(bytes: &[u8]) -> String {
    STANDARD.encode(bytes)
}
