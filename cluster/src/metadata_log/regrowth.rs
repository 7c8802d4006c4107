//! Gives the topics of a restored cluster their replication factors back, as its nodes join.

use std::collections::BTreeMap;

use bytes::Bytes;

use crate::controller::{Request, plan_moves};
use crate::image::{Assignment, Image, PartitionKey};
use crate::records::{REGROW, Record, with_prefix};

/// The records of one proposal must fit a batch.
const DELETIONS_MAX: usize = 1000;

/// The reassignments that can start, and the deletions of the keys of the topics that are done. A key stays
/// until then, because an operator's rebalance may have been planned with one replica.
pub(super) fn plan(image: &Image, values: &BTreeMap<String, Bytes>) -> (Vec<Request>, Vec<Record>) {
    let nodes = image.nodes.values().filter(|it| !it.is_fenced && !it.is_draining).count();
    let (mut due, mut done) = (BTreeMap::<PartitionKey, usize>::new(), Vec::new());
    for (name, value) in with_prefix(values, REGROW) {
        let topic = u128::from_str_radix(&name[REGROW.len()..], 16).unwrap_or_default();
        let factor: usize = serde_json::from_slice(value).unwrap_or_default();
        let is_short = |it: &Assignment| it.final_replicas().len() < factor;
        if image.topic(topic).all(|(_, it)| it.target.is_none() && !is_short(it)) {
            done.extend((done.len() < DELETIONS_MAX).then(|| Record::new(name, None)));
        } else if nodes >= factor {
            due.extend(image.topic(topic).filter(|(_, it)| is_short(it)).map(|(key, _)| (*key, factor)));
        }
    }
    if due.is_empty() {
        return (Vec::new(), done);
    }
    let moves = plan_moves(image, |key| due.get(&key).copied()).unwrap_or_default();
    (moves.into_iter().map(|(key, target)| Request::Reassign(key, target)).collect(), done)
}
