//! Object storage for the archive, through crate `object_store`.
//!
//! | URL | endpoint and credentials |
//! |---|---|
//! | `file:///DIRECTORY` | |
//! | `s3://BUCKET/PREFIX` | the variables `AWS_*`, or the role of the machine or pod |
//! | `gs://BUCKET/PREFIX` | `GOOGLE_*`, or the same |
//! | `az://CONTAINER/PREFIX` | `AZURE_*`, or the same |
//!
//! A bucket has a runtime of its own, which runs only while a call blocks. So it must not be called by a task.

// This crate uses the network and reads the environment.
#![allow(clippy::disallowed_methods)]

mod errors;
mod location;

use std::sync::Arc;

use archive::{Bucket, Error, Listed};
use bytes::Bytes;
use futures_util::{StreamExt, TryStreamExt, stream};
use object_store::path::Path;
use object_store::{ObjectStore, ObjectStoreExt, PutMode};
use tokio::runtime::Runtime;
use tokio::sync::watch;

pub use location::{Location, credential_files};

/// Objects have some megabytes, unless a single value or the small tables are larger.
const OBJECT_BYTES_MAX: u64 = 1 << 30;

/// Makes no request yet. A directory must exist.
pub fn open(url: &str) -> Result<Arc<dyn Bucket>, Error> {
    let location = Location::parse(url).map_err(Error::Bucket)?;
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    Ok(Arc::new(Objects {
        store: location
            .connect()
            .map_err(|error| errors::explain(&location, "open", &error))?,
        runtime: Some(runtime.map_err(|error| Error::Bucket(error.to_string()))?),
        is_closed: watch::Sender::new(false),
        location,
    }))
}

struct Objects {
    location: Location,
    store: Arc<dyn ObjectStore>,
    /// `None` only while it is dropped.
    runtime: Option<Runtime>,
    is_closed: watch::Sender<bool>,
}

impl Objects {
    /// `what` is the verb for an error.
    fn call<T>(
        &self,
        what: &str,
        request: impl Future<Output = object_store::Result<T>>,
    ) -> Result<T, Error> {
        let mut is_closed = self.is_closed.subscribe();
        tasks::block_on(self.runtime.as_ref().ok_or(Error::Interrupted)?, async {
            tokio::select! {
                biased;
                _ = is_closed.wait_for(|is_closed| *is_closed) => Err(Error::Interrupted),
                result = request => result.map_err(|error| errors::explain(&self.location, what, &error)),
            }
        })
    }
}

impl Bucket for Objects {
    fn create(&self, name: &str, content: Bytes) -> Result<bool, Error> {
        self.call("write to", async {
            match self
                .store
                .put_opts(&Path::from(name), content.into(), PutMode::Create.into())
                .await
            {
                Err(object_store::Error::AlreadyExists { .. }) => Ok(false),
                result => result.map(|_| true),
            }
        })
    }

    fn get(&self, name: &str) -> Result<Option<Bytes>, Error> {
        self.call("read from", async {
            match self.store.get(&Path::from(name)).await {
                Ok(object) if object.meta.size > OBJECT_BYTES_MAX => Ok(Err(Error::Damaged {
                    name: name.to_owned(),
                    problem: "it exceeds 1 GiB",
                })),
                Ok(object) => Ok(Ok(Some(object.bytes().await?))),
                Err(object_store::Error::NotFound { .. }) => Ok(Ok(None)),
                Err(error) => Err(error),
            }
        })?
    }

    fn list(&self, dir: &str, after: &str) -> Result<Vec<Listed>, Error> {
        self.call("list", async {
            let objects = match after {
                "" => self.store.list(Some(&dir.into())),
                after => self.store.list_with_offset(Some(&dir.into()), &after.into()),
            };
            let listed = objects.map_ok(|object| Listed {
                name: object.location.into(),
                bytes: object.size,
                secs: object.last_modified.timestamp(),
            });
            listed.try_collect().await
        })
    }

    fn top_level(&self) -> Result<Vec<String>, Error> {
        let listed = self.call("list", self.store.list_with_delimiter(None))?;
        let objects = listed.objects.into_iter().map(|object| object.location);
        // Some tools create an object with the name of the prefix itself.
        Ok(objects
            .chain(listed.common_prefixes)
            .map(String::from)
            .filter(|name| !name.is_empty())
            .collect())
    }

    fn remove(&self, names: &[String]) -> Result<(), Error> {
        let paths: Vec<_> = names.iter().map(|name| Ok(Path::from(name.as_str()))).collect();
        self.call("remove from", async {
            let mut results = self.store.delete_stream(stream::iter(paths).boxed());
            while let Some(result) = results.next().await {
                match result {
                    Ok(_) | Err(object_store::Error::NotFound { .. }) => {}
                    Err(error) => return Err(error),
                }
            }
            Ok(())
        })
    }

    fn close(&self) {
        self.is_closed.send_replace(true);
    }
}

impl Drop for Objects {
    fn drop(&mut self) {
        // Otherwise this would wait for a file system that hangs, which a task must not do.
        if let Some(runtime) = self.runtime.take() {
            runtime.shutdown_background();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn directory_bucket_never_overwrites_and_lists_after_a_name() {
        let dir = tempfile::tempdir().unwrap();
        let bucket = open(&format!("file://{}", dir.path().display())).unwrap();
        for (name, is_new) in [("a/b/1", true), ("a/b/2", true), ("a/b/2", false), ("c", true)] {
            assert_eq!(bucket.create(name, is_new.to_string().into()), Ok(is_new));
        }
        assert_eq!(bucket.get("a/b/2"), Ok(Some("true".into())));
        let listed = bucket.list("a", "a/b/1").unwrap();
        assert!(matches!(&listed[..], [Listed { name, bytes: 4, secs: 1.. }] if name == "a/b/2"));
        assert_eq!(bucket.remove(&["c".into(), "d".into()]), Ok(()));
        assert_eq!(
            (bucket.get("c"), bucket.top_level()),
            (Ok(None), Ok(vec!["a".into()]))
        );
        bucket.close();
        assert_eq!(bucket.get("c"), Err(Error::Interrupted));
    }
}
