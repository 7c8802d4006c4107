//! One writer at a time in a data directory, or any number of readers.
//!
//! The lock is a `flock` on the file `LOCK`. It belongs to the open file, so it is released when the last
//! descriptor closes. After a `kill -9`, a ring that [holds](crate::Backend::hold) the file keeps the lock
//! until its writes have completed. A new owner therefore retries for a short time.
//!
//! The directory itself is locked too. That keeps a second writer out when `LOCK` is removed, and lets a
//! reader lock a copy that has no `LOCK` without creating one.
//!
//! While a shared log has [members](crate::membership), only they can take the lock.

use std::fmt;
use std::io;
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use rustix::fs::{FlockOperation, Mode, OFlags};
use rustix::io::{Errno, retry_on_intr};
use rustix::process::{Pid, getpid, test_kill_process};

use crate::fork::CloseOnFork;
use crate::membership::{Membership, has_members_in};
use crate::owner::Owner;
use crate::real_files::{self, FILE_MODE};

/// Name of the lock file in a data directory.
pub const LOCK_FILE: &str = "LOCK";

/// The delay between two attempts to lock is an eighth of the wait so far, within these bounds. A killed
/// process's ring keeps the lock for some tens of milliseconds.
const RETRY_DELAY_MIN: Duration = Duration::from_micros(500);
const RETRY_DELAY_MAX: Duration = Duration::from_millis(50);

/// While other processes take turns with the lock, a wait lasts at most this many timeouts. The waiting
/// processes form no queue.
const TIMEOUTS_MAX: u32 = 12;

/// The most bytes of the lock file that are read to identify the holder.
const HOLDER_BYTES_MAX: usize = 256;

/// The lock on a data directory, until dropped. A forked child does not inherit it.
#[derive(Debug)]
pub struct DirLock {
    /// The file `LOCK`. `None` for a reader if the file is missing or unreadable.
    file: Option<CloseOnFork<OwnedFd>>,
    dir: CloseOnFork<OwnedFd>,
    is_member: bool,
}

/// Why a data directory was not locked.
#[derive(Debug)]
pub enum LockError {
    /// Another process holds the lock.
    Held {
        /// The data directory.
        root: PathBuf,
        /// The process that holds the lock, if it has identified itself.
        holder: Option<Holder>,
        /// How long we waited.
        waited: Duration,
    },
    /// The lock file could not be opened or locked.
    Io {
        /// The data directory.
        root: PathBuf,
        /// The operating system's error.
        source: io::Error,
    },
}

/// The holder's description, which it writes to `LOCK` for the error messages of other processes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Holder {
    /// Process id, in its own namespace.
    pub pid: i32,
    /// That PID namespace, identified by the inode of `/proc/self/ns/pid`.
    pub pid_namespace: Option<u64>,
    /// When it took the lock, milliseconds since the Unix epoch.
    pub since_ms: i64,
    /// Name of its program.
    pub program: String,
}

impl Holder {
    fn this_process() -> Holder {
        let program = std::env::current_exe().ok();
        let program = program.as_deref().and_then(Path::file_name).unwrap_or_default();
        // Replace control characters, because the name must stay on one line of the lock file.
        let program = program.to_string_lossy().replace(char::is_control, "?");
        Holder {
            pid: getpid().as_raw_pid(),
            pid_namespace: pid_namespace(),
            since_ms: real_files::wall_ms(),
            program,
        }
    }

    fn encode(&self) -> String {
        let namespace = self.pid_namespace.map(|inode| format!("pid_namespace={inode}\n"));
        let (pid, namespace) = (self.pid, namespace.unwrap_or_default());
        format!("pid={pid}\n{namespace}since_ms={}\nprogram={}\n", self.since_ms, self.program)
    }

    fn decode(text: &str) -> Option<Holder> {
        let field = |name| text.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix('='));
        Some(Holder {
            pid: field("pid")?.parse().ok()?,
            pid_namespace: field("pid_namespace").and_then(|inode| inode.parse().ok()),
            since_ms: field("since_ms")?.parse().ok()?,
            program: field("program").unwrap_or_default().to_owned(),
        })
    }

    /// Whether the process is known to have ended. Always false for a process in another PID namespace.
    fn has_ended(&self) -> bool {
        // Only ESRCH counts: EPERM means that the process exists and belongs to another user.
        let ended = |pid| test_kill_process(pid) == Err(Errno::SRCH);
        self.pid_namespace.is_some()
            && self.pid_namespace == pid_namespace()
            && Pid::from_raw(self.pid).is_some_and(ended)
    }
}

fn pid_namespace() -> Option<u64> {
    Some(rustix::fs::stat("/proc/self/ns/pid").ok()?.st_ino)
}

impl fmt::Display for Holder {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let seconds = real_files::wall_ms().saturating_sub(self.since_ms) / 1000;
        write!(f, "process {} ({}), {seconds} s ago", self.pid, self.program)?;
        if self.has_ended() {
            write!(f, "; it has exited, but its last writes are still in flight")?;
        }
        Ok(())
    }
}

impl fmt::Display for LockError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            LockError::Held { root, holder, waited } => {
                let (root, waited) = (root.display(), waited.as_secs_f64());
                match holder {
                    Some(holder) => write!(f, "{root} is locked by {holder}; waited {waited:.1} s"),
                    None => write!(f, "{root} is locked by another process; waited {waited:.1} s"),
                }
            }
            LockError::Io { root, source } => write!(f, "{}/{LOCK_FILE}: {source}", root.display()),
        }
    }
}

impl std::error::Error for LockError {
    fn source(&self) -> Option<&(dyn std::error::Error + 'static)> {
        match self {
            LockError::Held { .. } => None,
            LockError::Io { source, .. } => Some(source),
        }
    }
}

/// When a wait for the lock fails. The lock has no queue, so a waiter can lose many turns in a row. Each new
/// holder therefore restarts the timeout.
struct Deadline {
    timeout: Duration,
    holder: Option<Holder>,
    /// The time from the start of the wait until `holder` was first seen.
    seen_after: Duration,
}

impl Deadline {
    /// The time that is left after `waited`.
    fn left(&mut self, holder: Option<Holder>, waited: Duration) -> Duration {
        if holder != self.holder {
            (self.holder, self.seen_after) = (holder, waited);
        }
        let end = self.seen_after.saturating_add(self.timeout);
        end.min(self.timeout.saturating_mul(TIMEOUTS_MAX)).saturating_sub(waited)
    }
}

impl DirLock {
    /// Locks the data directory `root`, which must exist. Retries until one holder has kept it for `timeout`,
    /// and for at most twelve times as long in all.
    ///
    /// # Errors
    /// [`LockError::Held`] names the holder; [`LockError::Io`] is anything else.
    pub fn acquire(root: &Path, timeout: Duration) -> Result<DirLock, LockError> {
        DirLock::acquire_as(root, timeout, false)
    }

    /// As [`acquire`](Self::acquire), for a member of a shared log. It does not wait.
    ///
    /// # Errors
    /// As `acquire`.
    pub fn acquire_as_member(root: &Path, _: &Membership) -> Result<DirLock, LockError> {
        DirLock::acquire_as(root, Duration::ZERO, true)
    }

    fn acquire_as(root: &Path, timeout: Duration, is_member: bool) -> Result<DirLock, LockError> {
        let fail = |source| LockError::Io { root: root.to_owned(), source };
        let dir = open_dir(root).map_err(fail)?;
        let file = open_or_create(dir.as_fd(), LOCK_FILE).map_err(fail)?;
        let lock = DirLock { file: Some(file), dir, is_member };
        lock.wait(root, FlockOperation::NonBlockingLockExclusive, timeout)?;
        if let Err(error) = write_holder(lock.as_fd(), &Holder::this_process()) {
            // A full disk must not prevent the owner from opening the directory.
            tracing::warn!(
                %error,
                "acquired the directory lock, but cannot record this process as its holder"
            );
        }
        Ok(lock)
    }

    /// Locks `root` for reading: keeps writers out, and admits other readers. Creates and writes nothing, so
    /// it works on a read-only copy, also on one without `LOCK`.
    ///
    /// # Errors
    /// As [`acquire`](Self::acquire).
    pub fn acquire_shared(root: &Path, timeout: Duration) -> Result<DirLock, LockError> {
        let fail = |source| LockError::Io { root: root.to_owned(), source };
        let dir = open_dir(root).map_err(fail)?;
        let file = match open_in(dir.as_fd(), LOCK_FILE, OFlags::RDONLY) {
            Ok(file) => Some(file),
            Err(Errno::NOENT | Errno::ACCESS) => None,
            Err(errno) => return Err(fail(errno.into())),
        };
        let lock = DirLock { file, dir, is_member: false };
        lock.wait(root, FlockOperation::NonBlockingLockShared, timeout)?;
        Ok(lock)
    }

    pub(crate) fn directory(&self) -> BorrowedFd<'_> {
        self.dir.as_fd()
    }

    fn wait(&self, root: &Path, how: FlockOperation, timeout: Duration) -> Result<(), LockError> {
        let start = Instant::now();
        let mut deadline = Deadline { timeout, holder: None, seen_after: Duration::ZERO };
        while !self.try_lock(how).map_err(|source| LockError::Io { root: root.to_owned(), source })? {
            let waited = start.elapsed();
            let left = deadline.left(self.file.as_deref().and_then(read_holder), waited);
            if left.is_zero() {
                // If a shared lock succeeds, readers hold the lock, and `LOCK` names an earlier writer.
                let is_writer = |file: &&OwnedFd| flock(file, FlockOperation::NonBlockingLockShared).is_err();
                let holder = self.file.as_deref().filter(is_writer).and_then(read_holder);
                return Err(LockError::Held { root: root.to_owned(), holder, waited });
            }
            std::thread::sleep((waited / 8).clamp(RETRY_DELAY_MIN, RETRY_DELAY_MAX).min(left));
        }
        Ok(())
    }

    fn try_lock(&self, how: FlockOperation) -> io::Result<bool> {
        if !self.is_member && has_members_in(self.directory()) {
            // An earlier attempt may have locked the file alone, which would keep the members out.
            self.file.iter().try_for_each(|file| flock(file, FlockOperation::Unlock))?;
            return Ok(false);
        }
        match self.file.as_ref().map_or(Ok(()), |file| flock(file, how)) {
            // Some file systems can't lock a directory. There, the lock on `LOCK` is enough.
            Ok(()) => Ok(flock(&self.dir, how) != Err(Errno::WOULDBLOCK)),
            Err(Errno::WOULDBLOCK) => Ok(false),
            Err(errno) => Err(errno.into()),
        }
    }
}

impl AsFd for DirLock {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.file.as_ref().unwrap_or(&self.dir).as_fd()
    }
}

pub(crate) fn flock(file: &OwnedFd, how: FlockOperation) -> Result<(), Errno> {
    retry_on_intr(|| rustix::fs::flock(file, how))
}

pub(crate) fn open_dir(root: &Path) -> io::Result<CloseOnFork<OwnedFd>> {
    let flags = OFlags::RDONLY | OFlags::DIRECTORY | OFlags::CLOEXEC;
    Ok(CloseOnFork::open(|| retry_on_intr(|| rustix::fs::open(root, flags, Mode::empty())))?)
}

pub(crate) fn open_in(dir: BorrowedFd<'_>, name: &str, flags: OFlags) -> Result<CloseOnFork<OwnedFd>, Errno> {
    let flags = flags | OFlags::CLOEXEC;
    CloseOnFork::open(|| retry_on_intr(|| rustix::fs::openat(dir, name, flags, FILE_MODE)))
}

pub(crate) fn open_or_create(dir: BorrowedFd<'_>, name: &str) -> io::Result<CloseOnFork<OwnedFd>> {
    let owner = Owner::of(dir);
    match open_in(dir, name, OFlags::RDWR | OFlags::CREATE | OFlags::EXCL) {
        Ok(file) => {
            if let Some(owner) = owner {
                owner.give(file.as_fd());
            }
            Ok(file)
        }
        Err(Errno::EXIST) => Ok(open_in(dir, name, OFlags::RDWR)?),
        Err(errno) => Err(errno.into()),
    }
}

fn read_holder(file: &OwnedFd) -> Option<Holder> {
    let mut bytes = [0u8; HOLDER_BYTES_MAX];
    let len = rustix::io::pread(file, &mut bytes, 0).ok()?;
    Holder::decode(&String::from_utf8_lossy(&bytes[..len]))
}

/// The text is only for error messages, so it needs no sync: the kernel holds the actual lock.
fn write_holder(file: BorrowedFd<'_>, holder: &Holder) -> io::Result<()> {
    let text = holder.encode();
    // Overwrite in place: emptying the file first would free its block, which may wait for the device.
    let written = retry_on_intr(|| rustix::io::pwrite(file, text.as_bytes(), 0));
    rustix::fs::ftruncate(file, written.unwrap_or(0) as u64)?;
    Ok(written.map(drop)?)
}

#[cfg(test)]
mod tests {
    use super::*;
    // A program that another test starts holds copies of our locks until its `exec`.
    use crate::isolation::ran_in_child;

    #[test]
    fn a_second_owner_is_told_who_the_first_one_is() {
        if ran_in_child() {
            return;
        }
        let dir = tempfile::tempdir().unwrap();
        let first = DirLock::acquire(dir.path(), Duration::ZERO).unwrap();
        let error = DirLock::acquire(dir.path(), Duration::from_millis(60)).unwrap_err();
        let message = error.to_string();
        assert!(message.contains(&format!("process {}", std::process::id())), "{message}");
        assert!(message.contains(&dir.path().display().to_string()), "{message}");
        let LockError::Held { waited, .. } = error else { panic!("{message}") };
        assert!(waited >= Duration::from_millis(60));
        drop(first);
        DirLock::acquire(dir.path(), Duration::ZERO).unwrap();
    }

    #[test]
    fn readers_share_the_lock_keep_writers_out_and_create_nothing() {
        if ran_in_child() {
            return;
        }
        let dir = tempfile::tempdir().unwrap();
        for has_lock_file in [false, true] {
            let readers = [(); 2].map(|()| DirLock::acquire_shared(dir.path(), Duration::ZERO).unwrap());
            assert_eq!(dir.path().join(LOCK_FILE).exists(), has_lock_file);
            let refused = DirLock::acquire(dir.path(), Duration::ZERO).unwrap_err();
            assert!(matches!(refused, LockError::Held { holder: None, .. }), "{refused}");
            drop(readers);
            let _writer = DirLock::acquire(dir.path(), Duration::from_secs(120)).unwrap();
            let refused = DirLock::acquire_shared(dir.path(), Duration::ZERO).unwrap_err();
            assert!(matches!(refused, LockError::Held { holder: Some(_), .. }), "{refused}");
        }
    }

    #[test]
    fn removing_the_lock_file_admits_no_second_writer() {
        let dir = tempfile::tempdir().unwrap();
        let _first = DirLock::acquire(dir.path(), Duration::ZERO).unwrap();
        std::fs::remove_file(dir.path().join(LOCK_FILE)).unwrap();
        let refused = DirLock::acquire(dir.path(), Duration::ZERO).unwrap_err();
        assert!(matches!(refused, LockError::Held { .. }), "{refused}");
    }

    #[test]
    fn a_waiting_owner_gets_the_lock_when_it_is_free() {
        let dir = tempfile::tempdir().unwrap();
        let first = DirLock::acquire(dir.path(), Duration::ZERO).unwrap();
        let root = dir.path().to_owned();
        let second = std::thread::spawn(move || DirLock::acquire(&root, Duration::from_secs(120)));
        std::thread::sleep(Duration::from_millis(20));
        drop(first);
        second.join().unwrap().unwrap();
    }

    #[test]
    fn a_wait_goes_on_while_holders_take_turns_but_not_for_ever() {
        // Returns the second at which a wait with a timeout of 5 s fails.
        let fails_at = |turn_at: fn(u32) -> u32| {
            let (timeout, seen_after) = (Duration::from_secs(5), Duration::ZERO);
            let mut deadline = Deadline { timeout, holder: None, seen_after };
            (0..100).find(|&second| {
                let since_ms = turn_at(second).into();
                let holder = Holder { pid: 7, pid_namespace: None, since_ms, program: String::new() };
                deadline.left(Some(holder), Duration::from_secs(second.into())).is_zero()
            })
        };
        assert_eq!(fails_at(|_| 0), Some(5));
        assert_eq!(fails_at(|second| second.min(20)), Some(25));
        assert_eq!(fails_at(|second| second / 4), Some(60));
    }

    #[test]
    fn a_holder_has_ended_only_if_its_process_could_be_seen() {
        let ours = pid_namespace();
        assert!(ours.is_some());
        for (pid, pid_namespace, ended) in [
            (i32::MAX, ours, true),
            (i32::MAX, ours.map(|inode| inode + 1), false),
            (i32::MAX, None, false),
            (getpid().as_raw_pid(), ours, false),
        ] {
            let holder = Holder { pid, pid_namespace, since_ms: 0, program: "log".to_owned() };
            assert_eq!(holder.to_string().contains("it has exited"), ended, "{holder:?}");
        }
    }

    #[test]
    fn a_missing_directory_is_an_error_of_the_host() {
        let dir = tempfile::tempdir().unwrap();
        let error = DirLock::acquire(&dir.path().join("none"), Duration::ZERO).unwrap_err();
        let LockError::Io { source, .. } = error else { panic!("{error}") };
        assert_eq!(source.kind(), io::ErrorKind::NotFound);
    }

    #[test]
    fn a_new_holder_leaves_nothing_of_a_longer_description() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join(LOCK_FILE);
        std::fs::write(&path, "pid=1\n".repeat(1000)).unwrap();
        let _lock = DirLock::acquire(dir.path(), Duration::ZERO).unwrap();
        let text = std::fs::read_to_string(&path).unwrap();
        assert_eq!(Holder::decode(&text).unwrap().encode(), text);
    }

    #[test]
    fn what_a_holder_writes_is_read_back_and_junk_is_not() {
        for pid_namespace in [Some(4_026_531_836), None] {
            let holder = Holder { pid: 7, pid_namespace, since_ms: -3, program: "log".to_owned() };
            assert_eq!(Holder::decode(&holder.encode()), Some(holder));
        }
        for junk in ["", "pid=x", "pid=3", "\0\0\0"] {
            assert_eq!(Holder::decode(junk), None, "{junk:?}");
        }
    }
}
