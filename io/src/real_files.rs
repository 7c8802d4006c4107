//! Real files and clocks, shared by the io_uring and blocking backends.

use std::ffi::CString;
use std::fs::File;
use std::io;
use std::ops::Deref;
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::MetadataExt;
use std::path::{Component, Path};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use rustix::event::{PollFd, PollFlags, Timespec};
use rustix::fs::{Mode, OFlags};
use rustix::io::{Errno, retry_on_intr};
use rustix::time::ClockId;
use slab::Slab;

use crate::backend::{FileId, Nanos, Op, OpenMode, Reply};
use crate::data_dir::{DataDir, Outcome};
use crate::descriptors::reserve_stdio;
use crate::owner::Owner;
use crate::wake::Wake;

/// Permissions of new files, before the process's umask.
pub const FILE_MODE: Mode = Mode::from_raw_mode(0o640);
/// Permissions of new directories, before the process's umask.
pub const DIR_MODE: Mode = Mode::from_raw_mode(0o750);

/// The data directory and its open files.
pub(crate) struct RealFiles {
    dir: Arc<DataDir>,
    /// Shared with the calls that run on other threads, so that no descriptor closes during its call.
    files: Slab<Arc<OwnedFd>>,
}

impl Deref for RealFiles {
    type Target = Arc<DataDir>;

    fn deref(&self) -> &Arc<DataDir> {
        &self.dir
    }
}

impl RealFiles {
    /// Opens the data directory, which must exist.
    pub(crate) fn open_root(root: &Path) -> io::Result<RealFiles> {
        Ok(RealFiles { dir: Arc::new(DataDir::open(root)?), files: Slab::new() })
    }

    /// An open file.
    pub(crate) fn get(&self, file: FileId) -> io::Result<BorrowedFd<'_>> {
        let fd = self.files.get(file.0 as usize).ok_or(Errno::BADF)?;
        Ok(fd.as_fd())
    }

    /// Takes a file that no call uses out of the table; it closes when the result is dropped.
    pub(crate) fn remove(&mut self, file: FileId) -> io::Result<OwnedFd> {
        Ok(self.files.try_remove(file.0 as usize).and_then(Arc::into_inner).ok_or(Errno::BADF)?)
    }

    /// The open file that `op` needs, if there is one. A close takes its file out of the table.
    pub(crate) fn file_for(&mut self, op: &Op) -> Option<Arc<OwnedFd>> {
        match op {
            Op::Close { file } => self.files.try_remove(file.0 as usize),
            Op::Read { file, .. }
            | Op::Write { file, .. }
            | Op::Sync { file }
            | Op::Allocate { file, .. }
            | Op::Truncate { file, .. } => self.files.get(file.0 as usize).cloned(),
            _ => None,
        }
    }

    /// Runs an operation that is neither a read nor a write, on this thread.
    pub(crate) fn run(&mut self, op: Op) -> io::Result<Reply> {
        let file = self.file_for(&op);
        let outcome = self.dir.call(op, file)?;
        self.reply(outcome)
    }

    /// The reply to a call. A file that the call has opened enters the table.
    pub(crate) fn reply(&mut self, outcome: Outcome) -> io::Result<Reply> {
        match outcome {
            Outcome::Reply(reply) => Ok(reply),
            Outcome::Opened(fd, len) => Ok(Reply::Opened { file: self.insert(fd)?, len }),
        }
    }

    /// Adds a file that was opened with [`open_flags`] to the table. Returns its id and length.
    pub(crate) fn adopt(&mut self, fd: OwnedFd, mode: OpenMode) -> io::Result<(FileId, u64)> {
        let (fd, len) = self.dir.prepare(fd, mode)?;
        Ok((self.insert(fd)?, len))
    }

    fn insert(&mut self, fd: OwnedFd) -> io::Result<FileId> {
        let id = u32::try_from(self.files.vacant_key()).map_err(|_| Errno::MFILE)?;
        self.files.insert(Arc::new(fd));
        Ok(FileId(id))
    }
}

/// The flags for `openat`. Direct I/O is enabled afterwards, because a file system without it fails the open
/// only after `O_CREAT` has created the file.
pub(crate) fn open_flags(mode: OpenMode) -> OFlags {
    OFlags::CLOEXEC
        | match mode {
            OpenMode::Read => OFlags::RDONLY,
            OpenMode::ReadWrite => OFlags::RDWR,
            OpenMode::CreateNew => OFlags::RDWR | OFlags::CREATE | OFlags::EXCL,
        }
}

/// The fallback for a file system without `fallocate`: extends the file without reserving space.
pub(crate) fn extend(fd: BorrowedFd<'_>, len: u64) -> io::Result<Reply> {
    static SAID: AtomicBool = AtomicBool::new(false);
    if !SAID.swap(true, Ordering::Relaxed) {
        tracing::warn!(
            "the file system does not support fallocate; space is allocated when files are first written"
        );
    }
    if rustix::fs::fstat(fd)?.st_size.unsigned_abs() < len {
        retry_on_intr(|| rustix::fs::ftruncate(fd, len))?;
    }
    Ok(Reply::Unreserved)
}

/// Logs that the backend falls back from `RWF_DSYNC` to a write followed by a sync.
pub(crate) fn say_dsync_is_refused(refused: Errno) {
    tracing::warn!(%refused, "RWF_DSYNC is not supported here; commits use a write followed by fdatasync");
}

/// Checks that `path` stays inside the data directory, and converts it to a C string.
pub(crate) fn file_path(path: &Path) -> io::Result<CString> {
    let inside = path.components().all(|part| matches!(part, Component::Normal(_)));
    if path.as_os_str().is_empty() || !inside {
        let what = format!("{}: not a path inside the data directory", path.display());
        return Err(io::Error::new(io::ErrorKind::InvalidInput, what));
    }
    Ok(CString::new(path.as_os_str().as_bytes())?)
}

/// As [`file_path`]; empty stands for the data directory itself.
pub(crate) fn dir_path(path: &Path) -> io::Result<CString> {
    if path.as_os_str().is_empty() { Ok(CString::from(c".")) } else { file_path(path) }
}

/// Creates `root` and the directories above it that do not exist yet, and makes their names durable. In
/// another user's directory, the superuser creates them for that user.
///
/// # Errors
/// An I/O error, such as a lack of permission or a path component that is not a directory.
pub(crate) fn create_root(root: &Path) -> io::Result<()> {
    create_missing(root, give_to_owner_of_parent)
}

/// As [`create_root`], but the directories belong to this process wherever they are. A backup needs that: the
/// owner of its parent directory may have no right to read the log.
pub(crate) fn create_own_root(root: &Path) -> io::Result<()> {
    create_missing(root, |_| Ok(()))
}

fn create_missing(root: &Path, on_created: fn(&Path) -> io::Result<()>) -> io::Result<()> {
    reserve_stdio();
    let mut missing: Vec<&Path> = root.ancestors().take_while(|dir| !above(dir).is_dir()).collect();
    if missing.is_empty() {
        return sync_old_name(root);
    }
    while let Some(dir) = missing.pop() {
        match rustix::fs::mkdir(dir, DIR_MODE) {
            Ok(()) => on_created(dir)?,
            Err(Errno::EXIST) if dir.is_dir() => {}
            Err(errno) => return Err(errno.into()),
        }
        match sync_parent(dir) {
            // The parent is writable but not readable, so sync its whole file system instead.
            Err(error) if error.kind() == io::ErrorKind::PermissionDenied => {
                rustix::fs::syncfs(File::open(dir)?)?;
            }
            result => result?,
        }
    }
    Ok(())
}

/// Applies the rule of [`Owner`] to a directory that this process has just created.
fn give_to_owner_of_parent(created: &Path) -> io::Result<()> {
    let Some(name) = created.file_name() else { return Ok(()) };
    let flags = OFlags::DIRECTORY | OFlags::CLOEXEC;
    let parent = rustix::fs::open(parent(created), flags | OFlags::PATH, Mode::empty())?;
    let found = rustix::fs::fstat(&parent)?;
    // A directory such as `/tmp` is for all users, whoever owns it.
    let is_shared = Mode::from_raw_mode(found.st_mode).contains(Mode::SVTX);
    let Some(owner) = Owner::of_file(&found).filter(|_| !is_shared) else { return Ok(()) };
    let folder = rustix::fs::openat(&parent, name, flags | OFlags::NOFOLLOW, Mode::empty())?;
    // The parent's owner may have renamed another of root's directories to this name meanwhile.
    for entry in rustix::fs::Dir::read_from(&folder)? {
        let entry = entry?;
        if !matches!(entry.file_name().to_bytes(), b"." | b"..") {
            return Ok(());
        }
    }
    owner.give(folder.as_fd());
    Ok(())
}

/// Syncs the name of an existing `root`: an earlier process may have created it and died before the sync.
fn sync_old_name(root: &Path) -> io::Result<()> {
    use io::ErrorKind::{InvalidInput, PermissionDenied, ReadOnlyFilesystem};
    // `root` is a mount point, so its name is the responsibility of the administrator who mounted it.
    if above(root).metadata()?.dev() != parent(root).metadata()?.dev() {
        return Ok(());
    }
    match sync_parent(root) {
        // This sync is only a precaution, so the log still opens where it is impossible.
        Err(error) if matches!(error.kind(), InvalidInput | PermissionDenied | ReadOnlyFilesystem) => Ok(()),
        result => result,
    }
}

fn sync_parent(dir: &Path) -> io::Result<()> {
    File::open(parent(dir))?.sync_all()
}

fn parent(dir: &Path) -> &Path {
    above(dir.parent().unwrap_or(dir))
}

/// Returns `dir`, or `.` for the empty path that `Path::parent` gives for a relative name.
fn above(dir: &Path) -> &Path {
    if dir.as_os_str().is_empty() { Path::new(".") } else { dir }
}

/// The monotonic clock, the same for every thread of the host.
#[must_use]
pub fn monotonic() -> Nanos {
    let now = rustix::time::clock_gettime(ClockId::Monotonic);
    let nanos = now.tv_sec.unsigned_abs().saturating_mul(1_000_000_000);
    Nanos(nanos.saturating_add(now.tv_nsec.unsigned_abs()))
}

/// Sleeps until `wake` is notified, or for at most `nanos` if given.
pub(crate) fn sleep(wake: &Wake, nanos: Option<u64>) {
    let timeout = nanos.map(|nanos| Timespec {
        tv_sec: (nanos / 1_000_000_000).cast_signed(),
        tv_nsec: (nanos % 1_000_000_000).cast_signed(),
    });
    let mut fds = [PollFd::from_borrowed_fd(wake.fd(), PollFlags::IN)];
    match rustix::event::poll(&mut fds, timeout.as_ref()) {
        Ok(0) | Err(Errno::INTR) => {}
        Ok(_) => wake.drain(),
        // `poll` itself failed for lack of memory. Sleep briefly instead, and let the caller check again.
        Err(_) => std::thread::sleep(Duration::from_millis(1)),
    }
}

/// Milliseconds since the Unix epoch, negative before it.
#[must_use]
pub fn wall_ms() -> i64 {
    let millis = |span: Duration| i64::try_from(span.as_millis()).unwrap_or(i64::MAX);
    match SystemTime::now().duration_since(UNIX_EPOCH) {
        Ok(since) => millis(since),
        Err(before) => -millis(before.duration()),
    }
}

/// Random bits from the kernel.
pub(crate) fn random() -> u64 {
    use std::hash::{BuildHasher, RandomState};
    let mut bits = [0u8; 8];
    match retry_on_intr(|| rustix::rand::getrandom(&mut bits, rustix::rand::GetRandomFlags::empty())) {
        Ok(len) if len == bits.len() => u64::from_ne_bytes(bits),
        // Without `getrandom`, hash the time with the random keys of std's hash maps.
        _ => RandomState::new().hash_one(monotonic().0),
    }
}

/// The methods of [`Backend`](crate::Backend) that ask the host directly, for a backend that keeps its open
/// files in a field `files`.
macro_rules! host_methods {
    () => {
        fn now(&self) -> $crate::Nanos {
            $crate::real_files::monotonic()
        }

        fn wall_ms(&self) -> i64 {
            $crate::real_files::wall_ms()
        }

        fn random(&mut self) -> u64 {
            $crate::real_files::random()
        }

        fn free_bytes(&self) -> Option<u64> {
            self.files.free_bytes()
        }

        fn has_other_links(&self, path: &std::path::Path) -> bool {
            self.files.has_other_links(path)
        }

        fn punch_hole(&self, path: &std::path::Path, range: std::ops::Range<u64>) -> std::io::Result<()> {
            self.files.punch_hole(path, range)
        }

        fn presence(&self, path: &std::path::Path, file: Option<$crate::FileId>) -> Option<$crate::Presence> {
            Some(self.files.presence(path, file.and_then(|file| self.files.get(file).ok())))
        }

        fn share(&self, file: $crate::FileId) -> Option<$crate::SharedFile> {
            $crate::SharedFile::new(self.files.get(file).ok()?, self.strategy())
        }

        fn written_bytes(&self, file: $crate::FileId) -> Option<u64> {
            $crate::stat::written_bytes(self.files.get(file).ok()?)
        }

        fn holes(&self, file: $crate::FileId) -> Vec<std::ops::Range<u64>> {
            self.files.get(file).map($crate::stat::holes).unwrap_or_default()
        }
    };
}
pub(crate) use host_methods;

#[cfg(test)]
mod tests {
    use std::fs::Permissions;
    use std::os::unix::fs::PermissionsExt;

    use super::*;

    #[test]
    fn only_paths_inside_the_data_directory_are_accepted() {
        for good in ["wal", "shard-0/wal-1"] {
            assert!(file_path(Path::new(good)).is_ok(), "{good}");
        }
        for bad in ["", "/etc/passwd", "../x", "a/../../x", ".", "a\0b"] {
            let error = file_path(Path::new(bad)).unwrap_err();
            assert_eq!(error.kind(), io::ErrorKind::InvalidInput, "{bad:?}");
        }
        assert_eq!(dir_path(Path::new("")).unwrap(), CString::from(c"."));
    }

    #[test]
    fn the_root_is_created_with_everything_above_it() {
        let dir = tempfile::tempdir().unwrap();
        let root = dir.path().join("a/b/c");
        create_root(&root).unwrap();
        create_root(&root).unwrap();
        assert!(root.is_dir());
        std::fs::write(root.join("file"), b"").unwrap();
        assert!(create_root(&root.join("file")).is_err());
    }

    #[test]
    fn a_new_root_belongs_to_the_owner_of_its_parent_unless_that_is_sticky() {
        let dir = tempfile::tempdir().unwrap();
        let uid = |name: &str| dir.path().join(name).metadata().unwrap().uid();
        let own = uid(".");
        // This fails for other users than root, who then own everything themselves.
        let _ = std::os::unix::fs::chown(dir.path(), Some(65_534), None);
        create_root(&dir.path().join("a/b")).unwrap();
        crate::locked_file::LockedFile::open(&dir.path().join("a/b"), "file", 0).unwrap();
        assert_eq!(["a", "a/b", "a/b/file"].map(uid), [uid("."); 3]);
        create_own_root(&dir.path().join("backup")).unwrap();
        assert_eq!(uid("backup"), own);
        std::fs::set_permissions(dir.path(), Permissions::from_mode(0o1777)).unwrap();
        create_root(&dir.path().join("own")).unwrap();
        assert_eq!(uid("own"), own);
    }

    #[test]
    fn a_root_is_made_below_a_directory_that_may_be_written_and_not_read() {
        use rustix::thread::{CapabilitySet, capabilities, set_capabilities};
        let dir = tempfile::tempdir().unwrap();
        let may = |mode| std::fs::set_permissions(dir.path(), Permissions::from_mode(mode)).unwrap();
        may(0o300);
        let root = dir.path().join("data");
        // Drop the capabilities on a separate thread, so that the permissions apply even to root.
        let made = std::thread::scope(|scope| {
            let making = scope.spawn(|| {
                let mut sets = capabilities(None).unwrap();
                sets.effective -= CapabilitySet::DAC_OVERRIDE | CapabilitySet::DAC_READ_SEARCH;
                set_capabilities(None, sets).unwrap();
                assert!(File::open(dir.path()).is_err());
                [create_root(&root), create_root(&root)]
            });
            making.join()
        });
        may(0o700);
        made.unwrap().into_iter().for_each(|made| made.unwrap());
        assert!(root.is_dir());
    }

    #[test]
    fn a_directory_is_not_opened_as_a_file() {
        let dir = tempfile::tempdir().unwrap();
        let mut files = RealFiles::open_root(dir.path()).unwrap();
        files.create_dir(Path::new("d")).unwrap();
        assert!(files.run(Op::Open { path: "d".into(), mode: OpenMode::Read }).is_err());
        files.run(Op::Open { path: "f".into(), mode: OpenMode::CreateNew }).unwrap();
        let error = files.create_dir(Path::new("f")).unwrap_err();
        assert_eq!(error.kind(), io::ErrorKind::AlreadyExists);
    }

    #[test]
    fn random_bits_and_clocks_move() {
        assert_ne!(random(), random());
        assert!(monotonic() <= monotonic());
        assert!(wall_ms() > 1_600_000_000_000);
    }
}
