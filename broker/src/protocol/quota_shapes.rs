//! What the requests about quotas and their responses consist of: see `shapes.rs`.

use super::shapes::{Field, fixed, list, text};

const ENTITY: Field = list("entity", &[text("entity_type"), text("entity_name")]);
const THROTTLE: Field = fixed("throttle_time_ms", 4);
const ERROR: Field = fixed("error_code", 2);
const MESSAGE: Field = text("error_message");

pub(super) const DESCRIBE: &[Field] =
    &[list("components", &[text("entity_type"), fixed("match_type", 1), text("match")]), fixed("strict", 1)];
pub(super) const ALTER: &[Field] = &[
    list("entries", &[ENTITY, list("ops", &[text("key"), fixed("value", 8), fixed("remove", 1)])]),
    fixed("validate_only", 1),
];

pub(super) const DESCRIBED: &[Field] = &[
    THROTTLE,
    ERROR,
    MESSAGE,
    list("entries", &[ENTITY, list("values", &[text("key"), fixed("value", 8)])]),
];
pub(super) const ALTERED: &[Field] = &[THROTTLE, list("entries", &[ERROR, MESSAGE, ENTITY])];
