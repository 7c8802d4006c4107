//! A descriptor that becomes readable after a delay, for readers that no writer wakes.

use std::io;
use std::os::fd::{AsRawFd, OwnedFd, RawFd};
use std::time::Duration;

use rustix::time::{
    Itimerspec, TimerfdClockId, TimerfdFlags, TimerfdTimerFlags, Timespec, timerfd_create, timerfd_settime,
};
use thalweg_io::descriptors::above_stdio;

use crate::status::{Failure, Status};

/// Spares the host's event loop. A delay of 0 would also stop the timer.
const DELAY_MIN: Duration = Duration::from_millis(1);

pub(crate) struct Timer(OwnedFd);

fn failed(error: impl Into<io::Error>) -> Failure {
    Failure::new(Status::Storage, format!("timerfd: {}", error.into()))
}

impl Timer {
    /// It becomes readable after the shortest delay.
    pub(crate) fn new() -> Result<Timer, Failure> {
        let flags = TimerfdFlags::CLOEXEC | TimerfdFlags::NONBLOCK;
        let timer = Timer(above_stdio(|| timerfd_create(TimerfdClockId::Monotonic, flags)).map_err(failed)?);
        timer.restart(DELAY_MIN).map(|()| timer)
    }

    pub(crate) fn fd(&self) -> RawFd {
        self.0.as_raw_fd()
    }

    /// The descriptor is not readable until `delay` has passed.
    pub(crate) fn restart(&self, delay: Duration) -> Result<(), Failure> {
        let it_value = Timespec::try_from(delay.max(DELAY_MIN)).expect("a reader's pause is short");
        let once = Itimerspec { it_interval: Timespec::default(), it_value };
        timerfd_settime(&self.0, TimerfdTimerFlags::empty(), &once).map(drop).map_err(failed)
    }
}
