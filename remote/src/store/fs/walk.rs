//! Walks a directory tree in the order of the objects' full names.

use std::io::{self, ErrorKind};
use std::os::fd::{AsFd, OwnedFd};

use rustix::fs::{AtFlags, Dir, FileType, statat};
use rustix::io::Errno;

use super::super::ObjectInfo;
use super::folders;
use super::place::{describe, is_object};

/// A listing, which visits only the directories that can contain matching objects.
pub(super) struct Walk<'a> {
    prefix: &'a str,
    after: &'a str,
    max: usize,
    pub(super) found: Vec<ObjectInfo>,
}

impl<'a> Walk<'a> {
    pub(super) fn new(prefix: &'a str, after: &'a str, max: usize) -> Self {
        Self { prefix, after, max, found: Vec::new() }
    }

    /// Visits a folder whose objects' names begin with `above`, which is empty or ends with `/`.
    pub(super) fn visit(&mut self, folder: &OwnedFd, above: &str) -> io::Result<()> {
        for name in self.names(folder, above)? {
            if self.found.len() >= self.max {
                return Ok(());
            }
            let part = name[above.len()..].trim_end_matches('/');
            if name.ends_with('/') {
                match folders::open(folder.as_fd(), part) {
                    Ok(below) => self.visit(&below, &name)?,
                    // A concurrent delete of its last object has removed the directory.
                    Err(error) if error.kind() == ErrorKind::NotFound => {}
                    Err(error) => return Err(error),
                }
                continue;
            }
            match statat(folder, part, AtFlags::SYMLINK_NOFOLLOW) {
                Ok(stat) if is_object(&stat) => self.found.push(describe(name, &stat)),
                Ok(_) | Err(Errno::NOENT) => {}
                Err(error) => return Err(error.into()),
            }
        }
        Ok(())
    }

    /// The sorted entries of a directory that may match. A subdirectory ends with `/`, so that it sorts like
    /// its objects: `a-b`, then `a/b`, then `ab`.
    fn names(&self, folder: &OwnedFd, above: &str) -> io::Result<Vec<String>> {
        let mut names = Vec::new();
        for entry in Dir::read_from(folder)? {
            let entry = entry?;
            let Ok(part) = entry.file_name().to_str() else { continue };
            if part.starts_with('.') {
                continue;
            }
            let is_folder = match entry.file_type() {
                FileType::Unknown => match statat(folder, part, AtFlags::SYMLINK_NOFOLLOW) {
                    Ok(stat) => FileType::from_raw_mode(stat.st_mode) == FileType::Directory,
                    Err(_) => continue,
                },
                kind => kind == FileType::Directory,
            };
            let name = format!("{above}{part}{}", if is_folder { "/" } else { "" });
            if self.wants(&name) {
                names.push(name);
            }
        }
        names.sort_unstable();
        Ok(names)
    }

    /// Whether this object matches, or an object below this directory can.
    fn wants(&self, name: &str) -> bool {
        if name.ends_with('/') {
            let prefixed = name.starts_with(self.prefix) || self.prefix.starts_with(name);
            prefixed && (name > self.after || self.after.starts_with(name))
        } else {
            name.starts_with(self.prefix) && name > self.after
        }
    }
}
