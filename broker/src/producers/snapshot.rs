//! The snapshots that earlier releases kept in the metadata log. They end at the last stable offset, and so
//! have no transactions.

use serde::{Deserialize, Serialize};

use crate::producers::batches::{Appended, Batches};
use crate::producers::partition::{Producer, Producers};

/// The producers of a partition as of an offset. To be complete it needs the log from there on.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct ProducersSnapshot {
    /// Batches below it are accounted for: replay those from here on.
    pub end_offset: u64,
    /// In order of their ids.
    pub producers: Vec<ProducerSnapshot>,
}

/// One producer.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct ProducerSnapshot {
    /// Its id.
    pub id: i64,
    /// Its last epoch.
    pub epoch: i16,
    /// When it was last heard of, ms since the Unix epoch.
    pub seen_ms: i64,
    /// Its last batches, oldest first: sequence, records, base offset, time of append in ms.
    pub batches: Vec<(i32, i32, u64, i64)>,
}

impl ProducersSnapshot {
    /// The same for a log that ends here. What was behind it may not have survived, or was cut by a repair.
    ///
    /// A producer whose remembered batches are all cut is left out, although it may have earlier ones. For an
    /// exact state, cut at the log's start and replay the log.
    #[must_use]
    pub fn cut(mut self, log_end: u64) -> ProducersSnapshot {
        if log_end < self.end_offset {
            self.end_offset = log_end;
            for producer in &mut self.producers {
                producer.batches.retain(|(_, _, base_offset, _)| *base_offset < log_end);
            }
            self.producers.retain(|producer| !producer.batches.is_empty());
        }
        self
    }
}

impl Producers {
    /// The state as of the offset up to which every append has been heard of.
    #[must_use]
    pub(crate) fn snapshot(&self) -> ProducersSnapshot {
        let end_offset = self.complete_to();
        let producers = self.producers.iter().map(|(id, known)| ProducerSnapshot {
            id: *id,
            epoch: known.epoch,
            seen_ms: known.seen_ms,
            batches: known
                .batches
                .appended()
                .filter(|(_, _, at)| at.base_offset < end_offset)
                .map(|(first, count, at)| (first, count, at.base_offset, at.appended_ms))
                .collect(),
        });
        // One that is not in the log yet comes with the replay.
        let producers = producers.filter(|producer| !producer.batches.is_empty()).collect();
        ProducersSnapshot { end_offset, producers }
    }

    /// The state that was kept. The log from `end_offset` on is to be replayed.
    #[must_use]
    pub(crate) fn restore(snapshot: &ProducersSnapshot) -> Producers {
        let mut producers = Producers { log_end: snapshot.end_offset, ..Producers::default() };
        for kept in &snapshot.producers {
            let mut batches = Batches::new(0);
            let before_end = kept.batches.iter().filter(|(_, _, offset, _)| *offset < snapshot.end_offset);
            for &(first, count, base_offset, appended_ms) in before_end {
                batches.push_appended(first, count, Appended { base_offset, appended_ms });
            }
            let known = Producer { epoch: kept.epoch, batches, seen_ms: kept.seen_ms };
            producers.producers.insert(kept.id, known);
        }
        producers
    }
}
