//! Metrics of idempotent producers and transactions.

use prometheus_client::metrics::MetricType;
use prometheus_client::registry::Unit;

use crate::admin::exposition::{Family, Value};
use crate::admin::families::{counter, gauge, one};
use crate::transactions::TransactionFigures;

pub(super) fn producers((known, evicted): (u64, u64)) -> [Family; 2] {
    [
        gauge("producers", "Idempotent producers, counted once for each replica.", None, one(known)),
        counter(
            "producers_evicted",
            "Producers that were forgotten before they expired.",
            None,
            one(evicted),
        ),
    ]
}

pub(super) fn families(figures: &TransactionFigures) -> Vec<Family> {
    let label = |key, value: &str| vec![(key, value.to_owned())];
    let ended = ["committed", "aborted", "timed_out"].map(|outcome| label("outcome", outcome));
    let ages = [("coordinator", figures.oldest_ms), ("partition", figures.oldest_in_partition_ms)];
    let ages = ages.map(|(place, ms)| (label("observer", place), Value::Measure(ms as f64 / 1e3)));
    vec![
        gauge("transactional_ids", "Transactional ids that this broker coordinates.", None, one(figures.ids)),
        counter(
            "transactional_ids_evicted",
            "Idle transactional ids that were forgotten before they expired, to make room.",
            None,
            one(figures.evicted),
        ),
        gauge(
            "transactions_open",
            "Open transactions that this broker coordinates.",
            None,
            one(figures.open),
        ),
        gauge(
            "transactions_memory",
            "Memory counted in transactions.bytes_max.",
            Some(Unit::Bytes),
            one(figures.bytes),
        ),
        counter(
            "transactions_ended",
            "Transactions that have ended.",
            None,
            ended.into_iter().zip(figures.ended),
        ),
        Family {
            name: "transaction_oldest",
            help: "Age of the oldest open transaction; 0 if there is none.",
            unit: Some(Unit::Seconds),
            kind: MetricType::Gauge,
            series: ages.into(),
        },
    ]
}
