//! Decides whether a failed read is corruption or a passing fault.
//!
//! Callers give up data that is corrupt, so one failure is never enough:
//!
//! | Failure | It is retried | If it still fails |
//! |---|---|---|
//! | Wrong bytes, or a file that is missing or short | twice, at once | corruption |
//! | An error of the device, such as `EIO` | for 10 s, or 1 s in a corrupt file | corruption: a bad sector |
//! | Any other error, such as `EMFILE` or `ENOMEM` | for 1 s | a passing fault, which the caller retries |

use std::io;

use thalweg_io::Nanos;

use crate::planted::{Planted, planted};
use crate::record::cut::Flaw;
use crate::segment::read::ReadError;

/// Data counts as corrupt only after this many reads have failed in the same way.
const READS_MIN: u8 = 3;
/// An error of the device that lasts this long is a bad sector, µs. A path failover takes less.
const DEVICE_RETRY_US: u64 = 10_000_000;
/// The same for a file that is known to be corrupt, so that readers of its bad sector get an answer soon, µs.
const MARKED_RETRY_US: u64 = 1_000_000;
/// How long a read waits for the host to recover, µs.
const HOST_RETRY_US: u64 = 1_000_000;
/// The pause before a retry is as long as the failure has lasted, within these bounds, µs.
const PAUSE_US: (u64, u64) = (10_000, 250_000);
/// `EIO`, `ENODATA`, `EBADMSG`, `EILSEQ` and `EUCLEAN`: how Linux reports a bad medium, and a checksum of the
/// device or the file system that does not match.
const DEVICE_ERRORS: [i32; 5] = [5, 61, 74, 84, 117];

/// What a failed read points to.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Origin {
    /// The bytes are wrong or missing.
    Data,
    /// The device or the file system could not deliver them.
    Device,
    /// The process or the machine lacks something. This says nothing about the file.
    Host,
}

impl Origin {
    pub(crate) fn of(error: &io::Error) -> Origin {
        match error.kind() {
            _ if planted(Planted::ReadFaultIsCorruption) => Origin::Data,
            io::ErrorKind::NotFound | io::ErrorKind::UnexpectedEof => Origin::Data,
            _ if error.raw_os_error().is_some_and(|code| DEVICE_ERRORS.contains(&code)) => Origin::Device,
            _ => Origin::Host,
        }
    }
}

/// Whether the system has refused a call for a reason that says nothing about the file. The engine's own
/// errors, such as reads that disagree, have no error code and do not count.
pub(crate) fn is_host_fault(error: &io::Error) -> bool {
    error.raw_os_error().is_some() && Origin::of(error) == Origin::Host
}

/// One failed read.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("byte {position}: {reason}")]
pub(crate) struct ReadFault {
    pub position: u64,
    pub reason: String,
    pub origin: Origin,
}

impl ReadFault {
    pub(crate) fn data(position: u64, reason: impl ToString) -> ReadFault {
        ReadFault { position, reason: reason.to_string(), origin: Origin::Data }
    }

    pub(crate) fn io(position: u64, error: &io::Error) -> ReadFault {
        ReadFault { position, reason: error.to_string(), origin: Origin::of(error) }
    }
}

impl From<Flaw> for ReadFault {
    fn from(Flaw { position, reason }: Flaw) -> ReadFault {
        ReadFault { position, reason, origin: Origin::Data }
    }
}

impl From<ReadError> for ReadFault {
    fn from(ReadError { position, reason }: ReadError) -> ReadFault {
        ReadFault { position, reason, origin: Origin::Data }
    }
}

impl From<ReadFault> for ReadError {
    fn from(ReadFault { position, reason, .. }: ReadFault) -> ReadError {
        ReadError { position, reason }
    }
}

/// What follows from a failed read.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Verdict {
    Retry {
        after_us: u64,
    },
    Corrupt,
    /// The read has failed for now, and the data may well be intact.
    Passing,
}

/// The failures of one read so far.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Attempts {
    since: Option<Nanos>,
    data_faults: u8,
    device_faults: u8,
}

impl Attempts {
    /// Counts a failure. `is_marked` is whether the file is already known to be corrupt.
    pub(crate) fn failed(&mut self, origin: Origin, is_marked: bool, now: Nanos) -> Verdict {
        let lasted_us = now.since(*self.since.get_or_insert(now)) / 1000;
        let later = Verdict::Retry { after_us: lasted_us.clamp(PAUSE_US.0, PAUSE_US.1) };
        self.data_faults = self.data_faults.saturating_add((origin == Origin::Data).into());
        self.device_faults = self.device_faults.saturating_add((origin == Origin::Device).into());
        // A corrupt file may hold intact records too, so one failure is not enough there either.
        let device_retry_us = if is_marked { MARKED_RETRY_US } else { DEVICE_RETRY_US };
        match origin {
            Origin::Host if lasted_us < HOST_RETRY_US => later,
            Origin::Host => Verdict::Passing,
            _ if planted(Planted::ReadFaultIsCorruption) => Verdict::Corrupt,
            Origin::Data if self.data_faults < READS_MIN => Verdict::Retry { after_us: 0 },
            Origin::Device if self.device_faults < READS_MIN || lasted_us < device_retry_us => later,
            Origin::Data | Origin::Device => Verdict::Corrupt,
        }
    }

    pub(crate) fn has_failed(&self) -> bool {
        self.since.is_some()
    }

    /// Whether an earlier attempt has got wrong bytes.
    pub(crate) fn has_misread(&self) -> bool {
        self.data_faults > 0
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Fails with these origins in turn. Returns the verdict, and the seconds until then.
    fn judge(origins: &[Origin], is_marked: bool) -> (Verdict, u64) {
        let (mut attempts, mut now) = (Attempts::default(), Nanos(0));
        for origin in origins.iter().cycle().take(100) {
            match attempts.failed(*origin, is_marked, now) {
                Verdict::Retry { after_us } => now = now.plus_us(after_us),
                verdict => return (verdict, now.0 / 1_000_000_000),
            }
        }
        panic!("{origins:?} is retried for ever");
    }

    #[test]
    fn only_wrong_bytes_and_a_lasting_error_of_the_device_are_corruption() {
        use Origin::{Data, Device, Host};
        assert_eq!(judge(&[Data], false), (Verdict::Corrupt, 0));
        assert_eq!(judge(&[Device], false), (Verdict::Corrupt, 10));
        assert_eq!(judge(&[Device], true), (Verdict::Corrupt, 1));
        assert_eq!(judge(&[Device, Host], false), (Verdict::Passing, 1));
        for is_marked in [false, true] {
            assert_eq!(judge(&[Host], is_marked), (Verdict::Passing, 1));
            let first = Attempts::default().failed(Data, is_marked, Nanos(0));
            assert_eq!(first, Verdict::Retry { after_us: 0 });
        }
    }

    #[test]
    fn an_error_that_is_not_known_to_come_from_the_disk_is_the_hosts() {
        let origin = |code| Origin::of(&io::Error::from_raw_os_error(code));
        let (enoent, eio, eagain, enomem, eacces, enfile, emfile) = (2, 5, 11, 12, 13, 23, 24);
        assert_eq!([enoent, eio].map(origin), [Origin::Data, Origin::Device]);
        assert_eq!([eagain, enomem, eacces, enfile, emfile].map(origin), [Origin::Host; 5]);
    }
}
