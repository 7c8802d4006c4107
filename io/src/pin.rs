//! CPU affinity: pins threads to cores, and spreads pinned threads over the cores.

use std::collections::BTreeSet;
use std::hash::{BuildHasher, RandomState};
use std::os::fd::{AsRawFd, FromRawFd, OwnedFd};
use std::path::Path;
use std::{fs, io};

use rustix::io::Errno;
use rustix::thread::{CpuSet, Pid, sched_getaffinity, sched_setaffinity};

use crate::fork::{CloseOnFork, Origin, ProcessMutex};

/// The cores this thread may run on, ascending. A container's limit is already applied.
///
/// # Errors
/// `sched_getaffinity` fails.
pub fn allowed_cores() -> io::Result<Vec<usize>> {
    cores_of(None)
}

fn cores_of(thread: Option<Pid>) -> io::Result<Vec<usize>> {
    let set = sched_getaffinity(thread)?;
    Ok((0..CpuSet::MAX_CPU).filter(|core| set.is_set(*core)).collect())
}

/// The cgroup's CPU quota in whole cores, at least 1. `None` if it covers all cores that this thread may use.
#[must_use]
pub fn quota_cores() -> Option<usize> {
    let (usable, allowed) = (std::thread::available_parallelism().ok()?.get(), allowed_cores().ok()?.len());
    (usable < allowed).then_some(usable)
}

/// Pins the current thread to `core`.
///
/// # Errors
/// `InvalidInput` when the host has no such core or this process may not use it.
pub fn pin_to(core: usize) -> io::Result<()> {
    pin_to_any(&[core])
}

/// Restricts the current thread to `cores`, for helper threads that must stay off the shards' cores.
///
/// # Errors
/// `InvalidInput` if none of the cores can be used, or a core number is too large for a CPU set.
pub fn pin_to_any(cores: &[usize]) -> io::Result<()> {
    set_cores(None, cores)
}

fn set_cores(thread: Option<Pid>, cores: &[usize]) -> io::Result<()> {
    let mut set = CpuSet::new();
    for core in cores {
        if *core >= CpuSet::MAX_CPU {
            return Err(io::Error::new(io::ErrorKind::InvalidInput, format!("core {core}: no such core")));
        }
        set.set(*core);
    }
    sched_setaffinity(thread, &set).map_err(|errno| match errno {
        Errno::INVAL => {
            let what = format!("cores {cores:?}: not available to this process");
            io::Error::new(io::ErrorKind::InvalidInput, what)
        }
        errno => errno.into(),
    })
}

/// Reads a list such as `0-3,8`, and leaves out what is no number.
#[must_use]
pub fn core_list(text: &str) -> Vec<usize> {
    /// No kernel has more cores.
    const CORES_MAX: usize = 1 << 13;
    let range = |part: &str| {
        let (first, last) = part.split_once('-').unwrap_or((part, part));
        Some(first.trim().parse().ok()?..=last.trim().parse::<usize>().ok()?.min(CORES_MAX))
    };
    text.split(',').filter_map(range).flatten().collect()
}

fn cores_in(path: &str) -> Vec<usize> {
    core_list(&fs::read_to_string(path).unwrap_or_default())
}

/// Whether the kernel balances no load on one of these cores, so that threads stay where they have started.
#[must_use]
pub fn is_any_isolated(cores: &[usize]) -> bool {
    let at_boot = cores_in("/sys/devices/system/cpu/isolated");
    at_boot.into_iter().chain(crate::cgroup::isolated_cores()).any(|core| cores.contains(&core))
}

/// Whether this process is in the host's network namespace, the only one with `netdev_max_backlog`. In any
/// other, such as a container's, it does not see the [claims](Claim) of the processes that share its cores.
fn sees_claims() -> bool {
    is_of_host(Path::new("/proc/sys/net/core"))
}

/// The whole directory is missing under systemd's `ProcSubset=pid`, which is no sign of a container.
fn is_of_host(net_core: &Path) -> bool {
    !net_core.exists() || net_core.join("netdev_max_backlog").exists()
}

/// Whether to pin shards by default. Shards of several containers might take the same core and could not
/// leave it, so the kernel places those better, unless their cores are isolated.
#[must_use]
pub fn helps() -> bool {
    sees_claims() || is_any_isolated(&allowed_cores().unwrap_or_default())
}

/// The allowed cores, in the order in which shards should take them. Those that their disk
/// [interrupts](crate::interrupts) come first.
#[must_use]
pub fn preferred_cores(interrupted: &BTreeSet<usize>) -> Vec<usize> {
    let mut cores = allowed_cores().unwrap_or_default();
    if sees_claims() {
        cores.sort_by_key(|core| !interrupted.contains(core));
    } else {
        // Otherwise every container would take the same core.
        let first = RandomState::new().hash_one(()) as usize % cores.len().max(1);
        cores.rotate_left(first);
    }
    let siblings =
        |core| cores_in(&format!("/sys/devices/system/cpu/cpu{core}/topology/thread_siblings_list"));
    siblings_last(&cores, siblings)
}

/// Orders `cores` so that every physical core comes once before any comes again. `siblings` gives the
/// hardware threads that share a core.
pub fn siblings_last(cores: &[usize], siblings: impl Fn(usize) -> Vec<usize>) -> Vec<usize> {
    let mut ranked = Vec::from_iter(cores.iter().enumerate().map(|(at, core)| {
        (siblings(*core).iter().filter(|sibling| cores[..at].contains(sibling)).count(), *core)
    }));
    ranked.sort_by_key(|(earlier_siblings, _)| *earlier_siblings);
    ranked.into_iter().map(|(_, core)| core).collect()
}

/// Deals the threads of this process that are not pinned to the cores outside `taken`, beginning with those
/// named `first`. They may then use all of those cores, and so may the threads that they start.
///
/// It is for a program's `main`, on [isolated](is_any_isolated) cores.
///
/// # Errors
/// The threads cannot be listed.
pub fn spread_threads(taken: &[usize], first: &str) -> io::Result<()> {
    let mut others = preferred_cores(&BTreeSet::new());
    others.retain(|core| !taken.contains(core));
    let mut threads = Vec::new();
    for task in fs::read_dir("/proc/self/task")?.flatten() {
        let name = fs::read_to_string(task.path().join("comm")).unwrap_or_default();
        let id = task.file_name().to_str().and_then(|id| id.parse::<i32>().ok());
        threads.extend(id.map(|id| (name.trim_end() != first, id)));
    }
    threads.sort_unstable();
    let threads = threads.into_iter().filter_map(|(_, id)| Pid::from_raw(id));
    let movable = threads.filter(|id| cores_of(Some(*id)).is_ok_and(|cores| cores.len() > 1));
    for (id, core) in movable.zip(others.chunks(1).cycle()) {
        // The thread may have ended, and some kernels do not let their own workers be moved.
        let _ = set_cores(Some(id), core).and_then(|()| set_cores(Some(id), &others));
    }
    Ok(())
}

/// The cores that this process has claimed, with one entry per thread.
static CLAIMED: ProcessMutex<Vec<usize>> = ProcessMutex::new();
/// The slots per core. Other processes can see at most this many threads on one core.
const SLOTS_MAX: usize = 64;

/// Takes the lowest free slot of any of `cores`, and returns that core.
///
/// A slot is a name in the abstract socket namespace, which needs no file or permission, and which the kernel
/// frees when its process dies. The socket does not listen, so nothing can connect to it.
fn take_slot(cores: &[usize]) -> Option<(usize, CloseOnFork<OwnedFd>)> {
    // SAFETY: the call takes no pointer, and the descriptor is new.
    let open = || unsafe {
        let fd = libc::socket(libc::AF_UNIX, libc::SOCK_STREAM | libc::SOCK_CLOEXEC, 0);
        if fd < 0 { Err(io::Error::last_os_error()) } else { Ok(OwnedFd::from_raw_fd(fd)) }
    };
    let socket = CloseOnFork::open(open).ok()?;
    for (slot, core) in (0..SLOTS_MAX).flat_map(|slot| cores.iter().map(move |core| (slot, *core))) {
        match bind(&socket, &format!("\0thalweg/core/{core}/{slot}")) {
            Err(error) if error.kind() == io::ErrorKind::AddrInUse => {}
            bound => return bound.ok().map(|()| (core, socket)),
        }
    }
    None
}

fn bind(socket: &OwnedFd, name: &str) -> io::Result<()> {
    let mut address = libc::sockaddr_un { sun_family: libc::AF_UNIX as _, sun_path: [0; 108] };
    for (to, from) in address.sun_path[..name.len()].iter_mut().zip(name.bytes()) {
        *to = libc::c_char::from_ne_bytes([from]);
    }
    let len = (size_of::<libc::sa_family_t>() + name.len()) as libc::socklen_t;
    // SAFETY: the address has at least `len` bytes.
    let code = unsafe { libc::bind(socket.as_raw_fd(), (&raw const address).cast(), len) };
    if code == 0 { Ok(()) } else { Err(io::Error::last_os_error()) }
}

/// A reservation of cores for pinned threads. Until it is dropped, later claims avoid these cores, both in
/// this process and in other processes of its network namespace.
#[derive(Debug)]
pub struct Claim {
    cores: Vec<usize>,
    slots: Vec<CloseOnFork<OwnedFd>>,
    origin: Origin,
}

impl Claim {
    /// Takes `count` of `cores`. Each pick is a core with the fewest threads of this process, and among those
    /// the first with the fewest threads of other processes.
    #[must_use]
    pub fn least_used(cores: &[usize], count: usize) -> Claim {
        Claim::new(std::iter::repeat_n(cores, count))
    }

    /// Takes `count` of `cores` in turn, even if other claims have them.
    #[must_use]
    pub fn in_order(cores: &[usize], count: usize) -> Claim {
        Claim::new(cores.chunks(1).cycle().take(count))
    }

    /// Takes the least used core of each choice.
    fn new<'a>(choices: impl Iterator<Item = &'a [usize]>) -> Claim {
        let mut claim = Claim { cores: Vec::new(), slots: Vec::new(), origin: Origin::current() };
        for cores in choices {
            let mut claimed = CLAIMED.lock();
            let threads = |core: &usize| claimed.iter().filter(|it| *it == core).count();
            let Some(fewest) = cores.iter().map(threads).min() else { break };
            let candidates = Vec::from_iter(cores.iter().copied().filter(|core| threads(core) == fewest));
            let (core, slot) = take_slot(&candidates).unzip();
            let core = core.unwrap_or(candidates[0]);
            claimed.push(core);
            claim.cores.push(core);
            claim.slots.extend(slot);
        }
        claim
    }

    /// One core for each thread. Empty if there were no cores to choose from.
    #[must_use]
    pub fn cores(&self) -> &[usize] {
        &self.cores
    }
}

impl Drop for Claim {
    fn drop(&mut self) {
        if self.origin.is_inherited() {
            return;
        }
        let mut claimed = CLAIMED.lock();
        for core in &self.cores {
            if let Some(at) = claimed.iter().position(|it| it == core) {
                claimed.swap_remove(at);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn claims_spread_over_the_cores_and_free_them_again() {
        // A program that another test starts holds copies of the slots until its `exec`.
        if crate::isolation::ran_in_child() {
            return;
        }
        // Use made-up core numbers, which no engine and no other test claims.
        let cores @ [a, b, c] = [0, 1, 2].map(|core| ((std::process::id() as usize) << 16) + core);
        let first = Claim::in_order(&[b], 2);
        assert_eq!((first.cores(), Claim::least_used(&cores, 3).cores()), (&[b, b][..], &[a, c, a][..]));
        drop(first);
        assert_eq!(Claim::least_used(&cores, 2).cores(), [a, b]);
    }

    #[test]
    fn hardware_threads_of_a_taken_core_come_last() {
        let adjacent = |core| vec![core & !1, core | 1];
        assert_eq!(siblings_last(&[0, 1, 2, 3, 4, 5], adjacent), [0, 2, 4, 1, 3, 5]);
        assert_eq!(siblings_last(&[3, 4, 5, 1, 2], adjacent), [3, 4, 1, 5, 2]);
        assert_eq!(siblings_last(&[0, 1, 2], |_| Vec::new()), [0, 1, 2]);
    }

    #[test]
    fn spread_threads_leave_the_taken_cores_to_the_pinned_ones() {
        if crate::isolation::ran_in_child() {
            return;
        }
        let cores = allowed_cores().unwrap();
        let (taken, others) = cores.split_at(1);
        let pinned = std::sync::Barrier::new(2);
        std::thread::scope(|scope| {
            let shard = scope.spawn(|| {
                pin_to_any(taken).unwrap();
                pinned.wait();
                pinned.wait();
                allowed_cores().unwrap()
            });
            pinned.wait();
            let spread = spread_threads(taken, "");
            pinned.wait();
            assert_eq!((shard.join().unwrap(), spread.is_ok()), (taken.to_vec(), true));
        });
        assert_eq!(allowed_cores().unwrap(), if others.is_empty() { taken } else { others });
    }

    #[test]
    fn a_thread_is_pinned_to_a_core_it_may_use_and_no_other() {
        std::thread::spawn(|| {
            let cores = allowed_cores().unwrap();
            let last = *cores.last().unwrap();
            pin_to(last).unwrap();
            assert_eq!(allowed_cores().unwrap(), [last]);
            pin_to_any(&cores).unwrap();
            assert_eq!(allowed_cores().unwrap(), cores);
            for none in [CpuSet::MAX_CPU - 1, CpuSet::MAX_CPU, usize::MAX] {
                assert_eq!(pin_to(none).unwrap_err().kind(), io::ErrorKind::InvalidInput);
            }
        })
        .join()
        .unwrap();
    }

    #[test]
    fn hidden_kernel_settings_are_no_sign_of_a_container() {
        assert!(is_of_host(Path::new("/nonexistent")));
        assert!(!is_of_host(Path::new("/")), "only the host's own setting is missing");
    }
}
