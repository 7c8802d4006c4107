//! Where a forward read ends.

use crate::ids::Offset;
use crate::mailbox::fetch::ReadFrom;
use crate::mailbox::remote::RemoteFrom;
use crate::record::BatchView;

/// The end of a read. A time becomes an offset when the reader meets it.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Until {
    Never,
    Offset(Offset),
    Timestamp(i64),
}

impl Until {
    /// The reader itself handles the end of the log.
    pub(crate) fn new(end: ReadFrom) -> Until {
        match end {
            ReadFrom::Earliest => Until::Offset(Offset(0)),
            ReadFrom::Latest => Until::Never,
            ReadFrom::Offset(offset) => Until::Offset(offset),
            ReadFrom::Timestamp(timestamp_ms) => Until::Timestamp(timestamp_ms),
        }
    }

    /// The offset before which the read ends, as far as that is known.
    pub(crate) fn offset(self) -> Offset {
        if let Until::Offset(offset) = self { offset } else { Offset(u64::MAX) }
    }

    /// The end as tiered storage sees it.
    pub(crate) fn place(self) -> Option<RemoteFrom> {
        match self {
            Until::Never => None,
            Until::Offset(offset) => Some(RemoteFrom::Offset(offset)),
            Until::Timestamp(timestamp_ms) => Some(RemoteFrom::Timestamp(timestamp_ms)),
        }
    }

    /// Hides the records of `batch` that lie past the end. None if that leaves nothing from `start` on.
    pub(crate) fn clip(&mut self, batch: BatchView, start: Offset) -> Option<BatchView> {
        if let Until::Timestamp(wanted_ms) = *self
            && let Some(offset) = batch.first_at(wanted_ms, start)
        {
            *self = Until::Offset(offset);
        }
        (start.max(batch.base_offset()) < self.offset()).then(|| batch.ending_before(self.offset()))
    }
}
