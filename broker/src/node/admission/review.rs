//! Decides the cluster's settings, and whether a node may join with its own. It reads no clock or socket.
//!
//! Each node declares its values at its start, even if it is refused. The cluster's value changes when all
//! members have declared the same new one. So no single node changes it, and nodes that all restart with a
//! new value need no permission. Members that are down do not count if the others are a majority of the
//! voters: with the new value refused, no node would serve the command that removes them.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use serde_json::Value;
use thalweg_cluster::image::NodeId;
use thalweg_cluster::node::Admission;

use super::settings::{self, FOLLOWED, LISTENERS, STORE, Values, describe};
use crate::catalog::KEYS;
use crate::config::{BrokerConfig, ConfigError};
use crate::metadata::terms;
use crate::node::cluster::with_cluster_defaults;
use crate::recovery::StatedDefaults;

/// What a node was last started with.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub(super) struct Declaration {
    pub settings: Values,
    /// The values with which it has joined although they are not the cluster's. It may restart with them.
    pub tolerated: Values,
    /// The checksum of its store's URL, unless it is refused.
    pub store: Option<u32>,
}

/// The part of the metadata that a review depends on.
#[derive(Clone, Default, PartialEq)]
pub(super) struct Terms {
    pub records: BTreeMap<String, Bytes>,
    /// Without those that were added and have never started.
    pub members: BTreeSet<NodeId>,
    /// The members that have no say in a change.
    pub absent: BTreeSet<NodeId>,
    pub is_forming: bool,
    pub has_topics: bool,
}

impl Terms {
    pub(super) fn read(admission: &Admission) -> Terms {
        let (node, seeds) = (admission.node(), admission.forming_seeds());
        let (members, metadata) = (node.members(), node.metadata());
        let below = |prefix: &'static str| {
            metadata.values.range(prefix.to_owned()..).take_while(move |(key, _)| key.starts_with(prefix))
        };
        let counts = |id: &NodeId| {
            seeds.as_ref().is_some_and(|it| it.contains(id)) || metadata.values.contains_key(&key_of(*id))
        };
        let members = members.into_keys().filter(counts).chain(metadata.image.nodes.keys().copied());
        Terms {
            records: below(terms::ALL).map(|(key, value)| (key.clone(), value.clone())).collect(),
            members: members.chain([node.id()]).collect(),
            absent: BTreeSet::new(),
            is_forming: seeds.is_some(),
            has_topics: below(KEYS).next().is_some(),
        }
    }

    /// Leaves out the members that are down and were not `seen`, if the others are a majority of the voters.
    pub(super) fn without_absent(self, admission: &Admission, seen: &BTreeSet<NodeId>) -> Terms {
        let is_absent = |id: &&NodeId| !seen.contains(id) && admission.responds(**id) == Some(false);
        let (absent, voters) = (self.members.iter().filter(is_absent).copied().collect(), admission.voters());
        let has_majority = 2 * voters.difference(&absent).count() > voters.len();
        if has_majority && !self.is_forming { Terms { absent, ..self } } else { self }
    }

    pub(super) fn get<T: DeserializeOwned>(&self, key: &str) -> Option<T> {
        serde_json::from_slice(self.records.get(key)?).ok()
    }

    pub(super) fn declaration(&self, node: NodeId) -> Option<Declaration> {
        self.get(&key_of(node))
    }

    /// The cluster's values, once it has the applicant's declaration.
    fn agreed(&self, applicant: &Applicant) -> Values {
        let others = self.members.iter().filter(|id| **id != applicant.id);
        let others = Vec::from_iter(others.map(|id| self.declaration(*id).unwrap_or_default().settings));
        let decide = |(name, own): (&String, &Value)| {
            let all: Option<Vec<_>> = others.iter().map(|it| it.get(name)).chain([Some(own)]).collect();
            let value = match (self.get::<Value>(&format!("{}{name}", terms::SETTINGS)), all) {
                (Some(_), _) if self.holding_back(applicant, name).next().is_none() => own.clone(),
                (_, Some(all)) if all.iter().all(|value| *value == own) => own.clone(),
                (None, Some(all)) => self.first_value(name, &all)?,
                (present, _) => present?,
            };
            Some((name.clone(), value))
        };
        applicant.settings.iter().filter_map(decide).collect()
    }

    /// The members that keep the applicant's value of a setting from becoming the cluster's.
    fn holding_back(&self, applicant: &Applicant, name: &str) -> impl Iterator<Item = NodeId> {
        self.members.difference(&self.absent).copied().filter(move |id| {
            let declared = || self.declaration(*id).unwrap_or_default().settings.remove(name);
            *id != applicant.id && declared().as_ref() != applicant.settings.get(name)
        })
    }

    /// For members that differ when their cluster forms or is upgraded.
    fn first_value(&self, name: &str, all: &[&Value]) -> Option<Value> {
        let votes = |value: &&Value| (all.iter().filter(|it| *it == value).count(), value.to_string());
        let mut value = all.iter().copied().max_by_key(votes)?.clone();
        if self.has_topics {
            settings::keep_most(name, &mut value, all);
        }
        Some(value)
    }
}

pub(super) fn key_of(node: NodeId) -> String {
    format!("{}{node}", terms::NODES)
}

/// A node that wants to join, or has joined.
pub(in crate::node) struct Applicant {
    pub(super) id: NodeId,
    pub(super) settings: Values,
    /// Those of its defaults that it states. It declares the cluster's values for the others.
    pub(super) stated: StatedDefaults,
    /// See [`ClusterConfig::changing`].
    pub(super) changing: Vec<String>,
    /// Whether it is already running with its settings, or did so before the cluster had terms.
    pub(super) is_established: bool,
}

#[derive(Debug, Default)]
pub(super) struct Review {
    /// The cluster's values. It has none until all members have declared theirs.
    pub agreed: Values,
    pub tolerated: Values,
    /// The differences that the node may run with.
    pub notes: Vec<String>,
    pub refusal: Option<String>,
}

impl Applicant {
    pub(in crate::node) fn check(config: &BrokerConfig) -> Result<(), ConfigError> {
        let settings = settings::of_node(config);
        let names = Vec::from_iter(settings.keys().map(String::as_str).filter(|it| !FOLLOWED.contains(it)));
        if let Some(unknown) = config.cluster.changing.iter().find(|name| !names.contains(&name.as_str())) {
            let rule = format!("must be among {}; other settings need no permission", names.join(", "));
            return Err(ConfigError::new("cluster.changing", unknown.escape_debug(), rule));
        }
        Ok(())
    }

    pub(in crate::node) fn new(config: &BrokerConfig) -> Applicant {
        Applicant {
            id: config.node_id,
            settings: settings::of_node(config),
            stated: config.stated_defaults(),
            changing: config.cluster.changing.clone(),
            is_established: false,
        }
    }

    /// Takes the cluster's values for the defaults that the node omits, so that an omission changes nothing
    /// even if all nodes share it. Returns a sentence for each that is not the built-in one.
    pub(super) fn keep_omitted(&mut self, terms: &Terms) -> Vec<String> {
        let Some(stored) = StatedDefaults::stored(|key| terms.get(key)) else { return Vec::new() };
        let [all, configured] = [self.stated.or(&stored), self.stated.clone()]
            .map(|it| StatedDefaults { topic_defaults: with_cluster_defaults(it.topic_defaults), ..it });
        settings::set_defaults(&mut self.settings, &all);
        all.kept_despite(&configured)
    }

    pub(super) fn review(&self, terms: &Terms) -> Review {
        let (agreed, before) = (terms.agreed(self), terms.declaration(self.id).unwrap_or_default().tolerated);
        let (mut review, mut refused, mut differences) = (Review::default(), Vec::new(), Vec::new());
        for (name, own) in self.settings.iter().filter(|(name, own)| agreed.get(*name) != Some(own)) {
            let follows = FOLLOWED.contains(&name.as_str()) || (name == STORE && *own == true);
            let Some(value) = agreed.get(name) else {
                let may_run = !follows && !terms.is_forming;
                review.tolerated.extend(may_run.then(|| (name.clone(), own.clone())));
                continue;
            };
            let difference = describe(name, own, value);
            if follows {
                review.notes.push(format!("follows the cluster until all members agree: {difference}"));
            } else if self.may_differ(name, own, value) || before.get(name) == Some(own) {
                review.notes.push(format!("runs with its own setting: {difference}"));
                review.tolerated.insert(name.clone(), own.clone());
            } else {
                refused.push(name.as_str());
                differences.push(difference);
            }
        }
        if refused.is_empty() {
            return Review { agreed, ..review };
        }
        let others = BTreeSet::from_iter(refused.iter().flat_map(|name| terms.holding_back(self, name)));
        let refusal = format!(
            "{}. Correct this node's configuration. To change the cluster's, restart the nodes {:?} with the \
             new value too, and if one at a time, with cluster.changing={}",
            differences.join(", "),
            Vec::from_iter(others),
            refused.join(",")
        );
        Review { agreed, tolerated: before, notes: Vec::new(), refusal: Some(refusal) }
    }

    fn may_differ(&self, name: &String, own: &Value, agreed: &Value) -> bool {
        let overlap = |(own, agreed): (&Vec<Value>, &Vec<Value>)| own.iter().any(|it| agreed.contains(it));
        self.is_established
            || self.changing.contains(name)
            || (name == LISTENERS && own.as_array().zip(agreed.as_array()).is_some_and(overlap))
    }
}
