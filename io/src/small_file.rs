//! Small files in a data directory that are read and replaced whole. Each call blocks.

use std::fs::{self, File};
use std::io::{self, Write};
use std::os::fd::AsFd;
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;

use crate::descriptors::reserve_stdio;
use crate::owner::Owner;
use crate::real_files::FILE_MODE;
use crate::sim::Process;

/// The contents of a file.
///
/// # Errors
/// An I/O error, such as [`io::ErrorKind::NotFound`].
pub fn read(data_dir: &Path, name: &str) -> io::Result<Vec<u8>> {
    match Process::current() {
        Some(process) => process.read_file(name).ok_or(io::ErrorKind::NotFound.into()),
        None => fs::read(data_dir.join(name)),
    }
}

/// Whether there is such a file.
#[must_use]
pub fn exists(data_dir: &Path, name: &str) -> bool {
    match Process::current() {
        Some(process) => process.read_file(name).is_some(),
        None => data_dir.join(name).exists(),
    }
}

/// Creates or replaces a file, atomically and durably.
///
/// # Errors
/// An I/O error.
pub fn replace(data_dir: &Path, name: &str, bytes: &[u8]) -> io::Result<()> {
    if let Some(process) = Process::current() {
        process.replace_file(name, bytes);
        return Ok(());
    }
    let (path, draft) = (data_dir.join(name), data_dir.join(name).with_extension("new"));
    reserve_stdio();
    let dir = File::open(data_dir)?;
    // An old draft may be a link to another file, which must be neither written nor given away.
    match fs::remove_file(&draft) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
        _ => {}
    }
    let mut file = File::options().write(true).create_new(true).mode(FILE_MODE.bits()).open(&draft)?;
    if let Some(owner) = Owner::of(dir.as_fd()) {
        owner.give(file.as_fd());
    }
    file.write_all(bytes)?;
    file.sync_all()?;
    fs::rename(&draft, &path)?;
    dir.sync_all()
}

/// Overwrites a file of the same length in place, without a sync, or else creates it. After a power cut the
/// file may have earlier contents, so give it a checksum.
///
/// # Errors
/// An I/O error.
pub fn overwrite(data_dir: &Path, name: &str, bytes: &[u8]) -> io::Result<()> {
    if Process::current().is_none() {
        reserve_stdio();
        let opened = File::options().write(true).custom_flags(libc::O_NOFOLLOW).open(data_dir.join(name));
        if let Ok(mut file) = opened
            && file.metadata()?.len() == bytes.len() as u64
        {
            return file.write_all(bytes);
        }
    }
    replace(data_dir, name, bytes)
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::{MetadataExt, chown, symlink};

    use super::*;

    #[test]
    fn a_new_file_belongs_to_the_directorys_owner_and_follows_no_link() {
        let dir = tempfile::tempdir().unwrap();
        // This fails for other users than root, who then own the directory themselves.
        let _ = chown(dir.path(), Some(65_534), None);
        fs::write(dir.path().join("other"), "kept").unwrap();
        symlink("other", dir.path().join("NOTE.new")).unwrap();
        replace(dir.path(), "NOTE", b"text").unwrap();
        let owner = |name| fs::metadata(dir.path().join(name)).unwrap().uid();
        assert_eq!(owner("NOTE"), owner("."));
        assert_eq!(read(dir.path(), "NOTE").unwrap(), b"text");
        assert_eq!(read(dir.path(), "other").unwrap(), b"kept");
    }
}
