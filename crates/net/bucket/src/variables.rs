//! The environment variables that configure a cloud client. `object_store` panics on a value that is not
//! valid in a request, so values are trimmed and checked here first. Error messages never quote a value.

use std::env;

use url::Url;

/// Name suffixes of the variables that hold a URL.
const URLS: [&str; 6] = ["_ENDPOINT", "_URL", "_URL_S3", "_URL_STS", "_FULL_URI", "_AUTHORITY_HOST"];
/// Name suffixes of the variables whose value becomes part of a host name.
const HOST_PARTS: [&str; 2] = ["_REGION", "_ACCOUNT_NAME"];
/// Name suffixes of the variables that hold a path or multi-line text. Their values are not put into
/// requests, so they are not checked.
const FREE_TEXTS: [&str; 7] =
    ["_FILE", "_PATH", "_BUNDLE", "_CERTIFICATE", "SERVICE_ACCOUNT", "SERVICE_ACCOUNT_KEY", "_CREDENTIALS"];

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Variable {
    pub name: String,
    pub value: String,
}

/// Returns the environment variables whose names begin with `prefix`. An empty variable counts as not set.
pub(crate) fn read(prefix: &str) -> Vec<Variable> {
    let all = env::vars_os().filter_map(|(name, value)| {
        let name = name.into_string().ok().filter(|it| it.starts_with(prefix))?;
        Variable::trimmed(name, &value.to_string_lossy())
    });
    all.collect()
}

impl Variable {
    fn trimmed(name: String, value: &str) -> Option<Variable> {
        let value = value.trim().to_owned();
        (!value.is_empty()).then_some(Variable { name, value })
    }

    pub(crate) fn is_secret(&self) -> bool {
        let words = ["KEY", "SECRET", "TOKEN", "PASSWORD"];
        words.iter().any(|word| self.name.contains(word)) && !self.name.ends_with("_FILE")
    }

    pub(crate) fn check(&self) -> Result<(), String> {
        let Variable { name, value } = self;
        let is_one_of = |ends: &[&str]| ends.iter().any(|end| name.ends_with(end));
        let is_url = is_one_of(&URLS) && !name.contains("_USE_");
        let is_host_part = |it: char| it.is_ascii_alphanumeric() || "-_.".contains(it);
        let problem = if is_one_of(&FREE_TEXTS) {
            return Ok(());
        } else if !value.chars().all(|it| it == ' ' || it.is_ascii_graphic()) {
            "has a line break or another character that is not printable ASCII"
        } else if is_url && !name.ends_with("_PROXY_URL") && !is_endpoint(value) {
            "must be a URL such as https://HOST or http://HOST:PORT, without credentials"
        } else if is_one_of(&HOST_PARTS) && !value.chars().all(is_host_part) {
            "may have only letters, digits and dashes"
        } else {
            return Ok(());
        };
        Err(format!("the variable {name} {problem}"))
    }
}

fn is_endpoint(text: &str) -> bool {
    let lower = text.to_ascii_lowercase();
    let rest = lower.strip_prefix("http://").or(lower.strip_prefix("https://"));
    // Reject extra slashes and special characters. `Url` would normalize them, but `object_store` uses the
    // text unchanged.
    let is_plain = |rest: &str| !rest.starts_with('/') && !rest.contains(|it| " \"<>\\^`{|}@#".contains(it));
    rest.is_some_and(is_plain) && Url::parse(text).is_ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn check(name: &str, value: &str) -> Option<Result<String, String>> {
        let variable = Variable::trimmed(name.to_owned(), value)?;
        Some(variable.check().map(|()| variable.value))
    }

    #[test]
    fn variables_are_trimmed() {
        for (name, value) in [
            ("AWS_ENDPOINT_URL", "http://127.0.0.1:9000 "),
            ("AZURE_STORAGE_ENDPOINT", " https://[::1]:1/account\r\n"),
            ("AWS_ACCESS_KEY_ID", "key\n"),
            ("AWS_REGION", "us-east-1\r"),
            ("AZURE_USE_FABRIC_ENDPOINT", "true"),
            ("GOOGLE_SERVICE_ACCOUNT_KEY", "{\n}\n"),
        ] {
            assert_eq!(check(name, value), Some(Ok(value.trim().to_owned())));
        }
        assert_eq!(check("AWS_SESSION_TOKEN", " \n"), None);
    }

    #[test]
    fn invalid_variable_is_named_without_its_value() {
        for (name, value) in [
            ("AWS_ENDPOINT_URL", "secret:9000"),
            ("AWS_ENDPOINT_URL_S3", "http:secret"),
            ("AWS_ENDPOINT", "http://user:secret@host"),
            ("AWS_ENDPOINT_URL", "http://secret:port"),
            ("AWS_ENDPOINT_URL", "http://host/a secret"),
            ("AWS_ENDPOINT_URL", "\"http://secret\""),
            ("AWS_SESSION_TOKEN", "secret\nsecret"),
            ("AWS_ACCESS_KEY_ID", "\u{feff}secret"),
            ("AWS_REGION", "a secret"),
            ("AZURE_STORAGE_ACCOUNT_NAME", "secret/"),
        ] {
            let error = check(name, value).unwrap().unwrap_err();
            assert!(error.contains(name) && !error.contains("secret"), "{error}");
        }
    }
}
