//! `thalweg quota list`.

use std::io::Write;
use std::process::ExitCode;

use kafka_protocol::messages::DescribeClientQuotasRequest;
use kafka_protocol::messages::describe_client_quotas_response::EntryData;
use serde::Serialize;
use thalweg_broker::client::{Cluster, To};

use crate::broker::{BrokerArgs, Checked};
use crate::commands::quota::entity::{Entity, Rate};
use crate::global::Global;
use crate::terminal::output::{Out, remark, table};

/// An entity's quotas, in bytes per second.
#[derive(Serialize)]
pub(super) struct Quota {
    #[serde(flatten)]
    pub(super) entity: Entity,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) producer_byte_rate: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) consumer_byte_rate: Option<u64>,
}

impl Quota {
    fn of(entry: &EntryData) -> Option<Quota> {
        let parts = entry.entity.iter().map(|part| (&*part.entity_type, part.entity_name.as_deref()));
        let value =
            |rate: Rate| entry.values.iter().find(|it| *it.key == *rate.key()).map(|it| it.value as u64);
        Some(Quota {
            entity: Entity::new(parts)?,
            producer_byte_rate: value(Rate::Producer),
            consumer_byte_rate: value(Rate::Consumer),
        })
    }

    /// The rates that are set.
    pub(super) fn rates(&self) -> impl Iterator<Item = (Rate, u64)> + use<> {
        let all = [(Rate::Producer, self.producer_byte_rate), (Rate::Consumer, self.consumer_byte_rate)];
        all.into_iter().filter_map(|(rate, value)| Some((rate, value?)))
    }
}

pub(super) async fn quotas(cluster: &mut Cluster) -> anyhow::Result<Vec<Quota>> {
    let response = cluster.call(To::Controller, &DescribeClientQuotasRequest::default()).await?;
    Checked(response.error_code, response.error_message.as_ref()).or_say(|| "quotas".to_owned())?;
    let mut found = Vec::from_iter(response.entries.iter().flatten().filter_map(Quota::of));
    found.sort_by(|a, b| a.entity.cmp(&b.entity));
    Ok(found)
}

pub(super) fn run(global: &Global, broker: &BrokerArgs) -> anyhow::Result<ExitCode> {
    let found = broker.run(async |cluster| quotas(cluster).await)?;
    let mut out = Out::new()?;
    if global.json {
        found.iter().try_for_each(|quota| out.json(quota))?;
    } else if found.is_empty() {
        remark(format_args!("no quotas yet; set one with `thalweg quota set`"));
    } else {
        let cell = |rate: Option<u64>| rate.map_or("-".to_owned(), |rate| rate.to_string());
        let rows = found.iter().map(|quota| {
            let [user, client_id] = quota.entity.cells();
            [user, client_id, cell(quota.producer_byte_rate), cell(quota.consumer_byte_rate)]
        });
        table(&mut out, ["USER", "CLIENT ID", "PRODUCER B/S", "CONSUMER B/S"], &Vec::from_iter(rows))?;
    }
    out.flush()?;
    Ok(ExitCode::SUCCESS)
}
