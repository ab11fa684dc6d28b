//! The URL of an archive, and the client for it.

use std::env;
use std::fmt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use object_store::aws::AmazonS3Builder;
use object_store::azure::MicrosoftAzureBuilder;
use object_store::client::{DnsFuture, DnsResolver};
use object_store::gcp::GoogleCloudStorageBuilder;
use object_store::local::LocalFileSystem;
use object_store::prefix::PrefixStore;
use object_store::{ClientOptions, ObjectStore, RetryConfig};
use url::Url;

/// Short, because the callers repeat their work, and report errors meanwhile.
const RETRIES_MAX: usize = 3;
const RETRY_TIMEOUT: Duration = Duration::from_secs(10);

/// The variables that name files with credentials or authorities. Tokens among them are replaced while a process runs.
const FILE_VARIABLES: [&str; 9] = [
    "AWS_WEB_IDENTITY_TOKEN_FILE",
    "AWS_CONTAINER_AUTHORIZATION_TOKEN_FILE",
    "AZURE_FEDERATED_TOKEN_FILE",
    "GOOGLE_APPLICATION_CREDENTIALS",
    "GOOGLE_SERVICE_ACCOUNT",
    "GOOGLE_SERVICE_ACCOUNT_PATH",
    "SERVICE_ACCOUNT",
    "SSL_CERT_DIR",
    "SSL_CERT_FILE",
];

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Location {
    Directory(PathBuf),
    Cloud(Url),
}

/// The files that a client of a cloud may read.
pub fn credential_files() -> Vec<PathBuf> {
    let of_gcloud = env::var_os("HOME")
        .map(|home| Path::new(&home).join(".config/gcloud/application_default_credentials.json"));
    let named = FILE_VARIABLES.iter().filter_map(env::var_os).map(PathBuf::from);
    named.chain(of_gcloud.filter(|file| file.exists())).collect()
}

impl Location {
    /// The error does not repeat the text, which may have credentials.
    pub fn parse(text: &str) -> Result<Location, String> {
        const FORMS: &str =
            "write file:///DIRECTORY, s3://BUCKET/PREFIX, gs://BUCKET/PREFIX or az://CONTAINER/PREFIX";
        let invalid = |problem: &str| format!("invalid URL of an archive: {problem}");
        let url = Url::parse(text).map_err(|_| invalid(FORMS))?;
        if url.query().is_some()
            || url.fragment().is_some()
            || !url.username().is_empty()
            || url.password().is_some()
        {
            return Err(invalid(
                "it has options or credentials; set them by the cloud's variables, such as AWS_ENDPOINT_URL",
            ));
        }
        match url.scheme() {
            "file" => {
                let path = url.to_file_path().ok().filter(|_| text.starts_with("file:/"));
                path.map(Location::Directory)
                    .ok_or_else(|| invalid("a directory needs an absolute path, after three slashes"))
            }
            "s3" | "gs" | "az" if url.host_str().is_some() && url.port().is_none() => {
                object_store::path::Path::from_url_path(url.path())
                    .map_err(|_| invalid("its prefix has an empty part"))?;
                Ok(Location::Cloud(url))
            }
            _ => Err(invalid(FORMS)),
        }
    }

    /// The beginning of the variables that configure its client.
    pub(crate) fn variable_prefix(&self) -> Option<&'static str> {
        let Location::Cloud(url) = self else {
            return None;
        };
        Some(match url.scheme() {
            "s3" => "AWS_",
            "gs" => "GOOGLE_",
            _ => "AZURE_",
        })
    }

    /// The names of these variables without the prefix, in lower case, and their values.
    pub(crate) fn variables(&self) -> impl Iterator<Item = (String, String)> {
        let all = env::vars_os()
            .filter_map(|(name, value)| Some((name.into_string().ok()?, value.into_string().ok()?)));
        all.filter_map(|(name, value)| {
            Some((name.strip_prefix(self.variable_prefix()?)?.to_lowercase(), value))
        })
    }

    pub(crate) fn connect(&self) -> object_store::Result<Arc<dyn ObjectStore>> {
        let url = match self {
            Location::Directory(path) => {
                return Ok(Arc::new(
                    LocalFileSystem::new_with_prefix(path)?
                        .with_fsync(true)
                        .with_automatic_cleanup(true),
                ));
            }
            Location::Cloud(url) => url,
        };
        // Only an endpoint in a variable can be one without TLS.
        let mut options = ClientOptions::new()
            .with_allow_http(true)
            .with_dns_resolver(Arc::new(Dialer));
        for (name, value) in self.variables() {
            if let Ok(key) = name.parse() {
                options = options.with_config(key, value);
            }
        }
        let retry = RetryConfig {
            max_retries: RETRIES_MAX,
            retry_timeout: RETRY_TIMEOUT,
            ..RetryConfig::default()
        };
        macro_rules! build {
            ($builder:ty) => {
                Arc::new(
                    <$builder>::from_env()
                        .with_url(url.as_str())
                        .with_client_options(options)
                        .with_retry(retry)
                        .build()?,
                )
            };
        }
        let bucket: Arc<dyn ObjectStore> = match url.scheme() {
            "s3" => build!(AmazonS3Builder),
            "gs" => build!(GoogleCloudStorageBuilder),
            _ => build!(MicrosoftAzureBuilder),
        };
        Ok(Arc::new(PrefixStore::new(
            bucket,
            object_store::path::Path::from_url_path(url.path())?,
        )))
    }
}

impl fmt::Display for Location {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Location::Directory(path) => write!(f, "file://{}", path.display()),
            Location::Cloud(url) => url.fmt(f),
        }
    }
}

/// Resolves names as all other connections do, without the C library.
#[derive(Debug)]
struct Dialer;

impl DnsResolver for Dialer {
    fn resolve(&self, host: &str) -> DnsFuture {
        let host = host.to_owned();
        Box::pin(async move {
            Ok(dialer::addresses(&host, 0)
                .await?
                .iter()
                .map(|address| address.ip())
                .collect())
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn archive_url_is_a_directory_or_a_bucket_without_credentials() {
        assert_eq!(
            Location::parse("file:///a%20b/c"),
            Ok(Location::Directory("/a b/c".into()))
        );
        for url in [
            "s3://bucket",
            "s3://my.bucket/a/b/",
            "gs://bucket/a",
            "az://container/a",
        ] {
            assert_eq!(Location::parse(url).unwrap().to_string(), url);
        }
        for url in [
            "",
            "/dir",
            "file://dir",
            "file:dir",
            "s3://",
            "s3://b//a",
            "s3://host:9000/b",
            "http://b/a",
            "s3://k:secret@b",
            "az://c?sig=secret",
        ] {
            assert!(
                Location::parse(url).is_err_and(|error| !error.contains("secret")),
                "{url}"
            );
        }
    }
}
