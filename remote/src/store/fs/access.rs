//! Who may read a directory store. It has the log's records, so its files are as private as the log's.

use std::fs::{self, Permissions};
use std::io;
use std::os::fd::BorrowedFd;
use std::os::unix::fs::{MetadataExt, PermissionsExt};
use std::path::Path;

use rustix::fs::{Mode, fstat};
use thalweg_io::{DIR_MODE, Owner};

/// How many names in a store's root show whether it is public.
const SAMPLED_NAMES_MAX: usize = 64;

/// How the files and folders of a store are created.
#[derive(Clone, Copy)]
pub(super) struct Access {
    pub folder_mode: Mode,
    owner: Option<Owner>,
}

impl Access {
    pub(super) fn of(root: BorrowedFd<'_>) -> io::Result<Access> {
        // Nodes that run as different users share a store through its group.
        let shared = Mode::from_raw_mode(fstat(root)?.st_mode) & Mode::WGRP;
        Ok(Access { folder_mode: DIR_MODE | shared, owner: Owner::of(root) })
    }

    /// Gives what root has just created to the store's owner, who could not read it otherwise.
    pub(super) fn created(self, file: BorrowedFd<'_>) {
        if let Some(owner) = self.owner {
            owner.give(file);
        }
    }
}

/// Whether any user of the host can reach and read what is in the store, as releases up to 0.1.4 allowed.
pub(super) fn is_public(root: &Path) -> bool {
    let Ok(root) = root.canonicalize() else { return false };
    let is_searchable = |folder: &Path| folder.metadata().is_ok_and(|it| it.mode() & 0o001 != 0);
    let is_readable = |entry: fs::DirEntry| entry.metadata().is_ok_and(|it| it.mode() & 0o004 != 0);
    root.ancestors().all(is_searchable)
        && fs::read_dir(&root).is_ok_and(|entries| entries.take(SAMPLED_NAMES_MAX).flatten().any(is_readable))
}

/// Takes all permissions on `root` from other users. Only its owner can do that.
pub(super) fn make_private(root: &Path) -> io::Result<()> {
    fs::set_permissions(root, Permissions::from_mode(root.metadata()?.mode() & !0o007))
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::chown;
    use std::path::PathBuf;

    use super::super::Objects;
    use super::super::journaled::Journaled;
    use super::*;

    fn tree(path: &Path) -> Vec<PathBuf> {
        let entries = fs::read_dir(path).into_iter().flatten().map(|entry| entry.unwrap().path());
        entries.flat_map(|path| tree(&path).into_iter().chain([path])).collect()
    }

    fn set_mode(path: &Path, mode: u32) {
        fs::set_permissions(path, Permissions::from_mode(mode)).unwrap();
    }

    fn fill(root: &Path) {
        let store = Journaled::open(root).unwrap();
        store.create("small", b"record").unwrap();
        store.create("a/b/large", &vec![0; 1 << 20]).unwrap();
    }

    #[test]
    fn all_that_a_store_creates_is_private_and_belongs_to_its_owner() {
        let dir = tempfile::tempdir().unwrap();
        fill(&dir.path().join("new/store"));
        let given = dir.path().join("given");
        fs::create_dir(&given).unwrap();
        set_mode(&given, 0o750);
        // This fails for other users than root, who then own the directory themselves.
        let _ = chown(&given, Some(65_534), None);
        fill(&given);
        let uid = |path: &Path| path.metadata().unwrap().uid();
        assert!(tree(&given).iter().all(|path| uid(path) == uid(&given)));
        for path in tree(dir.path()) {
            assert_eq!(path.metadata().unwrap().mode() & 0o027, 0, "{}", path.display());
        }
    }

    #[test]
    fn an_earlier_store_is_found_public_and_the_logs_own_is_made_private() {
        let dir = tempfile::tempdir_in("/tmp").unwrap();
        set_mode(dir.path(), 0o755);
        fill(dir.path());
        assert!(!is_public(dir.path()));
        set_mode(&dir.path().join("a"), 0o755);
        assert!(is_public(dir.path()));
        Journaled::open(dir.path()).unwrap();
        assert!(!is_public(dir.path()));
    }
}
