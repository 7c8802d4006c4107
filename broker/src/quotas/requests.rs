//! DescribeClientQuotas and AlterClientQuotas (KIP-546).

use std::num::NonZeroU64;
use std::sync::Arc;

use kafka_protocol::ResponseError;
use kafka_protocol::messages::alter_client_quotas_request::{EntryData, OpData};
use kafka_protocol::messages::describe_client_quotas_request::ComponentData;
use kafka_protocol::messages::{
    AlterClientQuotasRequest, AlterClientQuotasResponse, DescribeClientQuotasRequest,
    DescribeClientQuotasResponse, alter_client_quotas_response as altered,
    describe_client_quotas_response as described,
};

use super::command::{AlterQuotas, Edit};
use super::entity::{CLIENT_ID, Entity, IP, Rate, USER};
use super::table::{Quotas, Rates};
use crate::refusal::{Refusal, duplicates, outcome};
use crate::security::requests::check_cluster;
use crate::security::{Access, Operation};

/// How a component of a filter matches.
const EXACT: i8 = 0;
const DEFAULT: i8 = 1;
const ANY: i8 = 2;

/// Kafka's other quotas.
const UNSUPPORTED: [&str; 3] = ["request_percentage", "controller_mutation_rate", "connection_creation_rate"];

pub(crate) fn describe_client_quotas(
    quotas: &Quotas,
    access: &Access,
    request: &DescribeClientQuotasRequest,
) -> DescribeClientQuotasResponse {
    let (response, filter) = (DescribeClientQuotasResponse::default(), &request.components);
    if let Err(refusal) =
        check_cluster(access, Operation::DescribeConfigs).and_then(|()| check_filter(filter))
    {
        let response = response.with_entries(None).with_error_code(refusal.code());
        return response.with_error_message(refusal.message());
    }
    let matches = |entity: &Entity| {
        let has = |wanted: &ComponentData| {
            entity.parts().any(|(kind, name)| {
                *kind == *wanted.entity_type && (wanted.match_type == ANY || name == wanted._match.as_deref())
            })
        };
        filter.iter().all(has) && (!request.strict || entity.parts().count() == filter.len())
    };
    let entities = quotas.entities();
    let entries = entities.iter().filter(|(entity, _)| matches(entity)).map(describe);
    response.with_error_message(None).with_entries(Some(entries.collect()))
}

fn check_filter(filter: &[ComponentData]) -> Result<(), Refusal> {
    // There are three types, so this ends by the fourth component.
    for (at, component) in filter.iter().enumerate() {
        let kind = &*component.entity_type;
        if kind.is_empty() {
            return Err(Refusal::invalid("the filter has an empty entity type"));
        } else if ![USER, CLIENT_ID, IP].contains(&kind) {
            let why = format!("unknown entity type {kind:?}: use user or client-id");
            return Err(Refusal::new(ResponseError::UnsupportedVersion, why));
        } else if filter[..at].iter().any(|earlier| *earlier.entity_type == *kind) {
            return Err(Refusal::invalid(format!("the filter has more than one {kind}")));
        } else if kind == IP && filter.len() > 1 {
            return Err(Refusal::invalid("a filter cannot combine ip with other entity types"));
        } else if !matches!(
            (component.match_type, &component._match),
            (EXACT, Some(_)) | (DEFAULT | ANY, None)
        ) {
            return Err(Refusal::invalid("the match type must be 0 with a name, or 1 or 2 without one"));
        }
    }
    Ok(())
}

fn describe((entity, rates): (&Entity, &Rates)) -> described::EntryData {
    let parts = entity.parts().map(|(kind, name)| {
        let part = described::EntityData::default().with_entity_type(kind.into());
        part.with_entity_name(name.map(|name| name.to_owned().into()))
    });
    let values = Rate::ALL.into_iter().filter_map(|rate| {
        let value = rates[rate as usize]?.get() as f64;
        Some(described::ValueData::default().with_key(rate.name().into()).with_value(value))
    });
    described::EntryData::default().with_entity(parts.collect()).with_values(values.collect())
}

/// Each entity has its own result.
pub(crate) async fn alter_client_quotas(
    quotas: &Arc<Quotas>,
    access: &Access,
    request: AlterClientQuotasRequest,
) -> AlterClientQuotasResponse {
    let allowed = access.refresh(&quotas.journal).await.and(check_cluster(access, Operation::AlterConfigs));
    let edits =
        Vec::from_iter(request.entries.iter().map(|entry| allowed.clone().and_then(|()| edit(entry))));
    let repeated = duplicates(edits.iter().flatten().map(|(entity, _)| entity));
    let edits = Vec::from_iter(edits.iter().map(|edit| match edit {
        Ok((entity, _)) if repeated.contains(entity) => {
            Err(Refusal::invalid("the entity appears more than once in the request"))
        }
        edit => edit.clone(),
    }));
    let only_check = request.validate_only;
    let results = quotas.journal.execute_each(edits, |edits| AlterQuotas { edits, only_check }).await;
    let entries = request.entries.into_iter().zip(results).map(|(entry, result)| {
        let parts = entry.entity.into_iter().map(|part| {
            altered::EntityData::default()
                .with_entity_type(part.entity_type)
                .with_entity_name(part.entity_name)
        });
        let (code, message) = outcome(result);
        altered::EntryData::default()
            .with_entity(parts.collect())
            .with_error_code(code)
            .with_error_message(message)
    });
    AlterClientQuotasResponse::default().with_entries(entries.collect())
}

fn edit(entry: &EntryData) -> Result<Edit, Refusal> {
    let parts = entry.entity.iter().map(|part| (&*part.entity_type, part.entity_name.as_deref()));
    let entity = Entity::new(parts).map_err(Refusal::invalid)?;
    if let Some(key) = duplicates(entry.ops.iter().map(|op| &*op.key)).into_iter().next() {
        return Err(Refusal::invalid(format!("quota {key:?} appears more than once for the entity")));
    }
    let mut values = Vec::new();
    for op in &entry.ops {
        match Rate::named(&op.key) {
            Some(rate) if op.remove => values.push((rate, None)),
            Some(rate) => values.push((rate, Some(bytes_per_second(op)?))),
            // As in Kafka, removing what is not set succeeds.
            None if op.remove => {}
            None => {
                let what = if UNSUPPORTED.contains(&&*op.key) { "is not supported" } else { "is unknown" };
                let key = &*op.key;
                return Err(Refusal::invalid(format!(
                    "quota {key:?} {what}: use producer_byte_rate or consumer_byte_rate"
                )));
            }
        }
    }
    Ok((entity, values))
}

fn bytes_per_second(op: &OpData) -> Result<NonZeroU64, Refusal> {
    let is_valid = (1.0..=i64::MAX as f64).contains(&op.value) && op.value.fract() <= 1e-6;
    NonZeroU64::new(op.value as u64).filter(|_| is_valid).ok_or_else(|| {
        Refusal::invalid(format!(
            "{} must be a whole number from 1 to {}, not {:?}",
            &*op.key,
            i64::MAX,
            op.value
        ))
    })
}
