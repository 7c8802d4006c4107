//! The file `STORE`, which says where a data directory's object store is, and whether the directory owns it.
//! Source: `docs/internals/format.md`, "The store's owner".

use std::io::{self, ErrorKind};
use std::path::Path;
use std::sync::Arc;

use thalweg_io::small_file;
use thalweg_io::staging::{device_and_inode, inode_and_birth};

/// The file's name.
pub const STORE_NAME: &str = "STORE";
/// This file exists from the start of a recovery from the store to its end.
pub const RECOVERY_NAME: &str = "STORE-RECOVERY";
/// The folder that tells a directory from its copies. The directory itself cannot, because the roots of two
/// volumes share an inode. Nor can a file, which `cp -al` links.
const ANCHOR: &str = "shard-0";

/// A data directory's relation to its store, as far as that is known without a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum StoreRole {
    /// It is the directory that last used the store.
    Owner,
    /// It is that directory, but has found that the store is another's, or newer than itself.
    Displaced,
    /// It is a copy of that directory, or a restored backup.
    Copy,
}

/// The contents of the file [`STORE_NAME`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StoreRecord {
    /// The store's URL, which has no credentials.
    pub url: String,
    /// Whether the directory owns the store.
    pub role: StoreRole,
}

/// Where both sides have a birth time, it alone decides: an overlay numbers its folders at each mount. A
/// mount or a kernel may report none.
fn is_same_folder(recorded: &str, (inode, born_ns): (u64, Option<u128>)) -> bool {
    let mut fields = recorded.split(' ');
    let recorded_inode = fields.next();
    match (fields.next(), born_ns) {
        (Some(recorded_ns), Some(born_ns)) => recorded_ns == born_ns.to_string(),
        _ => recorded_inode == Some(&inode.to_string()),
    }
}

/// Release 0.2.0 let a directory replace its original at the recorded path. That is safe if the store is a
/// directory on the same file system: an original on another machine then has a store of its own.
fn has_moved_with_store(data_dir: &Path, url: &str, recorded_path: Option<&str>) -> bool {
    let find = |path: Option<&str>| device_and_inode(Path::new(path?)).ok();
    let (Ok(own), Some(store)) = (device_and_inode(data_dir), find(url.strip_prefix("file://"))) else {
        return false;
    };
    find(recorded_path) == Some(own) && own.0 == store.0
}

impl StoreRecord {
    /// None if the directory has no store.
    ///
    /// # Errors
    /// An I/O error.
    pub fn read(data_dir: &Path) -> io::Result<Option<StoreRecord>> {
        let Some(text) = read_text(data_dir)? else { return Ok(None) };
        let mut lines = text.lines();
        let url = lines.next().unwrap_or_default().to_owned();
        let is_this = |recorded, folder| {
            inode_and_birth(&data_dir.join(folder)).map(|found| is_same_folder(recorded, found))
        };
        let role = match lines.next().and_then(|line| line.split_once('=')) {
            Some(("owner", recorded)) if is_this(recorded, ANCHOR)? => StoreRole::Owner,
            Some(("displaced", recorded)) if is_this(recorded, ANCHOR)? => StoreRole::Displaced,
            // Release 0.2.0 wrote this line.
            Some(("inode", recorded)) if is_this(recorded, ".")? => StoreRole::Owner,
            Some(("inode", _)) if has_moved_with_store(data_dir, &url, lines.next()) => StoreRole::Owner,
            _ => StoreRole::Copy,
        };
        Ok(Some(StoreRecord { url, role }))
    }

    /// Replaces the file durably, unless it has these contents.
    ///
    /// # Errors
    /// An I/O error.
    pub fn write(&self, data_dir: &Path) -> io::Result<()> {
        let (inode, born_ns) = inode_and_birth(&data_dir.join(ANCHOR))?;
        let born = born_ns.map(|born_ns| format!(" {born_ns}")).unwrap_or_default();
        let text = match self.role {
            StoreRole::Owner => format!("{}\nowner={inode}{born}\n", self.url),
            StoreRole::Displaced => format!("{}\ndisplaced={inode}{born}\n", self.url),
            StoreRole::Copy => of_copy(&self.url),
        };
        if read_text(data_dir)?.is_some_and(|found| found == text) {
            return Ok(());
        }
        small_file::replace(data_dir, STORE_NAME, text.as_bytes())
    }

    /// Why the directory's tiered partitions take no changes. None for the owner.
    #[must_use]
    pub fn refusal(&self) -> Option<Arc<str>> {
        let cause = match self.role {
            StoreRole::Owner => return None,
            StoreRole::Displaced => "the store holds another log, or is newer than the directory",
            StoreRole::Copy => "the directory is a copy or a restored backup",
        };
        let reason = format!(
            "this data directory does not own its object store, {}: {cause}. Call `take_over` to make it the \
             owner, or `give_up` to go on without the store (in Python and C: `take_over_store`, \
             `give_up_store`)",
            self.url
        );
        Some(reason.into())
    }
}

/// The file of a directory that knows its store, and does not own it.
pub(crate) fn of_copy(url: &str) -> String {
    format!("{url}\n")
}

fn read_text(data_dir: &Path) -> io::Result<Option<String>> {
    match small_file::read(data_dir, STORE_NAME) {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
        read => Ok(Some(String::from_utf8_lossy(&read?).into_owned()).filter(|text| !text.is_empty())),
    }
}

/// The URL of the object store that a data directory has recorded. It has no credentials.
///
/// # Errors
/// An I/O error.
pub fn store_url(data_dir: impl AsRef<Path>) -> io::Result<Option<String>> {
    Ok(read_text(data_dir.as_ref())?.and_then(|text| text.lines().next().map(str::to_owned)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_folder_is_told_by_its_birth_time_or_else_by_its_inode() {
        assert!(is_same_folder("12 34", (12, Some(34))));
        assert!(!is_same_folder("12 34", (12, Some(35))), "the same inode on another volume");
        assert!(is_same_folder("12 34", (13, Some(34))), "an overlay that was mounted again");
        assert!(is_same_folder("12 34", (12, None)) && is_same_folder("12", (12, Some(34))));
        assert!(!is_same_folder("12", (13, None)) && !is_same_folder("", (12, None)));
    }
}
