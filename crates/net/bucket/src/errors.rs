//! Turns the errors of `object_store` into one line with a cause and a cure, and without credentials.

use std::error::Error as _;

use crate::Location;

/// A response may be a whole web page.
const TEXT_CHARS_MAX: usize = 400;
/// Replacing shorter values would garble the text.
const SECRET_LEN_MIN: usize = 6;

pub(crate) fn explain(location: &Location, what: &str, error: &object_store::Error) -> archive::Error {
    let mut text = error.to_string();
    for cause in std::iter::successors(error.source(), |&cause| cause.source()).map(ToString::to_string) {
        if !text.contains(&cause) {
            text = format!("{text}: {cause}");
        }
    }
    let is_secret = |name: &str| {
        ["key", "secret", "token", "password"]
            .iter()
            .any(|word| name.contains(word))
            && !name.ends_with("_file")
    };
    let secrets = location
        .variables()
        .filter(|(name, value)| is_secret(name) && value.len() >= SECRET_LEN_MIN);
    let text = without_body(&secrets.fold(text, |text, (_, secret)| text.replace(&secret, "***")));
    archive::Error::Bucket(format!(
        "cannot {what} {location}: {} ({text})",
        cure(location, &text)
    ))
}

/// Keeps only the code of a response in XML. The rest may repeat the request with its token.
fn without_body(text: &str) -> String {
    let code = text
        .split_once("<Code>")
        .and_then(|(_, rest)| rest.split_once('<'));
    let start = text
        .split('<')
        .next()
        .unwrap_or_default()
        .split_whitespace()
        .collect::<Vec<_>>()
        .join(" ");
    let line = code.map_or(start.clone(), |(code, _)| format!("{start} {code}"));
    line.chars().take(TEXT_CHARS_MAX).collect()
}

fn cure(location: &Location, text: &str) -> String {
    let has = |words: &[&str]| words.iter().any(|word| text.contains(word));
    let Some(prefix) = location.variable_prefix() else {
        return "check that the directory exists, has room, and is open to this user".to_owned();
    };
    if has(&["NoSuchBucket", "ContainerNotFound", "404 Not Found"]) {
        "the bucket does not exist; create it, or correct the URL".to_owned()
    } else if has(&[
        "InvalidAccessKeyId",
        "SignatureDoesNotMatch",
        "AuthenticationFailed",
        "ExpiredToken",
        "401 Unauthorized",
    ]) {
        format!("the credentials are wrong; correct the variables {prefix}*")
    } else if has(&["403 Forbidden"]) {
        "the permission is missing; allow these credentials to list, read, write and delete objects there"
            .to_owned()
    } else if has(&["169.254.169.254", "metadata.google.internal", "token request"]) {
        format!("no credentials were found; set them in the variables {prefix}*")
    } else {
        format!("check the endpoint and the region in the variables {prefix}*, and the network")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn bucket_error_has_a_cure_but_not_the_request_that_a_response_repeats() {
        let source = "status 403 Forbidden: <?xml?>\n<Error><Code>SignatureDoesNotMatch</Code><Request>token:SECRET</Request>";
        let error = object_store::Error::Generic {
            store: "S3",
            source: source.into(),
        };
        let text = explain(&Location::parse("s3://b/p").unwrap(), "list", &error).to_string();
        let expected = "cannot list s3://b/p: the credentials are wrong; correct the variables AWS_* \
                        (Generic S3 error: status 403 Forbidden: SignatureDoesNotMatch)";
        assert_eq!(text, expected);
    }
}
