//! Whom a quota is for, and what it limits.

use std::fmt;

use serde::Serialize;

const USER: &str = "user";
const CLIENT_ID: &str = "client-id";

#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub(super) enum Rate {
    #[value(name = "producer-byte-rate", alias = "producer_byte_rate")]
    Producer,
    #[value(name = "consumer-byte-rate", alias = "consumer_byte_rate")]
    Consumer,
}

impl Rate {
    /// Kafka's name.
    pub(super) fn key(self) -> &'static str {
        match self {
            Rate::Producer => "producer_byte_rate",
            Rate::Consumer => "consumer_byte_rate",
        }
    }
}

/// A user, a client id, or a pair of them.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, clap::Args)]
#[group(required = true, multiple = true)]
pub(super) struct Entity {
    /// The user whose clients share the quota (--user is the user who runs this command)
    #[arg(long, value_name = "NAME", conflicts_with = "default_user")]
    #[serde(rename = "user")]
    for_user: Option<String>,
    /// Each user that has no quota of its own
    #[arg(long)]
    default_user: bool,
    /// The client.id whose clients share the quota
    #[arg(long, value_name = "ID", conflicts_with = "default_client_id")]
    client_id: Option<String>,
    /// Each client.id that has no quota of its own
    #[arg(long)]
    default_client_id: bool,
}

impl Entity {
    /// From types and names as the protocol has them, where no name means the default. None for other types.
    pub(super) fn new<'a>(parts: impl Iterator<Item = (&'a str, Option<&'a str>)>) -> Option<Entity> {
        let mut entity = Entity::default();
        for (kind, name) in parts {
            let part = (name.map(str::to_owned), name.is_none());
            match kind {
                USER => (entity.for_user, entity.default_user) = part,
                CLIENT_ID => (entity.client_id, entity.default_client_id) = part,
                _ => return None,
            }
        }
        Some(entity)
    }

    /// The inverse of [`new`](Self::new).
    pub(super) fn parts(&self) -> impl Iterator<Item = (&'static str, Option<&str>)> {
        [(USER, &self.for_user, self.default_user), (CLIENT_ID, &self.client_id, self.default_client_id)]
            .into_iter()
            .filter(|(_, name, is_default)| name.is_some() || *is_default)
            .map(|(kind, name, _)| (kind, name.as_deref()))
    }

    /// The user and the client id in a table.
    pub(super) fn cells(&self) -> [String; 2] {
        [USER, CLIENT_ID].map(|wanted| {
            let name = self.parts().find(|(kind, _)| *kind == wanted).map(|(_, name)| name);
            name.map_or("-", |name| name.unwrap_or("<default>")).to_owned()
        })
    }
}

impl fmt::Display for Entity {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let part = |(kind, name): (&str, Option<&str>)| match name {
            Some(name) => format!("{kind} {name:?}"),
            None => format!("the default {kind}"),
        };
        f.write_str(&Vec::from_iter(self.parts().map(part)).join(" with "))
    }
}
