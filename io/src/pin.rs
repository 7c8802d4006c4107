//! Which core a thread runs on.

use std::io;
use std::sync::{Mutex, PoisonError};

use rustix::io::Errno;
use rustix::thread::{CpuSet, sched_getaffinity, sched_setaffinity};

/// The cores this thread may run on, ascending. A container's limit is already applied.
///
/// # Errors
/// The kernel would not say.
pub fn allowed_cores() -> io::Result<Vec<usize>> {
    let set = sched_getaffinity(None)?;
    Ok((0..CpuSet::MAX_CPU).filter(|core| set.is_set(*core)).collect())
}

/// The whole cores that the cgroup's CPU quota is worth, at least 1. None if it allows all of this thread's.
#[must_use]
pub fn quota_cores() -> Option<usize> {
    let (usable, allowed) = (std::thread::available_parallelism().ok()?.get(), allowed_cores().ok()?.len());
    (usable < allowed).then_some(usable)
}

/// Keeps the current thread on `core`.
///
/// # Errors
/// `InvalidInput` when the host has no such core or this process may not use it.
pub fn pin_to(core: usize) -> io::Result<()> {
    pin_to_any(&[core])
}

/// Keeps the current thread on some of `cores`: for helpers that must stay off the shards' cores.
///
/// # Errors
/// `InvalidInput` when none of them can be used, or one is past what the kernel can count.
pub fn pin_to_any(cores: &[usize]) -> io::Result<()> {
    let mut set = CpuSet::new();
    for core in cores {
        if *core >= CpuSet::MAX_CPU {
            return Err(io::Error::new(io::ErrorKind::InvalidInput, format!("core {core}: no such core")));
        }
        set.set(*core);
    }
    sched_setaffinity(None, &set).map_err(|errno| match errno {
        Errno::INVAL => {
            let what = format!("cores {cores:?}: not available to this process");
            io::Error::new(io::ErrorKind::InvalidInput, what)
        }
        errno => errno.into(),
    })
}

/// The cores of this process's claims, once for each thread.
static CLAIMED: Mutex<Vec<usize>> = Mutex::new(Vec::new());

/// Cores for pinned threads. Later claims of this process avoid them until it is dropped.
#[derive(Debug)]
pub struct Claim(Vec<usize>);

impl Claim {
    /// Takes `count` of `cores`: each time the first with the fewest threads.
    #[must_use]
    pub fn least_used(cores: &[usize], count: usize) -> Claim {
        let mut claimed = CLAIMED.lock().unwrap_or_else(PoisonError::into_inner);
        let take = |_| {
            let core = *cores.iter().min_by_key(|core| claimed.iter().filter(|it| it == core).count())?;
            claimed.push(core);
            Some(core)
        };
        Claim((0..count).filter_map(take).collect())
    }

    /// Takes `count` of `cores` in turn, whoever else has them.
    #[must_use]
    pub fn in_order(cores: &[usize], count: usize) -> Claim {
        let taken = Vec::from_iter(cores.iter().copied().cycle().take(count));
        CLAIMED.lock().unwrap_or_else(PoisonError::into_inner).extend(&taken);
        Claim(taken)
    }

    /// A core for each thread; none if there were none to take.
    #[must_use]
    pub fn cores(&self) -> &[usize] {
        &self.0
    }
}

impl Drop for Claim {
    fn drop(&mut self) {
        let mut claimed = CLAIMED.lock().unwrap_or_else(PoisonError::into_inner);
        for core in &self.0 {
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
        let (cores, first) = ([4, 5, 6], Claim::in_order(&[5], 2));
        assert_eq!((first.cores(), Claim::least_used(&cores, 3).cores()), (&[5, 5][..], &[4, 6, 4][..]));
        drop(first);
        assert_eq!(Claim::least_used(&cores, 2).cores(), [4, 5]);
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
}
