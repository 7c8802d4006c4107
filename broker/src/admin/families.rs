//! Which metrics there are. Names and units follow Prometheus's conventions: base units, and `_total` behind
//! what only grows.

use hdrhistogram::Histogram;
use prometheus_client::metrics::MetricType;
use prometheus_client::registry::Unit;
use thalweg::ShardStats;
use thalweg::detail::Latency;
use thalweg_remote::tier::TierStatus;

use crate::admin::exposition::{Family, Labels, Value};
use crate::admin::survey::{GroupFigures, Survey, TopicFigures};
use crate::admin::{cluster, disk, health, manifests, modes, remote, retention, transactions};
use crate::metrics::{ANSWER_BOUNDS_NS, ApiFigures, Metrics};

/// Series of one metric at most. Beyond that partitions are added up by topic, and topics by group: a
/// monitoring system pays for each series, for months.
const SERIES_MAX: usize = 5000;
/// The states of each type of consumer group.
const GROUP_STATES: [(&str, [&str; 4]); 2] = [
    ("classic", ["Empty", "PreparingRebalance", "CompletingRebalance", "Stable"]),
    ("consumer", ["Empty", "Assigning", "Reconciling", "Stable"]),
];
/// Stands for all of them, where they are added up.
pub(super) const ALL: &str = "all";

/// All metrics of a broker.
pub(super) fn of(metrics: &Metrics, survey: &Survey) -> Vec<Family> {
    let mut families = engine(&survey.shards);
    families.extend(scheduler(&survey.shards));
    families.extend(disk::families(&survey.shards, survey.space));
    families.extend(maintenance(&survey.shards));
    let help = "When the last successful backup started, since the Unix epoch; 0 if there has been none.";
    let last_backup_s = survey.shards.first().map_or(0, |stats| stats.last_backup_ms / 1000);
    families.push(gauge("backup_last_success_timestamp", help, Some(Unit::Seconds), one(last_backup_s)));
    families.push(health::family(&survey.problems));
    let help = "Partitions that a rebuilt quorum does not know, and that this node has set aside.";
    families.push(gauge("set_aside_partitions", help, None, one(survey.set_aside)));
    families.extend(requests(metrics));
    families.extend(traffic(metrics));
    families.extend(topics(&survey.topics));
    families.push(retention::family(&survey.retention_holds));
    families.extend(groups(&survey.groups));
    families.extend(transactions::producers(survey.producers));
    families.extend(transactions::families(&survey.transactions));
    families.extend(survey.tiering.as_ref().map(tiered_storage).into_iter().flatten());
    families.extend(survey.remote.iter().flat_map(remote::families));
    families.extend(modes::families(&survey.modes));
    families.extend(manifests::families(&survey.manifests));
    families.extend(survey.store_waits.iter().map(|waits| Family {
        name: "append_store_wait",
        help: "Time from the submission of a hybrid or diskless batch to its commit in the object store.",
        unit: Some(Unit::Seconds),
        kind: MetricType::Histogram,
        series: vec![(Labels::new(), buckets(&waits.histogram, waits.sum_ns))],
    }));
    let help = "Partitions that are not in their topic's storage mode yet.";
    let to_move = gauge("storage_partitions_to_move", help, None, [(Vec::new(), survey.partitions_to_move)]);
    families.extend(survey.tiering.as_ref().map(|_| to_move));
    families.extend(survey.cluster.iter().flat_map(cluster::families));
    families
}

pub(super) fn counter(
    name: &'static str,
    help: &'static str,
    unit: Option<Unit>,
    series: impl IntoIterator<Item = (Labels, u64)>,
) -> Family {
    let series = series.into_iter().map(|(labels, count)| (labels, Value::Count(count)));
    Family { name, help, unit, kind: MetricType::Counter, series: series.collect() }
}

pub(super) fn gauge(
    name: &'static str,
    help: &'static str,
    unit: Option<Unit>,
    series: impl IntoIterator<Item = (Labels, u64)>,
) -> Family {
    let series = series.into_iter().map(|(labels, level)| (labels, Value::Level(level)));
    Family { name, help, unit, kind: MetricType::Gauge, series: series.collect() }
}

/// The only series of a metric.
pub(super) fn one(value: u64) -> [(Labels, u64); 1] {
    [(Labels::new(), value)]
}

fn seconds(ns: u64) -> f64 {
    ns as f64 / 1e9
}

fn engine(shards: &[ShardStats]) -> Vec<Family> {
    let each = |figure: fn(&ShardStats) -> u64| {
        shards.iter().map(move |stats| (vec![("shard", stats.shard.to_string())], figure(stats)))
    };
    let stages = shards.iter().flat_map(|stats| {
        let stages = [
            ("queue", stats.queue),
            ("group", stats.group),
            ("device", stats.device),
            ("publish", stats.publish),
        ];
        stages.into_iter().flat_map(|(stage, latency)| {
            quantiles(&latency).map(|(quantile, ns)| {
                let labels = vec![
                    ("shard", stats.shard.to_string()),
                    ("stage", stage.to_owned()),
                    ("quantile", quantile.to_owned()),
                ];
                (labels, Value::Measure(seconds(ns)))
            })
        })
    });
    let stages = Family {
        name: "append_stage",
        help: "Time that records spent in each append stage since startup.",
        unit: Some(Unit::Seconds),
        kind: MetricType::Gauge,
        series: stages.collect(),
    };
    let bytes = || Some(Unit::Bytes);
    vec![
        stages,
        counter("wal_groups", "Group commits, one durable write each.", None, each(|stats| stats.groups)),
        counter(
            "wal_records",
            "Records committed to the WAL, including the broker's metadata.",
            None,
            each(|stats| stats.records),
        ),
        counter(
            "wal_written",
            "Bytes written to the WAL, including padding.",
            bytes(),
            each(|stats| stats.group_bytes),
        ),
        counter(
            "wal_groups_overdue",
            "Group commits that took longer than a tenth of commit.io_timeout_ms.",
            None,
            each(|stats| stats.groups_overdue),
        ),
        gauge(
            "wal_unsealed",
            "WAL bytes that recovery would read after a crash.",
            bytes(),
            each(|stats| stats.unsealed_bytes),
        ),
        gauge("segments", "Segments on disk.", None, each(|stats| stats.segments)),
        counter(
            "background_errors",
            "Background operations that failed and were retried.",
            None,
            each(|stats| stats.background_errors),
        ),
    ]
}

fn maintenance(shards: &[ShardStats]) -> Vec<Family> {
    let each = |figure: fn(&ShardStats) -> u64| {
        shards.iter().map(move |stats| (vec![("shard", stats.shard.to_string())], figure(stats)))
    };
    let bytes = || Some(Unit::Bytes);
    vec![
        gauge("segments_size", "Space that the segments take on disk.", bytes(), each(|it| it.segment_bytes)),
        gauge(
            "segments_live",
            "Bytes of the batches in segments that are not removed.",
            bytes(),
            each(|stats| stats.live_segment_bytes),
        ),
        gauge(
            "segments_unpurged",
            "Segments that still hold the bytes of removed records.",
            None,
            each(|stats| stats.unpurged_segments),
        ),
        gauge(
            "segments_linked_waste",
            "Space in the segments that only a linked backup needs.",
            bytes(),
            each(|stats| stats.linked_waste_bytes),
        ),
        gauge(
            "segments_corrupt",
            "Segments and WAL files that a read or the scrub has found corrupt, and that are not repaired.",
            None,
            each(|stats| stats.corrupt_segments),
        ),
        counter(
            "segments_rewritten",
            "Bytes of the segments that rewriting, merging and compaction have made.",
            bytes(),
            each(|stats| stats.rewritten_bytes),
        ),
        counter(
            "scrub_read",
            "Bytes of the segments that the scrub has checked.",
            bytes(),
            each(|it| it.scrubbed_bytes),
        ),
        counter(
            "scrub_corruptions",
            "Corrupt segments and WAL files that reads and the scrub have found.",
            None,
            each(|it| it.corruptions),
        ),
        counter(
            "read_errors",
            "Reads from the disk that failed with a passing fault, and were retried.",
            None,
            each(|it| it.read_errors),
        ),
    ]
}

fn scheduler(shards: &[ShardStats]) -> Vec<Family> {
    let shard = |stats: &ShardStats| ("shard", stats.shard.to_string());
    let throttled = shards.iter().flat_map(|stats| {
        let classes = [
            ("append", stats.appends_throttled_ns),
            ("read", stats.reads_throttled_ns),
            ("maintenance", stats.maintenance_throttled_ns),
            ("upload", stats.uploads_throttled_ns),
        ];
        classes
            .map(|(class, ns)| (vec![shard(stats), ("class", class.to_owned())], Value::Total(seconds(ns))))
    });
    let throttled = Family {
        name: "io_throttled",
        help: "Time that appends waited for maintenance, and that other requests waited because of commits.",
        unit: Some(Unit::Seconds),
        kind: MetricType::Counter,
        series: throttled.collect(),
    };
    let backlog = shards.iter().map(|stats| (vec![shard(stats)], stats.maintenance_backlog_bytes));
    let help = "Bytes of segments that wait to be compacted, rewritten or removed.";
    vec![throttled, gauge("maintenance_backlog", help, Some(Unit::Bytes), backlog)]
}

fn quantiles(latency: &Latency) -> [(&'static str, u64); 4] {
    [("0.5", latency.p50_ns), ("0.99", latency.p99_ns), ("0.999", latency.p999_ns), ("1", latency.max_ns)]
}

fn requests(metrics: &Metrics) -> Vec<Family> {
    let figures = metrics.requests.figures();
    let api = |figures: &ApiFigures| vec![("api", figures.name.to_owned())];
    let errors = metrics.requests.errors();
    let errors = errors.into_iter().map(|(error, count)| (vec![("error", format!("{error:?}"))], count));
    vec![
        counter("requests", "Requests received.", None, figures.iter().map(|one| (api(one), one.begun))),
        Family {
            name: "request_duration",
            help: "Time from request to response. For Fetch this includes the long poll.",
            unit: Some(Unit::Seconds),
            kind: MetricType::Histogram,
            series: figures.iter().map(|one| (api(one), times(one))).collect(),
        },
        counter("errors", "Error codes in responses; one response may carry several.", None, errors),
    ]
}

fn times(figures: &ApiFigures) -> Value {
    buckets(&figures.histogram, figures.sum_ns)
}

fn buckets(histogram: &Histogram<u64>, sum_ns: u64) -> Value {
    let mut below = 0;
    let mut bucket = |end: f64, up_to: u64| {
        let inside = up_to - below;
        below = up_to;
        (end, inside)
    };
    let up_to = |bound| histogram.count_between(0, bound);
    let mut buckets: Vec<_> =
        ANSWER_BOUNDS_NS.into_iter().map(|bound| bucket(seconds(bound), up_to(bound))).collect();
    let count = histogram.len();
    buckets.push(bucket(f64::INFINITY, count));
    Value::Times { sum: seconds(sum_ns), count, buckets }
}

fn traffic(metrics: &Metrics) -> Vec<Family> {
    let (traffic, totals) = (&metrics.traffic, metrics.traffic.totals());
    let from = |source: &str, count| (vec![("from", source.to_owned())], count);
    let batches = [
        from("cache", totals.cached_batches),
        from("disk", totals.fetched_batches.saturating_sub(totals.cached_batches)),
    ];
    let ratio = totals.cached_batches as f64 / totals.fetched_batches.max(1) as f64;
    let bytes = || Some(Unit::Bytes);
    vec![
        gauge("connections", "Open client connections.", None, one(traffic.connected())),
        counter("connections_accepted", "Client connections accepted.", None, one(traffic.connections.get())),
        counter(
            "connections_refused",
            "Client connections refused because of limits.connections_max or the limit on open files.",
            None,
            one(traffic.connections_refused.get()),
        ),
        counter("received", "Request bytes received.", bytes(), one(traffic.received_bytes.get())),
        counter("sent", "Response bytes sent.", bytes(), one(traffic.sent_bytes.get())),
        counter("produced_records", "Records stored for producers.", None, one(totals.produced_records)),
        counter("produced", "Bytes of batches stored for producers.", bytes(), one(totals.produced_bytes)),
        counter("fetched_records", "Records sent to consumers.", None, one(totals.fetched_records)),
        counter("fetched", "Bytes of batches sent to consumers.", bytes(), one(totals.fetched_bytes)),
        counter(
            "fetched_batches",
            "Batches sent to consumers, by source: the tail cache or disk.",
            None,
            batches,
        ),
        Family {
            name: "tail_cache_hit",
            help: "Share of fetched batches served from the tail cache since startup.",
            unit: Some(Unit::Other("ratio".into())),
            kind: MetricType::Gauge,
            series: vec![(Labels::new(), Value::Measure(ratio))],
        },
    ]
}

fn topics(topics: &[TopicFigures]) -> Vec<Family> {
    let count: usize = topics.iter().map(|topic| topic.partitions.len()).sum();
    let apart = count <= SERIES_MAX;
    let (mut logs, mode) = (Vec::new(), |topic: &TopicFigures| ("mode", topic.mode.to_string()));
    for topic in topics.iter().take(SERIES_MAX) {
        let labels = |partition: String| {
            vec![("topic", topic.name.as_ref().to_owned()), ("partition", partition), mode(topic)]
        };
        let ends = topic.partitions.iter().map(|one| (one.index, one.log_start as u64, one.log_end as u64));
        if apart {
            logs.extend(ends.map(|(index, start, end)| (labels(index.to_string()), start, end)));
        } else {
            let (start, end) = ends.fold((0, 0), |sum, (_, start, end)| (sum.0 + start, sum.1 + end));
            logs.push((labels(ALL.to_owned()), start, end));
        }
    }
    let sizes = |bytes: fn(&TopicFigures) -> Option<u64>| {
        topics.iter().take(SERIES_MAX).filter_map(move |topic| {
            let labels = vec![("topic", topic.name.as_ref().to_owned()), mode(topic)];
            Some((labels, bytes(topic)?))
        })
    };
    let starts = logs.iter().map(|(labels, start, _)| (labels.clone(), *start));
    let ends = logs.iter().map(|(labels, _, end)| (labels.clone(), *end));
    vec![
        gauge("topics", "Number of topics.", None, one(topics.len() as u64)),
        gauge("partitions", "Number of partitions in all topics.", None, one(count as u64)),
        gauge("log_start_offset", "First retained offset.", None, starts),
        gauge("log_end_offset", "Offset after the last record visible to consumers.", None, ends),
        gauge(
            "topic_size",
            "Bytes of a topic's batches on local disk.",
            Some(Unit::Bytes),
            sizes(TopicFigures::bytes),
        ),
        gauge(
            "topic_store_size",
            "Bytes of a topic's batches in the object store, after compression.",
            Some(Unit::Bytes),
            sizes(TopicFigures::store_bytes),
        ),
    ]
}

pub(super) fn fetches((sessions, partitions): (usize, usize), memory_bytes: u64) -> [Family; 3] {
    [
        gauge("fetch_memory", "Memory reserved for fetched records.", Some(Unit::Bytes), one(memory_bytes)),
        gauge("fetch_sessions", "Fetch sessions in the cache.", None, one(sessions as u64)),
        gauge("fetch_session_partitions", "Partitions in all fetch sessions.", None, one(partitions as u64)),
    ]
}

fn groups(groups: &[GroupFigures]) -> Vec<Family> {
    let count: usize = groups.iter().map(|group| group.lags.len()).sum();
    let apart = count <= SERIES_MAX;
    let shown = || groups.iter().take(SERIES_MAX);
    let mut lags = Vec::new();
    for group in shown() {
        let labels =
            |topic: &str| vec![("group", group.name.as_ref().to_owned()), ("topic", topic.to_owned())];
        if apart {
            lags.extend(group.lags.iter().map(|(topic, lag)| (labels(topic), *lag)));
        } else {
            lags.push((labels(ALL), group.lags.iter().map(|(_, lag)| lag).sum()));
        }
    }
    let members =
        shown().map(|group| (vec![("group", group.name.as_ref().to_owned())], group.members as u64));
    let states = GROUP_STATES.into_iter().flat_map(|(kind, all)| all.map(|state| (kind, state)));
    let states = states.map(|(kind, state)| {
        let count = groups.iter().filter(|group| (group.kind, group.state) == (kind, state)).count();
        (vec![("type", kind.to_owned()), ("state", state.to_owned())], count as u64)
    });
    vec![
        gauge("consumer_groups", "Number of consumer groups.", None, one(groups.len() as u64)),
        gauge("consumer_groups_by_state", "Consumer groups of a type in a state.", None, states),
        gauge("consumer_group_members", "Members of a consumer group.", None, members),
        gauge(
            "consumer_group_lag_records",
            "Records that a consumer group can still read in a topic.",
            None,
            lags,
        ),
    ]
}

fn tiered_storage(status: &TierStatus) -> Vec<Family> {
    let bytes = || Some(Unit::Bytes);
    vec![
        gauge("history_objects", "Objects in tiered storage.", None, one(status.objects)),
        gauge("history_size", "Bytes in tiered storage.", bytes(), one(status.object_bytes)),
        gauge(
            "history_backlog",
            "Bytes waiting to be uploaded to tiered storage.",
            bytes(),
            one(status.backlog_bytes),
        ),
        Family {
            name: "history_pressure",
            help: "Upload backlog as a fraction of its limit. Backpressure starts at 0.95; alert at 0.8.",
            unit: Some(Unit::Other("ratio".into())),
            kind: MetricType::Gauge,
            series: vec![(Labels::new(), Value::Measure(status.pressure))],
        },
        counter("history_uploaded", "Bytes uploaded to tiered storage.", bytes(), one(status.uploaded_bytes)),
        counter(
            "history_failures",
            "Tiered storage operations that failed and were retried.",
            None,
            one(status.failures),
        ),
        counter(
            "history_damaged_objects",
            "Corrupt objects found. Each is replaced if its records are still on disk.",
            None,
            one(status.damaged_objects),
        ),
    ]
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::admin::survey::PartitionFigures;

    fn topic(name: &str, partitions: i32) -> TopicFigures {
        let partition =
            |index| PartitionFigures { index, log_start: 1, log_end: 10, bytes: None, store_bytes: None };
        TopicFigures {
            name: name.into(),
            mode: Default::default(),
            partitions: (0..partitions).map(partition).collect(),
        }
    }

    fn series(families: &[Family], name: &str) -> Vec<String> {
        let family = families.iter().find(|family| family.name == name).unwrap();
        family.series.iter().map(|series| format!("{series:?}")).collect()
    }

    #[test]
    fn partitions_are_added_up_where_there_are_too_many() {
        let few = topics(&[topic("a", 2), topic("b", 1)]);
        assert_eq!(series(&few, "log_end_offset").len(), 3);
        let many = topics(&[topic("a", SERIES_MAX as i32), topic("b", 2)]);
        let ends = series(&many, "log_end_offset");
        assert_eq!(ends[1], r#"([("topic", "b"), ("partition", "all"), ("mode", "local")], Level(20))"#);
        assert_eq!((ends.len(), series(&many, "partitions")[0].as_str()), (2, "([], Level(5002))"));
    }

    #[test]
    fn every_answer_is_in_one_bucket() {
        let mut histogram = hdrhistogram::Histogram::new(2).unwrap();
        for ns in [1, 99_000, 100_000, 101_000, 250_000, 7_000_000, 60_000_000_000] {
            histogram.record(ns).unwrap();
        }
        let figures = ApiFigures { name: "Produce", begun: 9, sum_ns: 1_500_000_000, histogram };
        let Value::Times { sum, count, buckets } = times(&figures) else { panic!("no times") };
        assert_eq!((sum, count, buckets.iter().map(|(_, inside)| inside).sum()), (1.5, 7, 7));
        assert_eq!((buckets.len(), buckets.last()), (ANSWER_BOUNDS_NS.len() + 1, Some(&(f64::INFINITY, 1))));
    }
}
