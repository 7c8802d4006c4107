//! The command that changes quotas.

use std::collections::BTreeSet;
use std::num::NonZeroU64;

use kafka_protocol::ResponseError;
use serde::{Deserialize, Serialize};

use super::entity::{Entity, KEYS, Rate};
use crate::metadata::{Change, Command, Draft, Refusals, refusals};
use crate::refusal::Refusal;

pub(crate) const ENTITIES_MAX: usize = 10_000;

/// New values for some of an entity's quotas. None removes one.
pub(super) type Edit = (Entity, Vec<(Rate, Option<NonZeroU64>)>);

/// Each entity appears once.
#[derive(Serialize, Deserialize)]
pub(crate) struct AlterQuotas {
    pub(super) edits: Vec<Edit>,
    pub(super) only_check: bool,
}

impl Command for AlterQuotas {
    const NAME: &'static str = "alter-quotas";
    type Output = Refusals;

    fn validate(&self, draft: &mut Draft<'_>) -> Refusals {
        let entities = draft.names(KEYS).filter_map(|name| Some(name.split_once('/')?.1));
        let mut room = ENTITIES_MAX.saturating_sub(BTreeSet::from_iter(entities).len());
        refusals(&self.edits, |(entity, values)| {
            let exists = Rate::ALL.into_iter().any(|rate| draft.get::<u64>(&entity.key(rate)).is_some());
            if !exists && values.iter().any(|(_, value)| value.is_some()) {
                room = room.checked_sub(1).ok_or_else(|| {
                    let why =
                        format!("the limit of {ENTITIES_MAX} entities with quotas is reached: use defaults");
                    Refusal::new(ResponseError::PolicyViolation, why)
                })?;
            }
            for (rate, value) in values.iter().filter(|_| !self.only_check) {
                draft.write(match value {
                    Some(value) => Change::put(entity.key(*rate), value),
                    None => Change::delete(entity.key(*rate)),
                });
            }
            Ok(())
        })
    }
}
