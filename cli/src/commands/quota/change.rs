//! `thalweg quota set` and `thalweg quota delete`.

use std::process::ExitCode;

use anyhow::anyhow;
use kafka_protocol::messages::AlterClientQuotasRequest;
use kafka_protocol::messages::alter_client_quotas_request::{EntityData, EntryData, OpData};
use serde::Serialize;
use thalweg_broker::client::{Cluster, To};

use crate::broker::{BrokerArgs, Checked};
use crate::commands::quota::entity::{Entity, Rate};
use crate::commands::quota::list::{Quota, quotas};
use crate::global::Global;
use crate::terminal::ask::Consent;
use crate::terminal::errors::WithHint;
use crate::terminal::output::print_result;
use crate::values::size;

/// Arguments of `thalweg quota set`.
#[derive(Debug, clap::Args)]
pub(crate) struct SetArgs {
    #[command(flatten)]
    entity: Entity,
    #[command(flatten)]
    rates: Rates,
}

#[derive(Debug, clap::Args)]
#[group(required = true, multiple = true)]
struct Rates {
    /// Bytes per second that may be produced to each broker, such as 10MiB
    #[arg(long, value_name = "RATE", value_parser = size::bytes_per_second)]
    producer_byte_rate: Option<u64>,
    /// Bytes per second that may be fetched from each broker, such as 10MiB
    #[arg(long, value_name = "RATE", value_parser = size::bytes_per_second)]
    consumer_byte_rate: Option<u64>,
}

/// Arguments of `thalweg quota delete`.
#[derive(Debug, clap::Args)]
pub(crate) struct DeleteArgs {
    #[command(flatten)]
    entity: Entity,
    /// Delete this rate and keep the other
    #[arg(long, value_name = "QUOTA", value_enum)]
    only: Option<Rate>,
    #[command(flatten)]
    consent: Consent,
}

/// For `--json`.
#[derive(Serialize)]
struct Deleted<'a> {
    #[serde(flatten)]
    entity: &'a Entity,
    deleted: &'a [&'static str],
}

pub(super) fn set(global: &Global, broker: &BrokerArgs, args: &SetArgs) -> anyhow::Result<ExitCode> {
    let (entity, Rates { producer_byte_rate, consumer_byte_rate }) = (&args.entity, &args.rates);
    let (producer_byte_rate, consumer_byte_rate) = (*producer_byte_rate, *consumer_byte_rate);
    let quota = Quota { entity: entity.clone(), producer_byte_rate, consumer_byte_rate };
    let ops = quota.rates().map(|(rate, value)| op(rate.key()).with_value(value as f64));
    broker.run(async |cluster| alter(cluster, entity, ops.collect()).await)?;
    let rates = Vec::from_iter(quota.rates().map(|(rate, value)| format!("{}={value}", rate.key())));
    print_result(global, &quota, format_args!("set {} for {entity}", rates.join(" and ")))?;
    Ok(ExitCode::SUCCESS)
}

pub(super) fn delete(global: &Global, broker: &BrokerArgs, args: &DeleteArgs) -> anyhow::Result<ExitCode> {
    let entity = &args.entity;
    let deleted = broker.run(async |cluster| {
        let found = quotas(cluster).await?.into_iter().filter(|quota| quota.entity == *entity);
        let rates = found.flat_map(|quota| quota.rates()).map(|(rate, _)| rate);
        let keys = Vec::from_iter(rates.filter(|rate| args.only.is_none_or(|it| it == *rate)).map(Rate::key));
        if keys.is_empty() {
            return Err(anyhow!("there is no {} for {entity}", args.only.map_or("quota", Rate::key)))
                .hint("`thalweg quota list` shows the existing quotas");
        }
        args.consent
            .require(&format!("Delete {} for {entity}?", keys.join(" and ")), "no quota was deleted")?;
        alter(cluster, entity, keys.iter().map(|key| op(key).with_remove(true)).collect()).await?;
        Ok(keys)
    })?;
    let text = format!("deleted {} for {entity}", deleted.join(" and "));
    print_result(global, &Deleted { entity, deleted: &deleted }, text)?;
    Ok(ExitCode::SUCCESS)
}

fn op(key: &'static str) -> OpData {
    OpData::default().with_key(key.into())
}

async fn alter(cluster: &mut Cluster, entity: &Entity, ops: Vec<OpData>) -> anyhow::Result<()> {
    let parts = entity.parts().map(|(kind, name)| {
        let name = name.map(|name| name.to_owned().into());
        EntityData::default().with_entity_type(kind.into()).with_entity_name(name)
    });
    let entry = EntryData::default().with_entity(parts.collect()).with_ops(ops);
    let request = AlterClientQuotasRequest::default().with_entries(vec![entry]);
    for result in cluster.call(To::Controller, &request).await?.entries {
        Checked(result.error_code, result.error_message.as_ref())
            .or_not(format_args!("the quota of {entity}"), "changed")?;
    }
    Ok(())
}
