//! The commands that a cluster's controller accepts from its nodes.

use std::collections::BTreeMap;

use bytes::Bytes;
use thalweg_cluster::image::Image;
use thalweg_cluster::node::Proposal;

use crate::catalog::NoteProducers;
use crate::catalog::commands::{ConfigureDefaults, ConfigureTopic, CreateTopic, DeleteTopic, GrowTopic};
use crate::metadata::{Initialize, SetLogStart, TakeProducerIds, validate_encoded};
use crate::quotas::AlterQuotas;
use crate::security::commands::{AlterUsers, CreateAcls, DeleteAcls};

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
        validate_encoded::<SetLogStart>,
        validate_encoded::<CreateAcls>,
        validate_encoded::<DeleteAcls>,
        validate_encoded::<AlterUsers>,
        validate_encoded::<AlterQuotas>,
        validate_encoded::<TakeProducerIds>,
        validate_encoded::<NoteProducers>,
        validate_encoded::<Initialize>,
    ];
    kinds.into_iter().find_map(|validate| validate(command, values, image))
}
