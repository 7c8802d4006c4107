//! Which version of a request both sides know.

use std::collections::BTreeMap;

use kafka_protocol::messages::{ApiKey, ApiVersionsResponse};
use kafka_protocol::protocol::{Request, VersionRange};

use crate::protocol::Api;

/// The versions of each request that a broker knows.
#[derive(Clone, Debug, Default)]
pub(super) struct Versions(BTreeMap<i16, VersionRange>);

impl From<&ApiVersionsResponse> for Versions {
    fn from(answer: &ApiVersionsResponse) -> Versions {
        let range = |api: &kafka_protocol::messages::api_versions_response::ApiVersion| {
            (api.api_key, VersionRange { min: api.min_version, max: api.max_version })
        };
        Versions(answer.api_keys.iter().map(range).collect())
    }
}

impl Versions {
    /// The highest version that both sides know; else the broker's versions, or that it has none.
    pub(super) fn pick<R: Request>(&self) -> Result<i16, String> {
        let theirs = self.0.get(&R::KEY).ok_or("none")?;
        let both = ours::<R>().intersect(theirs);
        if both.is_empty() { Err(text(*theirs)) } else { Ok(both.max) }
    }
}

/// The codec's versions, up to the last that our broker serves. The client is tested with no later one, and
/// those may need other fields, such as a topic's id in place of its name.
pub(super) fn ours<R: Request>() -> VersionRange {
    let max = Api::of(R::KEY).map_or(i16::MAX, |api| *api.served.end());
    R::VERSIONS.intersect(&VersionRange { min: 0, max })
}

/// A range of versions as people read it.
pub(super) fn text(range: VersionRange) -> String {
    if range.min == range.max {
        format!("version {}", range.min)
    } else {
        format!("versions {} to {}", range.min, range.max)
    }
}

/// The name of a request in Kafka's documentation.
pub(super) fn name<R: Request>() -> String {
    ApiKey::try_from(R::KEY).map_or_else(|()| format!("request {}", R::KEY), |key| format!("{key:?}"))
}

#[cfg(test)]
mod tests {
    use kafka_protocol::messages::{
        CreateTopicsRequest, OffsetCommitRequest, OffsetFetchRequest, TxnOffsetCommitRequest,
    };

    use super::*;

    #[track_caller]
    fn check<R: Request>(theirs: (i16, i16), want: Result<i16, &str>) {
        let versions = Versions([(R::KEY, VersionRange { min: theirs.0, max: theirs.1 })].into());
        assert_eq!(versions.pick::<R>(), want.map_err(str::to_owned));
    }

    #[test]
    fn the_highest_version_that_both_know_is_taken() {
        check::<CreateTopicsRequest>((0, 4), Ok(4));
        check::<CreateTopicsRequest>((5, 99), Ok(7));
        check::<CreateTopicsRequest>((0, 1), Err("versions 0 to 1"));
        check::<CreateTopicsRequest>((99, 99), Err("version 99"));
        assert_eq!(Versions::default().pick::<CreateTopicsRequest>(), Err("none".to_owned()));
    }

    #[test]
    fn no_version_is_taken_that_leaves_out_the_names_of_topics() {
        check::<OffsetCommitRequest>((2, 10), Ok(9));
        check::<OffsetFetchRequest>((1, 10), Ok(9));
        check::<TxnOffsetCommitRequest>((0, 6), Ok(5));
    }
}
