//! Metrics of hybrid and diskless topics, by mode.

use prometheus_client::registry::Unit;
use thalweg_remote::modes::ModeStats;

use crate::admin::exposition::{Family, Labels};
use crate::admin::families::{counter, gauge};
use crate::admin::remote::{self, Names};

const REQUESTS: Names = [
    ("storage_request_duration", "Latency of a storage mode's successful object store requests."),
    ("storage_retries", "A storage mode's object store requests that were retries of a failed one."),
    ("storage_errors", "A storage mode's failed object store requests, including retries."),
];

pub(super) fn families(modes: &[ModeStats]) -> Vec<Family> {
    if modes.is_empty() {
        return Vec::new();
    }
    let mode = |stats: &ModeStats| ("mode", stats.mode.to_string());
    let each = |figure: fn(&ModeStats) -> u64| modes.iter().map(move |it| (vec![mode(it)], figure(it)));
    let (mut operations, mut transferred) = (Vec::new(), Vec::new());
    for stats in modes {
        let segments = stats.tier_requests.as_ref().map(|(requests, bytes)| ("segments", requests, bytes));
        for (component, requests, bytes) in
            [("wal", &stats.wal_requests, &stats.wal_bytes)].into_iter().chain(segments)
        {
            let labels = |key, value: &str| -> Labels {
                vec![mode(stats), ("component", component.to_owned()), (key, value.to_owned())]
            };
            operations.extend(
                requests.operations.iter().map(|(it, figures)| (labels("operation", it.label()), figures)),
            );
            transferred.extend([
                (labels("direction", "sent"), bytes[0]),
                (labels("direction", "received"), bytes[1]),
            ]);
        }
    }
    let bytes = || Some(Unit::Bytes);
    let mut families = vec![
        counter("storage_transferred", "Bytes to and from the object store.", bytes(), transferred),
        gauge(
            "storage_buffer",
            "Records that wait for the object store.",
            bytes(),
            each(|it| it.wal.buffer_bytes),
        ),
        counter("storage_flushes", "WAL objects committed.", None, each(|it| it.wal.flushes)),
        counter(
            "storage_overflows",
            "Batches refused because the buffer was full.",
            None,
            each(|it| it.wal.overflows),
        ),
        counter("storage_hedges", "Slow uploads that were sent again.", None, each(|it| it.wal.hedges)),
        gauge(
            "storage_unmerged_objects",
            "WAL objects that a restart would replay.",
            None,
            each(|it| it.wal.unmerged_objects),
        ),
        counter(
            "storage_cache_hits",
            "Reads from memory or the local disk.",
            None,
            each(|it| it.wal.cache_hits),
        ),
        counter(
            "storage_cache_misses",
            "Reads from segments in the store.",
            None,
            each(|it| it.wal.cache_misses),
        ),
    ];
    families.extend(remote::of(REQUESTS, &operations));
    families
}
