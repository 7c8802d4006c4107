//! The submission and completion queues, and the `io_uring_enter` call that drives them.

use std::io;
use std::os::fd::{AsRawFd, BorrowedFd};

use io_uring::types::{SubmitArgs, Timespec};
use io_uring::{EnterFlags, IoUring, Submitter, opcode, squeue, types};
use rustix::event::PollFlags;
use rustix::io::Errno;

use super::setup::Built;
use crate::fork::CloseOnFork;

/// The user data of the request that polls the wake-up descriptor. No operation has this key.
const WAKE: u64 = u64::MAX;

/// Completion queue entries that are reserved for requests other than operations.
const SPARE_COMPLETIONS: usize = 8;

/// The outcome of an `io_uring_enter`.
#[derive(Debug)]
pub(super) enum Entered {
    /// The kernel took requests, or waited as asked.
    Fine,
    /// The kernel is short of memory, or completions must be reaped first. Retry later.
    Busy,
    /// The kernel no longer serves this ring.
    Broken(io::Error),
}

/// A ring that counts its requests in flight.
pub(super) struct Ring {
    ring: CloseOnFork<IoUring>,
    enter_flags: EnterFlags,
    /// The requests that were pushed and have not completed, excluding the wake-up request.
    in_flight: usize,
    in_flight_max: usize,
    wake_armed: bool,
}

impl Ring {
    pub(super) fn new(built: Built) -> Ring {
        let completions = built.ring.params().cq_entries() as usize;
        Ring {
            in_flight_max: completions.saturating_sub(SPARE_COMPLETIONS).max(1),
            ring: built.ring,
            enter_flags: built.enter_flags,
            in_flight: 0,
            wake_armed: false,
        }
    }

    pub(super) fn submitter(&self) -> Submitter<'_> {
        self.ring.submitter()
    }

    /// A duplicate of the ring's descriptor, which keeps the ring alive.
    #[cfg(test)]
    pub(super) fn keep(&self) -> std::os::fd::OwnedFd {
        // SAFETY: the ring's descriptor is open as long as the ring, which is borrowed.
        let fd = unsafe { BorrowedFd::borrow_raw(self.ring.as_raw_fd()) };
        fd.try_clone_to_owned().unwrap()
    }

    /// The requests that were pushed and have not completed, excluding the wake-up request.
    pub(super) fn in_flight(&self) -> usize {
        self.in_flight
    }

    /// Whether both the submission queue and the completion queue have space for another request.
    pub(super) fn has_room(&mut self) -> bool {
        self.in_flight < self.in_flight_max && !self.ring.submission().is_full()
    }

    /// Whether [`has_room`](Self::has_room) stays false until a request completes, even after an enter.
    pub(super) fn is_saturated(&self) -> bool {
        self.in_flight >= self.in_flight_max
    }

    /// Requests that the kernel has not taken yet.
    pub(super) fn unsent(&mut self) -> usize {
        self.ring.submission().len()
    }

    /// Puts the request of operation `key` in the submission queue.
    ///
    /// # Safety
    /// The memory that `entry` refers to must stay valid and untouched until `take` has returned the
    /// completion of `key`.
    pub(super) unsafe fn push(&mut self, entry: &squeue::Entry, key: usize) -> bool {
        let entry = entry.clone().user_data(key as u64);
        // SAFETY: as promised by the caller.
        let pushed = unsafe { self.ring.submission().push(&entry) }.is_ok();
        self.in_flight += usize::from(pushed);
        pushed
    }

    /// Makes a wait end when `fd` becomes readable. Returns false if the submission queue is full.
    pub(super) fn watch(&mut self, fd: BorrowedFd<'_>) -> bool {
        if !self.wake_armed {
            let events = u32::from(PollFlags::IN.bits());
            let entry = opcode::PollAdd::new(types::Fd(fd.as_raw_fd()), events).build().user_data(WAKE);
            // SAFETY: a poll refers to no memory of ours.
            self.wake_armed = unsafe { self.ring.submission().push(&entry) }.is_ok();
        }
        self.wake_armed
    }

    /// Whether the kernel holds completions that it delivers only during an `io_uring_enter`.
    pub(super) fn has_deferred(&mut self) -> bool {
        let queue = self.ring.submission();
        queue.taskrun() || queue.cq_overflow()
    }

    /// Hands requests to the kernel and runs deferred completions; waits for `want` completions,
    /// at most `nanos` if given.
    pub(super) fn enter(&mut self, want: u32, nanos: Option<u64>) -> Entered {
        let Ok(unsent) = u32::try_from(self.unsent()) else { return Entered::Busy };
        let submitter = self.ring.submitter();
        let result = match nanos {
            Some(nanos) => {
                let span = std::time::Duration::from_nanos(nanos);
                let span = Timespec::new().sec(span.as_secs()).nsec(span.subsec_nanos());
                let args = SubmitArgs::new().timespec(&span);
                let flags = self.enter_flags | EnterFlags::EXT_ARG;
                // SAFETY: `args` and `span` are alive during the call and of the type that EXT_ARG
                // means; `unsent` counts valid entries.
                unsafe { submitter.enter(unsent, want, flags.bits(), Some(&args)) }
            }
            // SAFETY: no extra argument is passed, and `unsent` counts valid entries.
            None => unsafe {
                submitter.enter::<SubmitArgs<'_, '_>>(unsent, want, self.enter_flags.bits(), None)
            },
        };
        let Err(error) = result else { return Entered::Fine };
        match error.raw_os_error().map(Errno::from_raw_os_error) {
            Some(Errno::INTR | Errno::TIME) => Entered::Fine,
            Some(Errno::AGAIN | Errno::BUSY | Errno::NOMEM) => Entered::Busy,
            _ => Entered::Broken(error),
        }
    }

    /// Moves the available completions to `out`, as key and result. Returns whether the watched descriptor
    /// was readable.
    pub(super) fn take(&mut self, out: &mut Vec<(usize, i32)>) -> bool {
        let mut woken = false;
        for entry in self.ring.completion() {
            if entry.user_data() == WAKE {
                self.wake_armed = false;
                woken = true;
            } else {
                self.in_flight -= 1;
                out.push((entry.user_data() as usize, entry.result()));
            }
        }
        woken
    }
}
