//! Whether the topic still has what was forwarded, and if not, which offsets of the log it lacks.
//!
//! An unclean election removes the end of a partition, and new records then get the same offsets. So the
//! evidence is the last batch that was forwarded: if that is in its place, so are all before it.
//!
//! The forwarder checks at its start, before it commits, and every 5 s while idle. It finds the missing
//! offsets by looking up the topic's last forwarded record in the log.
//!
//! It misjudges these cases:
//!
//! - Without `--offset-header`, it may repeat some records if the log has identical ones, or no longer has
//!   the topic's last one.
//! - It misses a loss if the topic has grown again, and retention or compaction has removed the new record at
//!   that offset.
//! - If an election loses the latest positions but not their records, it sends those records twice.

use std::fmt;
use std::ops::Range;

use bytes::Bytes;
use thalweg_broker::batch::{BatchHeader, RecordRef, Records, is_abort_marker};
use thalweg_broker::client::{ClientError, Consumer, Isolation, Lookup, To, TopicClient};
use thalweg_tuning::shell_word;

use crate::commands::log::forward::position::{Commit, OFFSET_HEADER};
use crate::commands::log::forward::shared::Shared;
use crate::commands::log::forward::source::{Source, records};

/// The high watermark. A new leader reports none until it has reached that of its predecessor (KIP-207).
pub(super) const END: Lookup = Lookup::End(Isolation::ReadUncommitted);
/// How many offsets of the topic the search reads at first. It doubles that as it goes back.
const SEARCH_OFFSETS: i64 = 1024;
/// How much of the log it reads at once.
const SEARCH_BYTES: u32 = 1 << 20;

#[derive(Debug, thiserror::Error)]
#[error("the topic has lost records that were forwarded")]
pub(super) struct Lost;

/// What the topic shows of the records of a commit.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Verdict {
    Intact,
    Lost,
    /// The broker no longer serves the last batch, or has not written its marker yet.
    Unknown,
}

/// A commit ends with its last record and then the transaction's marker, which takes an offset too. Returns
/// their offsets in the topic.
fn last_record_and_marker((_, end): &Commit) -> (i64, i64) {
    let marker = end - 1;
    (marker - 1, marker)
}

/// Whether the partition's present leader lacks records of `commit`.
///
/// A former leader lacks them too. The client knows the commit's leader epoch, but that may be older than the
/// records, and positions of release 0.1.4 have none. So the group's coordinator, which has the commit, must
/// know of no later leader.
pub(super) async fn is_lost(
    topic: &mut TopicClient,
    shared: &Shared,
    commit: &Commit,
    is_marker_written: bool,
) -> Result<bool, ClientError> {
    let partition = shared.route.partition;
    if check(topic, partition, commit, is_marker_written).await? != Verdict::Lost {
        return Ok(false);
    }
    topic.learn_epochs(To::Coordinator(&shared.id)).await?;
    Ok(check(topic, partition, commit, is_marker_written).await? == Verdict::Lost)
}

/// Looks for the end of `commit` in the topic. The broker writes the marker some time after it has confirmed
/// the commit, so a missing marker is a loss only if the caller knows that it was written.
async fn check(
    topic: &mut TopicClient,
    partition: i32,
    commit: &Commit,
    is_marker_written: bool,
) -> Result<Verdict, ClientError> {
    let (position, (record, marker)) = (&commit.0, last_record_and_marker(commit));
    if position.last.is_none() {
        return Ok(Verdict::Intact);
    }
    let end = topic.offset(partition, END).await?;
    if end <= record || is_marker_written && end <= marker {
        return Ok(Verdict::Lost);
    }
    let Some((batch, _)) = topic.batch_at(partition, record).await? else { return Ok(Verdict::Unknown) };
    let id = (batch.producer_id, batch.producer_epoch, batch.base_sequence);
    if !batch.is_transactional() || batch.is_control() || position.batch.is_some_and(|ours| ours != id) {
        return Ok(Verdict::Lost);
    }
    let next = if end > marker { topic.batch_at(partition, marker).await? } else { None };
    let Some((next, bytes)) = next else { return Ok(Verdict::Unknown) };
    // If only the marker was lost, the abort of a later transaction also aborts these records.
    let is_aborted = next.producer_id == batch.producer_id && is_abort_marker(&bytes);
    Ok(if is_aborted { Verdict::Lost } else { Verdict::Intact })
}

/// Offsets of the log that the topic has lost.
pub(super) struct Missing {
    pub offsets: Range<u64>,
    /// If false, the range may also have offsets that the topic still has, or that were never forwarded.
    pub is_exact: bool,
    pub log_start: u64,
}

impl fmt::Display for Missing {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let bound = if self.is_exact { "" } else { "at most " };
        write!(f, "the topic has lost {bound}the offsets {:?} of the log", self.offsets)?;
        if self.log_start > self.offsets.start {
            write!(f, ", which now starts at {}", self.log_start)?;
        }
        Ok(())
    }
}

/// Finds the topic's last record from `producers`, and then its original in the log. Without the original, it
/// estimates the range from the number of offsets that the topic has lost.
pub(super) async fn find_missing(
    (mut topic, partition): (TopicClient, i32),
    source: &Source,
    commit: &Commit,
    producers: [i64; 2],
    has_headers: bool,
) -> anyhow::Result<Missing> {
    let ((position, commit_end), (_, marker)) = (commit, last_record_and_marker(commit));
    let (start, end) = (topic.offset(partition, Lookup::Start).await?, topic.offset(partition, END).await?);
    let batch = last_batch(topic, partition, start..end.min(*commit_end), producers).await?;
    let batch = batch.as_deref().map(Records::open).transpose()?;
    let last = batch.as_ref().and_then(|batch| Some((batch.header(), batch.iter().flatten().last()?)));
    // The lost records lay after the marker that follows this record, and before the commit's marker.
    let kept_marker = last.as_ref().map(|(batch, last)| batch.base_offset + i64::from(last.offset_delta) + 1);
    let lost_max = u64::try_from(marker - kept_marker.map_or(start, |kept| kept + 1)).unwrap_or(0);
    let (next, log_start) = (position.next, source.start()?);
    let earliest = if source.is_compacted { log_start } else { next.saturating_sub(lost_max) };
    let found = match &last {
        Some((batch, last)) => match offset_header(last).filter(|_| has_headers) {
            Some(offset) => Some(offset),
            None => find(source, earliest.saturating_sub(1).max(log_start)..next, batch, last).await?,
        },
        None => None,
    };
    let first = found.map_or(earliest, |offset| offset.saturating_add(1)).min(next);
    Ok(Missing { offsets: first..next, is_exact: found.is_some(), log_start })
}

/// The last committed batch of `producers` among these offsets.
async fn last_batch(
    topic: TopicClient,
    partition: i32,
    mut offsets: Range<i64>,
    producers: [i64; 2],
) -> anyhow::Result<Option<Bytes>> {
    let mut consumer = Consumer::new(topic, Isolation::ReadCommitted);
    let (mut span, mut found) = (SEARCH_OFFSETS, None);
    while found.is_none() && !offsets.is_empty() {
        let from = offsets.end.saturating_sub(span).max(offsets.start);
        consumer.assign(partition, from..offsets.end);
        while let Some(fetched) = consumer.fetch().await? {
            for batch in fetched.batches {
                let header = BatchHeader::read(&batch)?;
                if producers.contains(&header.producer_id) && header.count > 0 {
                    found = Some(batch);
                }
            }
        }
        (offsets.end, span) = (from, span.saturating_mul(2));
    }
    Ok(found)
}

fn offset_header(record: &RecordRef<'_>) -> Option<u64> {
    let (_, value) = record.headers().last().filter(|(name, _)| *name == OFFSET_HEADER)?;
    std::str::from_utf8(value?).ok()?.parse().ok()
}

/// The first of these offsets at which the log has the original of `copy`.
async fn find(
    source: &Source,
    mut offsets: Range<u64>,
    batch: &BatchHeader,
    copy: &RecordRef<'_>,
) -> anyhow::Result<Option<u64>> {
    while !offsets.is_empty() {
        let stretch = source.read(offsets.start, SEARCH_BYTES).await?;
        for record in records(&stretch.batches) {
            let record = record?;
            if offsets.contains(&record.offset.0)
                && (record.timestamp_ms == copy.timestamp_ms || batch.has_append_time())
                && (record.key(), record.value()) == (copy.key, copy.value)
                && record.headers().zip(copy.headers()).all(|(ours, theirs)| ours == theirs)
            {
                return Ok(Some(record.offset.0));
            }
        }
        offsets.start = stretch.next.max(offsets.start + 1);
    }
    Ok(None)
}

/// A hint with this process's command line, changed to send the lost records again. A topic that was created
/// again has no position, so the command then needs `--from`.
pub(super) fn how_to_resend(is_new: bool) -> String {
    let mut words = Vec::from_iter(std::env::args_os().skip(1).map(shell_word));
    let after_flags = words.split_off(words.iter().position(|word| word == "--").unwrap_or(words.len()));
    words.retain(|word| !["--once", "--resend", "--status"].contains(&word.as_str()));
    if is_new {
        if let Some(at) = words.iter().position(|word| word == "--from") {
            words.drain(at..words.len().min(at + 2));
        }
        words.retain(|word| !word.starts_with("'--from="));
        words.push("--from earliest".to_owned());
    }
    words.push("--once --resend".to_owned());
    format!("to send them again, run `thalweg {}`", [words, after_flags].concat().join(" "))
}
