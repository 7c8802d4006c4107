//! `/debug/latency`: how long things take, for a person who asks why.

use std::collections::BTreeMap;

use axum::Json;
use axum::extract::State;
use serde::Serialize;
use thalweg::detail::Latency;

use crate::admin::health::Unavailable;
use crate::admin::server::Site;
use crate::metrics::latency;

/// What a histogram is asked for besides [`Latency`], to draw it.
const QUANTILES: [f64; 12] = [0.0, 0.1, 0.25, 0.5, 0.75, 0.9, 0.95, 0.99, 0.995, 0.999, 0.9999, 1.0];

/// All times since the start.
#[derive(Serialize)]
pub(super) struct Latencies {
    /// The stages of an append, by shard. One sample a record.
    appends: Vec<Stages>,
    /// The wait of hybrid and diskless batches for the object store. One sample a batch.
    store: Option<Latency>,
    /// From a request to its answer, by API.
    requests: BTreeMap<&'static str, Answers>,
}

#[derive(Serialize)]
struct Stages {
    shard: u16,
    queue: Latency,
    group: Latency,
    device: Latency,
    publish: Latency,
}

#[derive(Serialize)]
struct Answers {
    count: u64,
    mean_ns: f64,
    #[serde(flatten)]
    latency: Latency,
    /// Quantile and nanoseconds.
    quantiles: Vec<(f64, u64)>,
}

pub(super) async fn answer(State(site): State<Site>) -> Result<Json<Latencies>, Unavailable> {
    let (broker, survey) = site.look().await?;
    let appends = survey.shards.iter().map(|stats| Stages {
        shard: stats.shard,
        queue: stats.queue,
        group: stats.group,
        device: stats.device,
        publish: stats.publish,
    });
    let requests = broker.metrics.requests.figures().into_iter().filter_map(|figures| {
        let histogram = &figures.histogram;
        let answers = Answers {
            count: histogram.len(),
            mean_ns: histogram.mean(),
            latency: latency(histogram)?,
            quantiles: QUANTILES.map(|at| (at, histogram.value_at_quantile(at))).into(),
        };
        Some((figures.name, answers))
    });
    let store = survey.store_waits.as_ref().and_then(|waits| latency(&waits.histogram));
    Ok(Json(Latencies { appends: appends.collect(), store, requests: requests.collect() }))
}
