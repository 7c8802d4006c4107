//! Where a check looks: the files of this machine, or of a copy, and what only the kernel can answer.

use std::collections::BTreeSet;
use std::fmt;
use std::fs;
use std::io;
use std::path::{Path, PathBuf};
use std::str::FromStr;
use std::time::{Duration, Instant};

use thalweg_io::boot::{self, Ring};
use thalweg_io::extents::Written;
use thalweg_io::{pin, time_sync};

use crate::disk;
use crate::placement::Intent;

/// A log may have very many files; this long they are looked at.
const LOOKING_MAX: Duration = Duration::from_secs(1);

/// How long the disks are watched.
const WATCHING: Duration = Duration::from_millis(300);

/// What a log is to have of its host.
#[derive(Clone, Debug)]
pub struct Log {
    /// Where it lies, or will.
    pub data_dir: PathBuf,
    /// Shards, each with a core of its own.
    pub shards: usize,
    /// Tail cache of each shard, which is locked in memory.
    pub cache_bytes: u64,
    /// Length of each file of its write-ahead log.
    pub wal_file_bytes: u64,
}

/// Room on a file system.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Space {
    /// Bytes that an ordinary process may still use.
    pub free: u64,
    /// Bytes in all.
    pub total: u64,
}

/// What goes on between a machine and a disk, bytes a second.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Traffic {
    /// From the disk.
    pub read: u64,
    /// To it.
    pub written: u64,
}

/// Facts that no file shows. `None` means that the query was not made, or failed.
#[derive(Clone, Debug, Default)]
pub struct Answers {
    /// A ring that was made and used, or what stood in its way.
    pub(crate) ring: Option<Result<Ring, String>>,
    /// Room where the data directory is.
    pub(crate) space: Option<Space>,
    /// The files of its write-ahead log taken together, if there are any.
    pub written: Option<Written>,
    /// Whether a time service synchronises the clock.
    pub(crate) synchronised: Option<bool>,
    /// The recent traffic of all processes on the log's disks.
    pub(crate) traffic: Option<Traffic>,
}

impl Answers {
    /// Asks this machine's kernel.
    #[must_use]
    pub(crate) fn of_this_host(log: &Log) -> Answers {
        Answers {
            ring: Some(boot::try_ring()),
            space: space(&log.data_dir),
            written: written(log),
            synchronised: time_sync::is_synchronised().ok(),
            traffic: None,
        }
    }
}

fn space(dir: &Path) -> Option<Space> {
    let there = dir.ancestors().find_map(|dir| rustix::fs::statvfs(dir).ok())?;
    let bytes = |blocks: u64| blocks.saturating_mul(there.f_frsize);
    Some(Space { free: bytes(there.f_bavail), total: bytes(there.f_blocks) })
}

/// Adds up the files of the write-ahead log in all shards. Those that vanish or won't be read are left out.
fn written(log: &Log) -> Option<Written> {
    let (start, mut sum) = (Instant::now(), None);
    for shard in 0..log.shards {
        let dir = log.data_dir.join(format!("shard-{shard}"));
        for file in fs::read_dir(dir).into_iter().flatten().flatten() {
            // Segments have other lengths, but for those that such a file became as it was.
            let is_wal = file.metadata().is_ok_and(|data| data.len() == log.wal_file_bytes);
            if is_wal && let Ok(one) = Written::of(&file.path()) {
                let all: &mut Written = sum.get_or_insert_default();
                all.len += one.len;
                all.written += one.written;
            }
            if start.elapsed() > LOOKING_MAX {
                return sum;
            }
        }
    }
    sum
}

/// Something that can't be seen, and why.
#[derive(Debug)]
pub(crate) struct Unseen {
    pub(crate) what: String,
    pub(crate) how: String,
}

impl Unseen {
    pub(crate) fn new(what: impl Into<String>, how: impl Into<String>) -> Unseen {
        Unseen { what: what.into(), how: how.into() }
    }
}

impl fmt::Display for Unseen {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: {}", self.what, self.how)
    }
}

/// A machine to check.
#[derive(Clone, Debug)]
pub struct Host {
    root: PathBuf,
    process: String,
    pub(crate) intent: Intent,
    /// The sum of the process's memory bounds, if the caller knows it.
    pub(crate) bounds_bytes: Option<u64>,
    /// The memory limit that the settings state.
    pub(crate) stated_limit_bytes: Option<u64>,
    /// What the log needs.
    pub log: Log,
    /// What the kernel said.
    pub answers: Answers,
}

impl Host {
    /// This machine, as the current process sees it.
    #[must_use]
    pub fn this(mut log: Log) -> Host {
        log.data_dir = real_path(&log.data_dir);
        let answers = Answers::of_this_host(&log);
        let mut host = Host::copied("/", log, answers);
        host.answers.traffic = disk::traffic(&host, WATCHING);
        host
    }

    /// A machine whose `/proc`, `/sys` and `/etc` were copied below `root`: what only its kernel could
    /// answer stays unknown, unless `answers` has it.
    #[must_use]
    pub fn copied(root: impl Into<PathBuf>, log: Log, answers: Answers) -> Host {
        let (process, intent) = ("self".to_owned(), Intent::default());
        Host {
            root: root.into(),
            process,
            intent,
            bounds_bytes: None,
            stated_limit_bytes: None,
            log,
            answers,
        }
    }

    /// Checks the limits of another process, such as a running broker.
    #[must_use]
    pub fn for_process(mut self, id: u32) -> Host {
        self.process = id.to_string();
        self
    }

    /// Adds the memory limit that the settings state.
    #[must_use]
    pub fn with_stated_memory_limit(mut self, bytes: Option<u64>) -> Host {
        self.stated_limit_bytes = bytes;
        self
    }

    /// The memory limit of the process's cgroup, or the stated one if that is lower, bytes.
    #[must_use]
    pub fn memory_limit(&self) -> Option<u64> {
        crate::quota::memory_limit(self).ok()?
    }

    /// Judges that limit by this sum of the process's memory bounds.
    #[must_use]
    pub fn with_memory_bounds(mut self, bytes: u64) -> Host {
        self.bounds_bytes = Some(bytes);
        self
    }

    /// Whether what is changed here changes a running kernel.
    #[must_use]
    pub fn is_live(&self) -> bool {
        self.root == Path::new("/")
    }

    /// Why something that only the kernel can answer has no answer.
    pub(crate) fn unanswered(&self, what: &str) -> Unseen {
        let how = match self.is_live() {
            true => "the kernel query failed; a seccomp filter may have blocked it",
            false => "this check needs the running kernel: run doctor on that host",
        };
        Unseen::new(what, how)
    }

    /// Where a path of the host lies for this process.
    #[must_use]
    pub fn place(&self, path: impl AsRef<Path>) -> PathBuf {
        let path = path.as_ref();
        self.root.join(path.strip_prefix("/").unwrap_or(path))
    }

    /// A file's text without the blanks at its ends.
    pub(crate) fn read(&self, path: impl AsRef<Path>) -> Result<String, Unseen> {
        let path = path.as_ref();
        let name = path.display().to_string();
        match fs::read(self.place(path)) {
            Ok(bytes) => Ok(String::from_utf8_lossy(&bytes).trim().to_owned()),
            Err(error) => Err(match error.kind() {
                io::ErrorKind::NotFound => Unseen::new(
                    name,
                    "this kernel does not provide the file, or its file system is not mounted",
                ),
                io::ErrorKind::PermissionDenied => {
                    Unseen::new(name, "only root may read it: run doctor with sudo")
                }
                _ => Unseen::new(name, error.to_string()),
            }),
        }
    }

    /// A file that holds one value.
    pub(crate) fn value<T: FromStr>(&self, path: impl AsRef<Path>) -> Result<T, Unseen> {
        let text = self.read(&path)?;
        let what = path.as_ref().display().to_string();
        text.parse().map_err(|_| Unseen::new(what, format!("unexpected content {text:?}")))
    }

    /// The process that is looked at, if it is another one than this.
    pub(crate) fn other_process(&self) -> Option<&str> {
        (self.process != "self").then_some(&self.process)
    }

    /// A file of the process that is looked at.
    pub(crate) fn process_file(&self, name: &str) -> Result<String, Unseen> {
        self.read(format!("/proc/{}/{name}", self.process))
    }

    /// A field of that process's `status`, such as `Seccomp`.
    pub(crate) fn status(&self, field: &str) -> Result<String, Unseen> {
        let status = self.process_file("status")?;
        let found = status.lines().find_map(|line| line.strip_prefix(field)?.strip_prefix(':'));
        let missing = || Unseen::new(field, "this field is missing from the process's status file");
        Ok(found.ok_or_else(missing)?.trim().to_owned())
    }

    /// Whether that process has a capability, by its number. Root of a user namespace only seems to.
    pub(crate) fn is_capable(&self, number: u32) -> bool {
        let set = self.status("CapEff").ok().and_then(|set| u64::from_str_radix(&set, 16).ok());
        let everybody = |map: String| map.split_whitespace().eq(["0", "0", "4294967295"]);
        set.is_some_and(|set| set & 1 << number != 0) && self.process_file("uid_map").is_ok_and(everybody)
    }

    /// Whether root may raise the hard limits of this process: in most containers nobody may.
    pub(crate) fn may_raise_limits(&self) -> bool {
        const CAP_SYS_RESOURCE: u32 = 24;
        let set = self.status("CapBnd").ok().and_then(|set| u64::from_str_radix(&set, 16).ok());
        set.is_none_or(|set| set & 1 << CAP_SYS_RESOURCE != 0)
    }

    /// Names in a directory, in order; none if there is no such directory.
    pub(crate) fn names(&self, dir: impl AsRef<Path>) -> Vec<String> {
        let entries = fs::read_dir(self.place(dir)).into_iter().flatten().flatten();
        let mut names: Vec<_> = entries.filter_map(|entry| entry.file_name().into_string().ok()).collect();
        names.sort_unstable();
        names
    }

    pub(crate) fn exists(&self, path: impl AsRef<Path>) -> bool {
        self.place(path).exists()
    }

    /// Follows all links, and says where that is on the host.
    pub(crate) fn resolve(&self, path: impl AsRef<Path>) -> Option<PathBuf> {
        let root = fs::canonicalize(&self.root).ok()?;
        let real = fs::canonicalize(self.place(path)).ok()?;
        Some(Path::new("/").join(real.strip_prefix(root).ok()?))
    }

    /// Cores the process may use, ascending.
    pub(crate) fn allowed_cores(&self) -> Result<Vec<usize>, Unseen> {
        Ok(core_list(&self.status("Cpus_allowed_list")?).into_iter().collect())
    }
}

/// The directory itself, or the part of its path that exists, with the rest behind it.
fn real_path(dir: &Path) -> PathBuf {
    let dir = std::path::absolute(dir).unwrap_or_else(|_| dir.to_owned());
    for there in dir.ancestors() {
        if let (Ok(real), Ok(rest)) = (fs::canonicalize(there), dir.strip_prefix(there)) {
            return if rest.as_os_str().is_empty() { real } else { real.join(rest) };
        }
    }
    dir
}

/// Reads `0-3,8`.
pub(crate) fn core_list(text: &str) -> BTreeSet<usize> {
    pin::core_list(text).into_iter().collect()
}

/// Writes cores as people read them: `0 to 3, 8`.
pub(crate) fn cores(cores: impl IntoIterator<Item = usize>) -> String {
    let mut ranges: Vec<(usize, usize)> = Vec::new();
    for core in cores {
        match ranges.last_mut() {
            Some((_, last)) if *last + 1 == core => *last = core,
            _ => ranges.push((core, core)),
        }
    }
    let words = ranges.iter().map(|(first, last)| match last - first {
        0 => first.to_string(),
        1 => format!("{first}, {last}"),
        _ => format!("{first} to {last}"),
    });
    words.collect::<Vec<_>>().join(", ")
}

/// What is chosen in a list like `always [madvise] never`; the whole text where nothing is marked.
pub(crate) fn chosen(text: &str) -> &str {
    let marked = text.split_once('[').and_then(|(_, rest)| rest.split_once(']'));
    marked.map_or(text.trim(), |(chosen, _)| chosen)
}

/// Whether two texts are one value: of several numbers the kernel shows tabs between.
pub(crate) fn same(one: &str, other: &str) -> bool {
    one.split_whitespace().eq(other.split_whitespace())
}

/// `1 shard`, `2 shards`.
pub(crate) fn shards(count: usize) -> String {
    if count == 1 { "1 shard".to_owned() } else { format!("{count} shards") }
}

/// Bytes as people write them.
pub(crate) fn bytes(count: u64) -> String {
    for (unit, shift) in [("TiB", 40), ("GiB", 30), ("MiB", 20), ("KiB", 10)] {
        if count >= 1 << shift {
            let tenths = (u128::from(count) * 10) >> shift;
            return if tenths % 10 == 0 {
                format!("{} {unit}", tenths / 10)
            } else {
                format!("{}.{} {unit}", tenths / 10, tenths % 10)
            };
        }
    }
    format!("{count} B")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lists_of_cores_are_read_and_written() {
        let check = |text: &str, want: &[usize]| assert!(core_list(text).iter().eq(want), "{text}");
        check("0-2,8\n", &[0, 1, 2, 8]);
        check("", &[]);
        check("(null)", &[]);
        check("3-1,x", &[]);
        assert_eq!(core_list("0-99999999999").len(), 8193);
        assert_eq!(cores([0, 1, 2, 8, 10, 11]), "0 to 2, 8, 10, 11");
    }

    #[test]
    fn sizes_and_choices_are_read_as_the_kernel_writes_them() {
        assert_eq!([0, 4096, 8 << 20, 1536 << 20].map(bytes), ["0 B", "4 KiB", "8 MiB", "1.5 GiB"]);
        assert_eq!(
            (chosen("always [madvise] never"), chosen("none\n"), chosen("a [b")),
            ("madvise", "none", "a [b")
        );
    }

    #[test]
    fn a_directory_that_is_not_there_yet_has_the_path_it_will_have() {
        let dir = tempfile::tempdir().unwrap();
        std::os::unix::fs::symlink(dir.path(), dir.path().join("link")).unwrap();
        let real = fs::canonicalize(dir.path()).unwrap();
        assert_eq!(real_path(&dir.path().join("link/a/b")), real.join("a/b"));
        assert_eq!(real_path(&dir.path().join("link")), real);
    }
}
