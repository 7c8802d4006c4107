//! Whom a quota is for, what it limits, and its key in the metadata log.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::session::Identity;

pub(super) const KEYS: &str = "quota/";
pub(super) const USER: &str = "user";
pub(super) const CLIENT_ID: &str = "client-id";
pub(super) const IP: &str = "ip";

const NAME_BYTES_MAX: usize = 1024;

/// What a quota limits, in bytes per second.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub(crate) enum Rate {
    Producer,
    Consumer,
}

impl Rate {
    pub(crate) const ALL: [Rate; 2] = [Rate::Producer, Rate::Consumer];

    /// Kafka's name.
    pub(crate) fn name(self) -> &'static str {
        match self {
            Rate::Producer => "producer_byte_rate",
            Rate::Consumer => "consumer_byte_rate",
        }
    }

    pub(super) fn named(name: &str) -> Option<Rate> {
        Rate::ALL.into_iter().find(|rate| rate.name() == name)
    }
}

/// What an entity says about the user, or about the client id.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub(super) enum Part {
    /// Nothing: all of them share the quota.
    Absent,
    /// Each has a quota of its own.
    Default,
    Named(String),
}

/// A user, a client id, or a pair of them.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub(super) struct Entity {
    pub user: Part,
    pub client_id: Part,
}

impl Entity {
    /// From types and names as the protocol has them, where no name means the default.
    pub(super) fn new<'a>(parts: impl Iterator<Item = (&'a str, Option<&'a str>)>) -> Result<Entity, String> {
        let mut entity = Entity { user: Part::Absent, client_id: Part::Absent };
        for (kind, name) in parts {
            let part = match kind {
                USER => &mut entity.user,
                CLIENT_ID => &mut entity.client_id,
                IP => return Err("quotas on IP addresses are not supported: use user or client-id".into()),
                _ => return Err(format!("unknown entity type {kind:?}: use user or client-id")),
            };
            if *part != Part::Absent {
                return Err(format!("the entity has more than one {kind}"));
            }
            if name.is_some_and(|name| name.is_empty() || name.len() > NAME_BYTES_MAX) {
                return Err(format!("the name of a {kind} must have 1 to {NAME_BYTES_MAX} bytes"));
            }
            *part = name.map_or(Part::Default, |name| Part::Named(name.to_owned()));
        }
        if entity.parts().next().is_none() {
            return Err("the entity needs a user, a client-id or both".into());
        }
        Ok(entity)
    }

    /// The inverse of [`new`](Self::new).
    pub(super) fn parts(&self) -> impl Iterator<Item = (&'static str, Option<&str>)> {
        [(USER, &self.user), (CLIENT_ID, &self.client_id)].into_iter().filter_map(|(kind, part)| match part {
            Part::Absent => None,
            Part::Default => Some((kind, None)),
            Part::Named(name) => Some((kind, Some(name.as_str()))),
        })
    }

    /// The entities whose quotas can apply to a client, in Kafka's order of precedence.
    pub(super) fn candidates(user: &Identity, client_id: &str) -> impl Iterator<Item = Entity> + use<> {
        let names =
            user.names().map(|name| Part::Named(name.strip_prefix("User:").unwrap_or(name).to_owned()));
        let mut entities = Vec::new();
        for users in [names.collect(), vec![Part::Default], vec![Part::Absent]] {
            for client_id in [Part::Named(client_id.to_owned()), Part::Default, Part::Absent] {
                entities.extend(
                    users.iter().map(|user| Entity { user: user.clone(), client_id: client_id.clone() }),
                );
            }
        }
        entities.into_iter()
    }

    /// Each rate has a key of its own, so that nodes can change both at once without reading them.
    pub(super) fn key(&self, rate: Rate) -> String {
        let parts: BTreeMap<_, _> = self.parts().collect();
        format!("{KEYS}{}/{}", rate.name(), serde_json::json!(parts))
    }

    /// The inverse of [`key`](Self::key), without its prefix.
    pub(super) fn parse_key(key: &str) -> Result<(Entity, Rate), String> {
        let (rate, parts) = key.split_once('/').ok_or("expected RATE/ENTITY after the first /")?;
        let rate = Rate::named(rate).ok_or("unknown kind of quota")?;
        let parts: BTreeMap<String, Option<String>> =
            serde_json::from_str(parts).map_err(|error| error.to_string())?;
        Ok((Entity::new(parts.iter().map(|(kind, name)| (kind.as_str(), name.as_deref())))?, rate))
    }
}
