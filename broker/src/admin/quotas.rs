//! The metrics of client quotas.

use prometheus_client::metrics::MetricType;
use prometheus_client::registry::Unit;

use crate::admin::exposition::{Family, Value};
use crate::admin::families::{counter, gauge, one};
use crate::quotas::{Quotas, Rate};

pub(super) fn families(quotas: &Quotas) -> [Family; 3] {
    let each = || Rate::ALL.map(|rate| (vec![("quota", rate.name().to_owned())], quotas.throttled(rate)));
    let requests = each().map(|(labels, throttled)| (labels, throttled.requests.get()));
    let seconds = each().map(|(labels, throttled)| (labels, Value::Total(throttled.ms.get() as f64 / 1e3)));
    let entities = one(quotas.entity_count() as u64);
    [
        gauge("quota_entities", "Users, client ids and pairs of them that have a quota.", None, entities),
        counter(
            "quota_throttled_requests",
            "Requests after which a quota paused the connection.",
            None,
            requests,
        ),
        Family {
            name: "quota_throttled",
            help: "Time for which quotas paused connections.",
            unit: Some(Unit::Seconds),
            kind: MetricType::Counter,
            series: seconds.into(),
        },
    ]
}
