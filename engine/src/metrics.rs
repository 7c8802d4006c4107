//! A shard's counters and latency histograms.

use hdrhistogram::Histogram;
use serde::Serialize;
use thalweg_io::Nanos;

/// The metrics of one shard. Only the shard writes them, without atomics: callers ask it for a snapshot.
pub(crate) struct Metrics {
    /// From leaving the mailbox to the start of the group, ns.
    queue: Histogram<u64>,
    /// Laying the group out: offsets, copy, checksums, ns.
    group: Histogram<u64>,
    /// From the write's start to its durable completion, ns.
    device: Histogram<u64>,
    /// From durable to the caller's acknowledgement, ns.
    publish: Histogram<u64>,
    groups: u64,
    pub groups_overdue: u64,
    pub groups_by_callers: u64,
    groups_overlapped: u64,
    groups_unwritten: u64,
    markers: u64,
    records: u64,
    group_bytes: u64,
    pub files_sealed: u64,
    pub files_promoted: u64,
    pub files_recycled: u64,
    pub segments_merged: u64,
    pub segments_removed: u64,
    pub rewritten_bytes: u64,
    pub scrubbed_bytes: u64,
    pub corruptions: u64,
    pub read_errors: u64,
    pub read_error_logged_at: Option<Nanos>,
    pub background_errors: u64,
    appends_throttled_ns: u64,
    append_stall_ns_max: u64,
}

impl Default for Metrics {
    fn default() -> Metrics {
        // Two significant digits give 1 % precision, and take 20 KiB per histogram.
        let histogram = || Histogram::new(2).expect("two digits are a valid precision");
        Metrics {
            queue: histogram(),
            group: histogram(),
            device: histogram(),
            publish: histogram(),
            groups: 0,
            groups_overdue: 0,
            groups_by_callers: 0,
            groups_overlapped: 0,
            groups_unwritten: 0,
            markers: 0,
            records: 0,
            group_bytes: 0,
            files_sealed: 0,
            files_promoted: 0,
            files_recycled: 0,
            segments_merged: 0,
            segments_removed: 0,
            rewritten_bytes: 0,
            scrubbed_bytes: 0,
            corruptions: 0,
            read_errors: 0,
            read_error_logged_at: None,
            background_errors: 0,
            appends_throttled_ns: 0,
            append_stall_ns_max: 0,
        }
    }
}

/// The size of a commit group, and when it passed each step.
pub(crate) struct PublishedGroup {
    pub bytes: u64,
    pub records: u64,
    pub is_marker: bool,
    pub is_unwritten: bool,
    pub is_overlapped: bool,
    pub queued: Nanos,
    pub started: Nanos,
    pub submitted: Nanos,
    pub durable: Nanos,
    pub published: Nanos,
}

impl PublishedGroup {
    /// Appends that a guest has sent and seen acknowledged, as if they were one group.
    pub(crate) fn round_trip(bytes: u64, sent: Nanos, now: Nanos) -> PublishedGroup {
        PublishedGroup {
            bytes,
            records: 0,
            is_marker: false,
            is_unwritten: false,
            is_overlapped: false,
            queued: sent,
            started: sent,
            submitted: sent,
            durable: now,
            published: now,
        }
    }
}

impl Metrics {
    pub(crate) fn group_published(&mut self, group: &PublishedGroup) {
        self.groups += 1;
        self.group_bytes += group.bytes;
        self.groups_overlapped += u64::from(group.is_overlapped);
        self.groups_unwritten += u64::from(group.is_unwritten);
        if group.is_marker {
            self.markers += 1;
            return;
        }
        self.records += group.records;
        let count = group.records.max(1);
        record(&mut self.queue, group.started.since(group.queued), count);
        record(&mut self.group, group.submitted.since(group.started), count);
        record(&mut self.device, group.durable.since(group.submitted), count);
        record(&mut self.publish, group.published.since(group.durable), count);
    }

    /// Grows whenever records may have been removed, or removed ones may have entered the WAL's files.
    pub(crate) fn changes(&self) -> u64 {
        self.groups - self.markers + self.segments_merged + self.files_recycled
    }

    /// Records that a commit group waited `nanos` for maintenance.
    pub(crate) fn group_stalled(&mut self, nanos: u64) {
        self.appends_throttled_ns += nanos;
        self.append_stall_ns_max = self.append_stall_ns_max.max(nanos);
    }

    pub(crate) fn snapshot(&self) -> ShardStats {
        ShardStats {
            groups: self.groups,
            groups_overdue: self.groups_overdue,
            groups_by_callers: self.groups_by_callers,
            groups_overlapped: self.groups_overlapped,
            groups_unwritten: self.groups_unwritten,
            markers: self.markers,
            records: self.records,
            group_bytes: self.group_bytes,
            files_sealed: self.files_sealed,
            files_promoted: self.files_promoted,
            files_recycled: self.files_recycled,
            segments_merged: self.segments_merged,
            segments_removed: self.segments_removed,
            rewritten_bytes: self.rewritten_bytes,
            scrubbed_bytes: self.scrubbed_bytes,
            corruptions: self.corruptions,
            read_errors: self.read_errors,
            background_errors: self.background_errors,
            appends_throttled_ns: self.appends_throttled_ns,
            append_stall_ns_max: self.append_stall_ns_max,
            queue: Latency::of(&self.queue),
            group: Latency::of(&self.group),
            device: Latency::of(&self.device),
            publish: Latency::of(&self.publish),
            ..ShardStats::default()
        }
    }
}

fn record(histogram: &mut Histogram<u64>, nanos: u64, count: u64) {
    // The histogram resizes itself for values up to 2^63, so recording cannot fail.
    let _ = histogram.record_n(nanos, count);
}

/// Percentiles of one step of an append, nanoseconds, one sample per record.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, serde::Deserialize)]
pub struct Latency {
    /// The median.
    pub p50_ns: u64,
    /// The 99th percentile.
    pub p99_ns: u64,
    /// The 99.9th percentile.
    pub p999_ns: u64,
    /// The maximum.
    pub max_ns: u64,
}

impl Latency {
    fn of(histogram: &Histogram<u64>) -> Latency {
        Latency {
            p50_ns: histogram.value_at_quantile(0.5),
            p99_ns: histogram.value_at_quantile(0.99),
            p999_ns: histogram.value_at_quantile(0.999),
            max_ns: histogram.max(),
        }
    }
}

/// The limits of a disk, as [stated](crate::MaintenanceConfig::disk_iops) or as the engine has learned them.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, serde::Deserialize)]
#[non_exhaustive]
pub struct DiskStats {
    /// The usual duration of a small commit that has the disk to itself; 0 before the first.
    pub latency_ns: u64,
    /// The limit on operations per second; 0 if none is known.
    pub iops: u64,
    /// The limit on bytes per second; 0 if none is known.
    pub bytes_per_s: u64,
    /// The total time in which commits were slow or spaced while the disk was at its limit on operations.
    pub iops_limited_ns: u64,
    /// The same for its limit on bytes.
    pub bandwidth_limited_ns: u64,
}

/// A snapshot of one shard.
///
/// ```
/// # use thalweg::*;
/// # let engine = Engine::open_in_memory(Config::small("unused"))?;
/// if let Some(stats) = engine.stats(0).wait() {
///     println!("{} commits, with a p99 of {} ns on the device", stats.groups, stats.device.p99_ns);
/// }
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, serde::Deserialize)]
#[non_exhaustive]
pub struct ShardStats {
    /// The shard.
    pub shard: u16,
    /// Partitions.
    pub partitions: u64,
    /// Segments in the manifest.
    pub segments: u64,
    /// Segments that were promoted under load, and wait to be regrouped by partition.
    pub scattered_segments: u64,
    /// Segments and WAL files that a read or the scrub has found corrupt, and that are not repaired yet.
    pub corrupt_segments: u64,
    /// Segments that still hold the bytes of removed records.
    pub unpurged_segments: u64,
    /// The space that the segments take.
    pub segment_bytes: u64,
    /// Bytes of live batches in segments. For a partly removed run, this is an estimate.
    pub live_segment_bytes: u64,
    /// Space in segments that is kept only for a hard-linked backup: removed records and padding.
    pub linked_waste_bytes: u64,
    /// Files that keep the runs of old segments out of memory.
    pub index_files: u64,
    /// Segment files open at present.
    pub open_segment_files: u64,
    /// Files in the WAL ring.
    pub wal_files: u64,
    /// Bytes of groups not yet in segments.
    pub unsealed_bytes: u64,
    /// Fetches waiting at the end of partitions.
    pub waiting_fetches: u64,
    /// Groups written, markers included.
    pub groups: u64,
    /// Commit groups whose write took longer than a tenth of `commit.io_timeout_ms`.
    pub groups_overdue: u64,
    /// Groups that a waiting caller wrote on its own thread.
    pub groups_by_callers: u64,
    /// Small groups that started while another was in flight.
    pub groups_overlapped: u64,
    /// Groups whose blocks were not prewritten, so that they also waited for the file system's journal.
    pub groups_unwritten: u64,
    /// Idle markers among all groups.
    pub markers: u64,
    /// Records written.
    pub records: u64,
    /// Bytes written to the WAL, padding included.
    pub group_bytes: u64,
    /// Bytes read and written in the background.
    pub background_bytes: u64,
    /// Background jobs in progress, such as sealing, merging and preparing a WAL file.
    pub background_jobs: u64,
    /// Bytes of segments that wait to be compacted, rewritten or removed.
    pub maintenance_backlog_bytes: u64,
    /// The total time that reads from disk have waited for the I/O scheduler while commits were active.
    pub reads_throttled_ns: u64,
    /// The same for maintenance.
    pub maintenance_throttled_ns: u64,
    /// The same for the reads of uploads.
    pub uploads_throttled_ns: u64,
    /// The total time that appends have waited because maintenance was behind: for backpressure, a WAL file
    /// or space in the tail cache.
    pub appends_throttled_ns: u64,
    /// The longest such wait.
    pub append_stall_ns_max: u64,
    /// WAL files sealed.
    pub files_sealed: u64,
    /// WAL files that were promoted to segments in place.
    pub files_promoted: u64,
    /// Dead segments that became WAL files again.
    pub files_recycled: u64,
    /// Segments rewritten.
    pub segments_merged: u64,
    /// Segments removed.
    pub segments_removed: u64,
    /// Bytes of the segments that rewriting, merging and compaction have made.
    pub rewritten_bytes: u64,
    /// Bytes of the segments that the scrub has checked.
    pub scrubbed_bytes: u64,
    /// Corrupt segments and WAL files that reads and the scrub have found.
    pub corruptions: u64,
    /// Reads that failed with a passing fault, and were retried.
    pub read_errors: u64,
    /// When the log's last successful backup started, ms since the Unix epoch; 0 if it has had none.
    pub last_backup_ms: u64,
    /// Background steps that failed and were retried.
    pub background_errors: u64,
    /// The disk, which the shard may share with others.
    pub disk: DiskStats,
    /// From leaving the mailbox to the start of the group.
    pub queue: Latency,
    /// Laying the group out: offsets, copy, checksums.
    pub group: Latency,
    /// From the write's start to its durable completion.
    pub device: Latency,
    /// From durable to the caller's acknowledgement.
    pub publish: Latency,
}
