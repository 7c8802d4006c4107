//! `/metrics`: figures as text, for Prometheus and all that reads its format (OpenMetrics 1.0).

use std::fmt;

use axum::extract::State;
use axum::http::StatusCode;
use axum::http::header::CONTENT_TYPE;
use axum::response::{IntoResponse, Response};
use prometheus_client::collector::Collector;
use prometheus_client::encoding::{DescriptorEncoder, MetricEncoder, NoLabelSet, text};
use prometheus_client::metrics::MetricType;
use prometheus_client::registry::{Registry, Unit};

use crate::admin::families;
use crate::admin::health::Unavailable;
use crate::admin::server::Site;

/// What every name begins with.
const PREFIX: &str = "thalweg";
const FORMAT: &str = "application/openmetrics-text; version=1.0.0; charset=utf-8";

/// Names and values that tell series of a family apart.
pub(super) type Labels = Vec<(&'static str, String)>;

/// A metric in all its series.
#[derive(Debug)]
pub(super) struct Family {
    /// Without [`PREFIX`], and without the unit and `_total` behind it.
    pub name: &'static str,
    pub help: &'static str,
    pub unit: Option<Unit>,
    pub kind: MetricType,
    pub series: Vec<(Labels, Value)>,
}

/// What a series has at the moment.
#[derive(Debug)]
pub(super) enum Value {
    /// Of a counter.
    Count(u64),
    /// Of a counter.
    Total(f64),
    /// Of a gauge.
    Level(u64),
    /// Of a gauge.
    Measure(f64),
    /// Of a histogram, each bucket with its upper end and what is in it alone.
    Times { sum: f64, count: u64, buckets: Vec<(f64, u64)> },
}

#[derive(Debug)]
struct Families(Vec<Family>);

impl Collector for Families {
    fn encode(&self, mut encoder: DescriptorEncoder) -> fmt::Result {
        for family in &self.0 {
            let Family { name, help, unit, kind, series } = family;
            let mut metric = encoder.encode_descriptor(name, help, unit.as_ref(), *kind)?;
            for (labels, value) in series {
                if labels.is_empty() {
                    value.encode(&mut metric)?;
                } else {
                    value.encode(&mut metric.encode_family(labels)?)?;
                }
            }
        }
        Ok(())
    }
}

impl Value {
    fn encode(&self, metric: &mut MetricEncoder<'_>) -> fmt::Result {
        match self {
            Value::Count(count) => metric.encode_counter::<NoLabelSet, _, u64>(count, None),
            Value::Total(total) => metric.encode_counter::<NoLabelSet, _, u64>(total, None),
            Value::Level(level) => metric.encode_gauge(level),
            Value::Measure(measure) => metric.encode_gauge(measure),
            Value::Times { sum, count, buckets } => {
                metric.encode_histogram::<NoLabelSet>(*sum, *count, buckets, None)
            }
        }
    }
}

/// The text of these families.
fn text(families: Vec<Family>) -> Result<String, fmt::Error> {
    let mut registry = Registry::with_prefix(PREFIX);
    registry.register_collector(Box::new(Families(families)));
    let mut out = String::new();
    text::encode(&mut out, &registry)?;
    Ok(out)
}

pub(super) async fn answer(State(site): State<Site>) -> Result<Response, Unavailable> {
    let (broker, survey) = site.look().await?;
    let mut families = families::of(&broker.metrics, &survey);
    families.extend(super::limits::families(&broker, &survey));
    families.extend(super::quotas::families(&broker.quotas));
    families.extend(families::fetches(broker.fetch_sessions.usage(), broker.fetch_memory_bytes()));
    let (help, started) = ("When the broker started, since the Unix epoch.", site.started_seconds);
    families.push(families::gauge("start_time", help, Some(Unit::Seconds), families::one(started)));
    Ok(match text(families) {
        Ok(text) => ([(CONTENT_TYPE, FORMAT)], text).into_response(),
        Err(error) => (StatusCode::INTERNAL_SERVER_ERROR, error.to_string()).into_response(),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn family(kind: MetricType, unit: Option<Unit>, series: Vec<(Labels, Value)>) -> Family {
        Family { name: "eaten", help: "Cakes.", unit, kind, series }
    }

    #[test]
    fn names_carry_the_unit_and_labels_are_escaped() {
        let labels = vec![("by", "a \"b\"\n\\".to_owned())];
        let series = vec![(labels, Value::Count(3))];
        let text = text(vec![family(MetricType::Counter, Some(Unit::Bytes), series)]).unwrap();
        assert!(text.contains("# TYPE thalweg_eaten_bytes counter\n"), "{text}");
        assert!(text.contains("thalweg_eaten_bytes_total{by=\"a \\\"b\\\"\\n\\\\\"} 3\n"), "{text}");
        assert!(text.ends_with("# EOF\n"), "{text}");
    }

    #[test]
    fn buckets_add_up() {
        let buckets = vec![(0.1, 2), (f64::INFINITY, 1)];
        let series = vec![(Labels::new(), Value::Times { sum: 1.5, count: 3, buckets })];
        let text = text(vec![family(MetricType::Histogram, None, series)]).unwrap();
        assert!(text.contains("thalweg_eaten_bucket{le=\"0.1\"} 2\n"), "{text}");
        assert!(text.contains("thalweg_eaten_bucket{le=\"+Inf\"} 3\n"), "{text}");
    }
}
