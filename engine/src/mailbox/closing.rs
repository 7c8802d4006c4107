//! How far the closing of a shard has come, and how long it may take.

use std::sync::atomic::{AtomicBool, AtomicU8, AtomicU64, Ordering};
use std::time::Duration;

use event_listener::{Event, listener};

use crate::mailbox::append::AppendError;
use crate::mailbox::request::{ControlRequest, TrimKind};
use crate::mailbox::{Mailbox, Request};
use crate::wal::control::Control;

/// How long a close without a timeout works on the maintenance that is due.
pub const CLOSE_WORK_TIME: Duration = Duration::from_secs(10);
/// The timeout of a close that a drop, an exit or a signal has caused.
pub const EXIT_TIMEOUT: Duration = Duration::from_secs(3);

const NO_TIMEOUT_US: u64 = u64::MAX;

/// The phases of a shard's mailbox, in their order. A log without tiered storage skips `Uploading`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Phase {
    Open,
    /// It takes only what tiered storage needs for its last uploads: reads and local trims.
    Uploading,
    /// It takes no request. The shard ends when it has finished its work.
    Closed,
}

pub(crate) struct Closing {
    phase: AtomicU8,
    timeout_us: AtomicU64,
    /// Set once every append is durable or refused, and the shard admits no further one.
    is_drained: AtomicBool,
    drained: Event,
}

impl Default for Closing {
    fn default() -> Closing {
        Closing {
            phase: AtomicU8::new(Phase::Open as u8),
            timeout_us: AtomicU64::new(NO_TIMEOUT_US),
            is_drained: AtomicBool::new(false),
            drained: Event::new(),
        }
    }
}

impl Closing {
    #[inline]
    pub(crate) fn phase(&self) -> Phase {
        [Phase::Open, Phase::Uploading, Phase::Closed][usize::from(self.phase.load(Ordering::SeqCst))]
    }

    #[inline]
    pub(super) fn admits(&self, request: &Request) -> bool {
        match self.phase() {
            Phase::Open => true,
            Phase::Uploading => match request {
                Request::Fetch(_) | Request::Query(_) => true,
                Request::Control(ControlRequest { control, trim, .. }) => {
                    matches!(**control, Control::Trim { .. }) && *trim == TrimKind::Local
                }
                _ => false,
            },
            Phase::Closed => false,
        }
    }

    /// It counts from the moment when the close notices it, and may only become shorter.
    pub(crate) fn timeout(&self) -> Option<Duration> {
        let timeout_us = self.timeout_us.load(Ordering::Relaxed);
        (timeout_us != NO_TIMEOUT_US).then(|| Duration::from_micros(timeout_us))
    }

    pub(crate) fn is_drained(&self) -> bool {
        self.is_drained.load(Ordering::Acquire)
    }

    pub(crate) fn set_drained(&self) {
        self.is_drained.store(true, Ordering::Release);
        self.drained.notify(usize::MAX);
    }

    pub(crate) async fn drained(&self) {
        listener!(self.drained => drained);
        if !self.is_drained() {
            drained.await;
        }
    }
}

impl Mailbox {
    /// Goes on to a later phase. Queued requests are still processed.
    pub(crate) fn advance_to(&self, phase: Phase) {
        self.closing.phase.fetch_max(phase as u8, Ordering::SeqCst);
        self.wake();
    }

    /// Shortens the timeout of the close, which may have begun.
    pub(crate) fn limit_close(&self, timeout: Duration) {
        let timeout_us = timeout.as_micros().min(u128::from(NO_TIMEOUT_US - 1)) as u64;
        self.closing.timeout_us.fetch_min(timeout_us, Ordering::Relaxed);
        self.wake();
    }

    #[inline]
    pub(crate) fn is_closing(&self) -> bool {
        self.closing.phase() != Phase::Open
    }

    /// Why the mailbox no longer accepts appends, or `None` if it does.
    pub(crate) fn refusal(&self) -> Option<AppendError> {
        self.ended().cloned().or_else(|| self.is_closing().then_some(AppendError::Closed))
    }
}
