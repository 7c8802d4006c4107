//! Operations for building a staging directory next to a target, and then replacing the target with it.

use std::fs;
use std::io::{self, ErrorKind};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use crate::backend::Backend;
use crate::boot::device_of;
use crate::real_files::create_own_root;

/// Directory operations that shards do not need. Each blocks, and is durable after
/// [`Op::SyncDir`](crate::Op::SyncDir).
pub trait StagingBackend: Backend {
    /// Makes `to` a hard link to the file `from`, which is relative to `source` if one is given.
    ///
    /// # Errors
    /// An I/O error, for example if the two paths are on different file systems.
    fn link(&self, source: Option<&Self>, from: &Path, to: &Path) -> io::Result<()>;

    /// Swaps two names atomically.
    ///
    /// # Errors
    /// An I/O error; `InvalidInput` or `Unsupported` if the file system cannot swap names.
    fn exchange(&self, first: &Path, second: &Path) -> io::Result<()>;

    /// Removes an empty directory.
    ///
    /// # Errors
    /// An I/O error.
    fn remove_dir(&self, path: &Path) -> io::Result<()>;
}

/// Splits the absolute path of a directory that is to be created or replaced into its parent and its name.
/// It follows symbolic links, and creates the parent.
///
/// # Errors
/// An I/O error; `InvalidInput` for a mount point, which cannot be renamed.
pub fn resolve(path: &Path) -> io::Result<(PathBuf, PathBuf)> {
    let path = match fs::canonicalize(path) {
        Err(error) if error.kind() == ErrorKind::NotFound && !path.is_symlink() => path.to_owned(),
        found => found?,
    };
    let invalid = |reason| io::Error::new(ErrorKind::InvalidInput, reason);
    let (parent, name) = path.parent().zip(path.file_name()).ok_or_else(|| invalid("it ends in no name"))?;
    create_own_root(parent)?;
    if path.exists() && !path.is_dir() {
        return Err(invalid("it is not a directory"));
    }
    if path.exists() && device_of(&path)? != device_of(parent)? {
        return Err(invalid("it is a mount point; choose a directory inside it"));
    }
    Ok((parent.to_owned(), name.into()))
}

/// Creates the directory `path` unless it exists, and gives it the permissions of `model` if that exists.
///
/// # Errors
/// An I/O error; `AlreadyExists` if `path` is a symbolic link, whose target the caller must not empty.
pub fn create_like(path: &Path, model: &Path) -> io::Result<()> {
    if path.is_symlink() {
        return Err(io::Error::new(ErrorKind::AlreadyExists, "it is a symbolic link"));
    }
    create_own_root(path)?;
    match fs::metadata(model).map(|model| model.permissions()) {
        Ok(wanted) if wanted != fs::metadata(path)?.permissions() => fs::set_permissions(path, wanted),
        _ => Ok(()),
    }
}

/// Identifies a file by its inode number and change time, which distinguish it from any copy.
///
/// # Errors
/// The error of `stat`.
pub fn fingerprint(path: &Path) -> io::Result<String> {
    let found = fs::metadata(path)?;
    Ok(format!("{} {}.{:09}\n", found.ino(), found.ctime(), found.ctime_nsec()))
}

/// The inode of a file, and its birth time in ns since the Unix epoch if the file system reports one. A
/// rename, `chown` and a new mount keep both, and a program that copies files can set neither.
///
/// # Errors
/// The error of `statx`.
pub fn inode_and_birth(path: &Path) -> io::Result<(u64, Option<u128>)> {
    let found = fs::metadata(path)?;
    let born = found.created().ok().and_then(|born| born.duration_since(std::time::UNIX_EPOCH).ok());
    Ok((found.ino(), born.map(|born| born.as_nanos()).filter(|born_ns| *born_ns > 0)))
}

/// The numbers of a file's device and inode. They hold only until its file system is mounted again.
///
/// # Errors
/// The error of `statx`.
pub fn device_and_inode(path: &Path) -> io::Result<(u64, u64)> {
    fs::metadata(path).map(|found| (found.dev(), found.ino()))
}

/// A random number other than 0, to tell copies of a directory apart.
#[must_use]
pub fn random_id() -> u64 {
    crate::real_files::random().max(1)
}
