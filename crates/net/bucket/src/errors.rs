//! Turns an error of `object_store` into one line that gives the cause and a remedy, and contains no
//! credentials.

use std::error::Error as _;

use crate::Location;

/// Error texts are cut to this length, because a response may be a whole web page.
const TEXT_CHARS_MAX: usize = 600;
/// Secrets shorter than this are not redacted from error texts, because replacing them would garble the text.
const SECRET_LEN_MIN: usize = 6;

pub(crate) const NO_AUTHORITIES: &str = "No CA certificates";
/// The start of the error text for a request that has timed out.
pub(crate) const NO_PROGRESS: &str = "no progress";
/// The codes with which S3 and Azure refuse to read an object in cold storage.
const COLD: &[&str] = &["InvalidObjectState", "BlobArchived"];

/// Each entry pairs substrings of an error text with the remedy to suggest. The first match wins. In a
/// remedy, `*` is replaced by the pattern of the cloud's environment variables, such as `AWS_*`.
const CURES: [(&[&str], &str); 13] = [
    (
        &["NoSuchBucket", "ContainerNotFound", "404 Not Found"],
        "the bucket does not exist; create it, or correct the URL",
    ),
    (&["RequestTimeTooSkewed"], "the clock of this machine is wrong; set it"),
    (
        COLD,
        "the object is in cold storage; restore it with the storage's tools, and exempt this prefix from \
         the lifecycle rule that has moved it",
    ),
    (
        &["Content-MD5", "x-amz-checksum", "Object Lock"],
        "the bucket demands a checksum, as with Object Lock; set AWS_CHECKSUM_ALGORITHM=sha256",
    ),
    (
        &["501 Not Implemented"],
        "the storage lacks a feature, probably conditional writes; use a storage that supports them",
    ),
    (
        &["409 Conflict", "412 Precondition Failed"],
        "the storage refuses a name that is free; look for a lock or an operation on the bucket",
    ),
    (
        &[NO_AUTHORITIES, "UnknownIssuer"],
        "the endpoint's certificate is not signed by a trusted CA; install ca-certificates, or set \
         SSL_CERT_FILE",
    ),
    (&["external_account"], "credentials of type external_account are not supported; use a service account"),
    (
        &[
            "InvalidAccessKeyId",
            "SignatureDoesNotMatch",
            "AuthenticationFailed",
            "ExpiredToken",
            "401 Unauthorized",
        ],
        "the credentials are wrong; correct the variables *",
    ),
    (
        // S3 reports a refused deletion with status 200 and `AccessDenied` in the body.
        &["403 Forbidden", "AccessDenied"],
        "the permission is missing; allow these credentials to list, read, write and delete objects there",
    ),
    (
        &["169.254.169.254", "metadata.google.internal", "token request"],
        "no credentials were found; set them in the variables *",
    ),
    (&["status code: 5", "status code: 429", "status code: 408"], "the storage is failing or overloaded"),
    (&[NO_PROGRESS], "the storage does not respond; check the network, and the endpoint in the variables *"),
];

pub(crate) fn explain(location: &Location, what: &str, error: &object_store::Error) -> archive::Error {
    let variables = location.variables();
    let secrets = variables.iter().filter(|it| it.is_secret() && it.value.len() >= SECRET_LEN_MIN);
    let text = one_line(&secrets.fold(with_causes(error), |text, it| text.replace(&it.value, "***")));
    let start: String = text.chars().take(TEXT_CHARS_MAX).collect();
    archive::Error::Bucket(format!("cannot {what} {location}: {} ({start})", cure(location, &text)))
}

/// Whether the same request may succeed later without a change by the operator.
pub(crate) fn is_transient(location: &Location, error: &object_store::Error) -> bool {
    let text = one_line(&with_causes(error));
    let has = |words: &[&str]| words.iter().any(|word| text.contains(word));
    let transient = [
        "status code: 5",
        "status code: 429",
        "status code: 408",
        "RequestTimeout",
        "HTTP error",
        NO_PROGRESS,
    ];
    let lasting = ["501 Not Implemented", "certificate", "169.254.169.254", "metadata.google.internal"];
    matches!(location, Location::Cloud(_)) && has(&transient) && !has(&lasting)
}

pub(crate) fn is_cold(error: &object_store::Error) -> bool {
    let text = with_causes(error);
    COLD.iter().any(|code| text.contains(code))
}

pub(crate) fn with_causes(error: &object_store::Error) -> String {
    let mut text = error.to_string();
    for cause in std::iter::successors(error.source(), |&cause| cause.source()).map(ToString::to_string) {
        if !text.contains(&cause) {
            text = format!("{text}: {cause}");
        }
    }
    text
}

/// Reduces an error text to one line, without the parts that may contain a token: it keeps only the code and
/// the message of an XML response, and strips the query from URLs.
fn one_line(text: &str) -> String {
    let element = |tag| Some(text.split_once(tag)?.1.split_once('<')?.0);
    let parts = [text.split('<').next(), element("<Code>"), element("<Message>")];
    let words = parts.into_iter().flatten().flat_map(str::split_whitespace);
    let words = words.map(|word| match word.split_once('?') {
        Some((url, _)) if url.contains("://") => url,
        _ => word,
    });
    let line = words.collect::<Vec<_>>().join(" ");
    line.chars().filter(|it| !it.is_control()).collect()
}

fn cure(location: &Location, text: &str) -> String {
    let Some(prefix) = location.variable_prefix() else {
        let cure = if text.contains("Permission denied") {
            "give this user access to the directory. If the directory was missing or unresponsive when the \
             member started, or was mounted again since, restart the member, because --confine-files blocks \
             access until then"
        } else if text.contains("No such file") {
            "the directory does not exist; mount its volume, or create it for a new archive"
        } else if text.contains("Unable to rename file") {
            // `object_store` describes a failed hard link with these words.
            "use a file system that has room and supports hard links. For object storage, use an s3://, \
             gs:// or az:// URL instead of a mount"
        } else {
            "check the directory, and that its volume has room"
        };
        return cure.to_owned();
    };
    let found = CURES.iter().find(|(words, _)| words.iter().any(|word| text.contains(word)));
    let cure = found
        .map_or("check the endpoint and the region in the variables *, and the network", |(_, cure)| cure);
    cure.replace('*', &format!("{prefix}*"))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn failure(text: &str) -> (Location, object_store::Error) {
        let error = object_store::Error::Generic { store: "S3", source: text.into() };
        (Location::parse("s3://b/p").unwrap(), error)
    }

    #[test]
    fn bucket_error_has_a_cure_and_the_message_but_not_the_request() {
        let (location, error) = failure(
            "GET http://h/b?sig=SECRET 403 Forbidden: <?xml?>\n<Error><Code>SignatureDoesNotMatch</Code>\
             <Message>Check\nyour key\u{1b}</Message><Request>token:SECRET</Request>",
        );
        let expected = "cannot list s3://b/p: the credentials are wrong; correct the variables AWS_* \
                        (Generic S3 error: GET http://h/b 403 Forbidden: SignatureDoesNotMatch Check your \
                        key)";
        assert_eq!(explain(&location, "list", &error).to_string(), expected);
    }

    #[test]
    fn refused_deletion_is_explained_as_a_missing_permission() {
        let (location, error) =
            failure("DeleteObjects request failed for key p/a: Access Denied (code: AccessDenied)");
        let text = explain(&location, "delete from", &error).to_string();
        assert!(text.contains("the permission is missing"), "{text}");
        assert!(!is_transient(&location, &error), "{text}");
    }

    #[test]
    fn bucket_error_has_the_cure_even_if_its_cause_is_cut_off() {
        let (location, error) = failure(&format!("{} 403 Forbidden", "name, ".repeat(200)));
        let text = explain(&location, "remove from", &error).to_string();
        assert!(text.contains("the permission is missing") && !text.contains("403"), "{text}");
    }

    #[test]
    fn directory_that_is_hidden_or_missing_is_explained() {
        let directory = Location::Directory("/archive".into());
        let denied = explain(&directory, "list", &failure("Permission denied (os error 13)").1);
        assert!(denied.to_string().contains("--confine-files"), "{denied}");
        let dir = tempfile::tempdir().unwrap();
        let missing = Location::Directory(dir.path().join("missing")).connect();
        assert!(missing.is_err_and(|error| error.to_string().contains("mount its volume")));
    }

    #[test]
    fn bucket_error_names_the_real_cause_and_only_a_transient_one_is_retried() {
        for (status, code, cause, is_retried) in [
            ("403 Forbidden", "RequestTimeTooSkewed", "clock", false),
            ("403 Forbidden", "InvalidObjectState", "cold storage", false),
            ("403 Forbidden", "AccessDenied", "permission", false),
            ("501 Not Implemented", "NotImplemented", "conditional", false),
            ("409 Conflict", "OperationAborted", "name that is free", false),
            ("400 Bad Request", "Content-MD5", "AWS_CHECKSUM_ALGORITHM", false),
            ("503 Service Unavailable", "SlowDown", "overloaded", true),
            ("429 Too Many Requests", "SlowDown", "overloaded", true),
        ] {
            let (location, error) = failure(&format!("status code: {status}: <Code>{code}</Code>"));
            let text = explain(&location, "list", &error).to_string();
            assert!(text.contains(cause), "{text}");
            assert_eq!(is_cold(&error), cause == "cold storage", "{text}");
            assert_eq!(is_transient(&location, &error), is_retried, "{text}");
        }
    }
}
