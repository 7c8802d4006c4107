//! UpdateFeatures (KIP-584). Each release has fixed levels, so only a request for those succeeds.

use kafka_protocol::ResponseError;
use kafka_protocol::messages::update_features_request::FeatureUpdateKey;
use kafka_protocol::messages::update_features_response::UpdatableFeatureResult;
use kafka_protocol::messages::{UpdateFeaturesRequest, UpdateFeaturesResponse};

use crate::protocol::FEATURES;
use crate::refusal::{Refusal, outcome};
use crate::requests::Call;
use crate::security::{Operation, Resource};

pub(super) fn answer(call: &Call, request: &UpdateFeaturesRequest) -> UpdateFeaturesResponse {
    let (code, message) = outcome(match call.access.allows(Operation::Alter, Resource::Cluster) {
        true => request.feature_updates.iter().try_for_each(check),
        false => Err(Refusal::of(ResponseError::ClusterAuthorizationFailed)),
    });
    // As in Kafka 4, one error fails the whole request.
    let results = request.feature_updates.iter().filter(|_| code == 0).map(|update| {
        UpdatableFeatureResult::default().with_feature(update.feature.clone()).with_error_message(None)
    });
    let response = UpdateFeaturesResponse::default().with_error_code(code).with_error_message(message);
    response.with_results(results.collect())
}

fn check(update: &FeatureUpdateKey) -> Result<(), Refusal> {
    let (name, wanted) = (update.feature.as_str(), update.max_version_level);
    let why = match FEATURES.iter().find(|feature| feature.0 == name).map_or(0, |feature| feature.2) {
        level if level == wanted => return Ok(()),
        0 => format!("Thalweg does not support the feature {name:?}"),
        level => {
            format!("{name} is fixed at level {level} in this release of Thalweg, and cannot be {wanted}")
        }
    };
    Err(Refusal::new(ResponseError::InvalidUpdateVersion, why))
}
