//! Explains a permission error on the server's directories by naming their owner and the user that the server
//! runs as.

use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use rustix::fs::{Access, access};
use rustix::io::Errno;
use rustix::process::{getegid, geteuid};
use settings::Config;

/// The directories that hold a member's data.
pub fn directories(config: &Config) -> [PathBuf; 4] {
    let member = config.member_dir();
    [config.wal_path(), member.join("kv"), member.join("snap"), member]
}

/// Returns the cause and a fix if `error` is a denial of access, and this process is denied access to one of
/// `directories` or to a file in them.
pub fn explain(error: &str, directories: &[PathBuf]) -> Option<String> {
    // Storage errors carry their cause only as text, so match on the message.
    if !error.contains("Permission denied") {
        return None;
    }
    let is_denied = |path: &Path| {
        let search = if path.is_dir() { Access::EXEC_OK } else { Access::empty() };
        access(path, Access::READ_OK | Access::WRITE_OK | search) == Err(Errno::ACCESS)
    };
    let path = directories.iter().find_map(|directory| denied_path(directory, is_denied))?;
    let metadata = fs::metadata(&path).ok()?;
    let (owner, user) = ((metadata.uid(), metadata.gid()), (geteuid().as_raw(), getegid().as_raw()));
    Some(advice(&path, metadata.mode(), owner, user))
}

/// Finds the path to which access is denied: `directory`, its nearest ancestor that this process can see, or
/// a file in `directory`.
fn denied_path(directory: &Path, is_denied: impl Fn(&Path) -> bool) -> Option<PathBuf> {
    let directory = std::path::absolute(directory).ok()?;
    let visible = directory.ancestors().find(|path| path.exists())?.to_owned();
    let files = fs::read_dir(&directory).into_iter().flatten().flatten().map(|entry| entry.path());
    std::iter::once(visible).chain(files).find(|path| is_denied(path))
}

/// Formats the explanation and the fix. The fix is to `chown` the data directory rather than `path`, which
/// may be a shared directory such as `/var/lib`.
fn advice(path: &Path, mode: u32, (owner, owner_group): (u32, u32), (user, group): (u32, u32)) -> String {
    let cure = if owner == user {
        "give the owner access with `chmod u+rwX`".to_owned()
    } else {
        format!(
            "create the data directory if it is missing and run `chown -R {user}:{group}` on it (in \
             Kubernetes, set fsGroup), or run the server as the directory's owner"
        )
    };
    format!(
        "{} belongs to {owner}:{owner_group} with mode {:o}, and the server runs as {user}:{group}; {cure}",
        path.display(),
        mode & 0o7777
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn permission_advice_names_owner_user_and_cure() {
        let text = advice(Path::new("/data"), 0o40700, (0, 0), (65532, 7));
        assert!(text.starts_with("/data belongs to 0:0 with mode 700, and the server runs as 65532:7; "));
        assert!(text.contains("`chown -R 65532:7`"), "{text}");
        assert!(advice(Path::new("/data"), 0o40500, (7, 7), (7, 7)).contains("chmod"));
    }

    #[test]
    fn denied_path_is_a_file_or_the_nearest_existing_directory() {
        let root = tempfile::tempdir().unwrap();
        let (root, file) = (root.path(), root.path().join("file"));
        fs::write(&file, "").unwrap();
        assert_eq!(denied_path(&root.join("a/b"), |_| true), Some(root.to_owned()));
        assert_eq!(denied_path(root, |path| path == file), Some(file.clone()));
        assert_eq!(explain("Permission denied", &[root.to_owned()]), None);
    }
}
