//! The commands that a cluster's controller accepts from its nodes.

use std::collections::BTreeMap;

use bytes::Bytes;
use thalweg_cluster::image::Image;
use thalweg_cluster::node::Proposal;

use crate::catalog::DeleteSeeds;
use crate::catalog::commands::{
    ApplyMinIsr, ConfigureDefaults, ConfigureTopic, CreateTopic, DeleteTopic, GrowTopic,
};
use crate::catalog::storage::{BeginCopy, SwitchToCopy};
use crate::metadata::{Initialize, SetLogStart, TakeProducerIds, validate_encoded};
use crate::quotas::AlterQuotas;
use crate::security::commands::{AlterUsers, CreateAcls, DeleteAcls};
use crate::topology::Assign;

/// None if the command is unknown or malformed.
pub(super) fn validate(
    command: &str,
    values: &BTreeMap<String, Bytes>,
    image: &Image,
) -> Option<(Proposal, String)> {
    let kinds = [
        validate_encoded::<CreateTopic>,
        validate_encoded::<GrowTopic>,
        validate_encoded::<DeleteTopic>,
        validate_encoded::<ConfigureTopic>,
        validate_encoded::<ConfigureDefaults>,
        validate_encoded::<ApplyMinIsr>,
        validate_encoded::<BeginCopy>,
        validate_encoded::<SwitchToCopy>,
        validate_encoded::<SetLogStart>,
        validate_encoded::<Assign>,
        validate_encoded::<CreateAcls>,
        validate_encoded::<DeleteAcls>,
        validate_encoded::<AlterUsers>,
        validate_encoded::<AlterQuotas>,
        validate_encoded::<TakeProducerIds>,
        validate_encoded::<DeleteSeeds>,
        validate_encoded::<Initialize>,
    ];
    kinds.into_iter().find_map(|validate| validate(command, values, image))
}

/// Each command is followed by its response. Nodes of different releases exchange these, so never change one.
#[test]
fn the_golden_commands_get_the_golden_responses() {
    let (mut values, image) = (BTreeMap::new(), Image::of_single_node(1));
    let mut lines = include_str!("../../tests/golden/commands.txt").lines();
    while let Some((command, expected)) = lines.next().zip(lines.next()) {
        let (proposal, response) = validate(command, &values, &image).expect(command);
        assert_eq!(response, expected);
        for record in proposal.records {
            values.remove(&record.key);
            values.extend(record.value.map(|value| (record.key, value)));
        }
    }
}
