//! Commands, and the state that they are validated against.

use std::collections::BTreeMap;
use std::ops::Bound;

use bytes::Bytes;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use thalweg_cluster::controller::Request;
use thalweg_cluster::image::Image;
use thalweg_cluster::node::Proposal;

use crate::metadata::Change;
use crate::refusal::Refusal;

/// A request to change the metadata. It carries all that its validation needs beside the metadata. Nodes send
/// it to each other as JSON, so a new command or field needs a new feature level.
pub(crate) trait Command: Serialize + DeserializeOwned + Send + Sync + 'static {
    const NAME: &'static str;
    type Output: Serialize + DeserializeOwned + Send + 'static;

    /// Checks the command, and drafts the changes for as much of it as is valid. It has no other effect. The
    /// controller does nothing else meanwhile, so the work must be bounded.
    fn validate(&self, draft: &mut Draft<'_>) -> Self::Output;

    /// The result, given which of the drafted [assignments](Draft::assign) the controller has refused.
    fn finish(output: Self::Output, refusals: Refusals) -> Result<Self::Output, Refusal> {
        refusals.into_values().next().map_or(Ok(output), Err)
    }
}

/// The items of a command that were refused, by index.
pub(crate) type Refusals = BTreeMap<usize, Refusal>;

/// Validates the items of a command one by one.
pub(crate) fn refusals<I>(items: &[I], mut validate: impl FnMut(&I) -> Result<(), Refusal>) -> Refusals {
    items.iter().enumerate().filter_map(|(at, item)| Some((at, validate(item).err()?))).collect()
}

pub(super) type Values = BTreeMap<String, Bytes>;

/// The controller's state before a command, and the changes that the command makes.
pub(crate) struct Draft<'a> {
    values: &'a Values,
    /// The nodes, and in a cluster the assignments of the partitions.
    pub image: &'a Image,
    proposal: Proposal,
}

impl<'a> Draft<'a> {
    pub(crate) fn get<T: DeserializeOwned>(&self, key: &str) -> Option<T> {
        serde_json::from_slice(self.values.get(key)?).ok()
    }

    /// What follows `prefix` in each key that starts with it.
    pub(crate) fn names(&self, prefix: &'a str) -> impl Iterator<Item = &'a str> + use<'a> {
        names(self.values, prefix)
    }

    /// How many of `wanted` new keys with `prefix` fit a limit. It counts keys only if the limit may be near.
    pub(crate) fn room(&self, prefix: &'a str, limit: usize, wanted: usize) -> usize {
        if self.values.len() + wanted <= limit {
            wanted
        } else {
            wanted.min(limit.saturating_sub(self.names(prefix).count()))
        }
    }

    pub(crate) fn write(&mut self, change: Change) {
        self.proposal.records.push(change.into());
    }

    pub(crate) fn delete_all(&mut self, prefix: String) {
        self.proposal.delete_prefixes.push(prefix);
    }

    /// Changes the assignments of partitions, which only a cluster has.
    pub(crate) fn assign(&mut self, request: Request) {
        self.proposal.requests.push(request);
    }
}

pub(super) fn names<'a>(values: &'a Values, prefix: &'a str) -> impl Iterator<Item = &'a str> + use<'a> {
    let from = values.range::<str, _>((Bound::Included(prefix), Bound::Unbounded));
    from.map_while(move |(key, _)| key.strip_prefix(prefix))
}

pub(super) fn validate<C: Command>(command: &C, values: &Values, image: &Image) -> (Proposal, C::Output) {
    let mut draft = Draft { values, image, proposal: Proposal::default() };
    let output = command.validate(&mut draft);
    (draft.proposal, output)
}

pub(super) fn to_json(value: &impl Serialize) -> String {
    serde_json::to_string(value).expect("commands and their outputs serialize to JSON")
}

pub(super) fn encode<C: Command>(command: &C) -> String {
    format!("{} {}", C::NAME, to_json(command))
}

/// Validates a command that a node has sent, if it is a `C`.
pub(crate) fn validate_encoded<C: Command>(
    encoded: &str,
    values: &Values,
    image: &Image,
) -> Option<(Proposal, String)> {
    let command: C = serde_json::from_str(encoded.strip_prefix(C::NAME)?.strip_prefix(' ')?).ok()?;
    let (proposal, output) = validate(&command, values, image);
    Some((proposal, to_json(&output)))
}

/// Writes the first key of a kind, unless there is one. The output says whether it did.
#[derive(Serialize, Deserialize)]
pub(crate) struct Initialize {
    prefix: String,
    name: String,
    value: String,
}

impl Initialize {
    pub(crate) fn new(prefix: &str, name: &str, value: &impl Serialize) -> Initialize {
        Initialize { prefix: prefix.to_owned(), name: name.to_owned(), value: to_json(value) }
    }
}

impl Command for Initialize {
    const NAME: &'static str = "initialize";
    type Output = bool;

    fn validate(&self, draft: &mut Draft<'_>) -> bool {
        let is_first = names(draft.values, &self.prefix).next().is_none();
        if is_first {
            let key = format!("{}{}", self.prefix, self.name);
            draft.write(Change { key, value: Some(self.value.clone().into()) });
        }
        is_first
    }
}
