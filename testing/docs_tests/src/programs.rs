//! The binaries that the commands of a page need: `etcd` and its tools, in one directory.

use std::os::unix::fs::symlink;
use std::path::Path;

use testkit::binaries::{NAMES, built, reference};

/// A folder to put into `PATH`.
#[derive(Debug)]
pub struct Programs {
    folder: tempfile::TempDir,
}

impl Programs {
    /// Our own programs, under the names a reader types, and etcd's with `go-` in front where they are there:
    /// pages about coming from etcd and going back name them so. `KEELSON_ETCD` names another build of ours.
    pub fn find() -> Result<Self, String> {
        let ours = match std::env::var_os("KEELSON_ETCD") {
            Some(server) => Path::new(&server).with_file_name(""),
            None => built()?,
        };
        let folder = tempfile::tempdir().map_err(|error| error.to_string())?;
        for name in NAMES {
            link(&ours.join(name), &folder.path().join(name))?;
            let other = reference().join(name);
            if other.is_file() {
                link(&other, &folder.path().join(format!("go-{name}")))?;
            }
        }
        Ok(Self { folder })
    }

    /// Our server with etcd's own tools, which a reader may have already.
    pub fn with_etcds_tools(&self) -> Result<Self, String> {
        let folder = tempfile::tempdir().map_err(|error| error.to_string())?;
        link(&self.path().join("etcd"), &folder.path().join("etcd"))?;
        for name in ["etcdctl", "etcdutl"] {
            let other = reference().join(name);
            if !other.is_file() {
                return Err(format!("no {name} of etcd's: run `cargo xtask reference`"));
            }
            link(&other, &folder.path().join(name))?;
        }
        Ok(Self { folder })
    }

    /// The folder.
    pub fn path(&self) -> &Path {
        self.folder.path()
    }
}

fn link(program: &Path, name: &Path) -> Result<(), String> {
    let program = program.canonicalize().map_err(|error| format!("{}: {error}", program.display()))?;
    symlink(program, name).map_err(|error| error.to_string())
}
