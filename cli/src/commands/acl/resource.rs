//! What a rule is about, as arguments.

/// The kinds of things that rules are about, as Kafka numbers them.
const KINDS: [(i8, &str); 6] =
    [(2, "topic"), (3, "group"), (4, "cluster"), (5, "transactional-id"), (6, "token"), (7, "user")];
/// The name that the cluster has in rules.
const CLUSTER: &str = "kafka-cluster";

/// Which names a rule is for, as Kafka numbers it.
pub(super) const MATCHING: i8 = 2;
pub(super) const LITERAL: i8 = 3;
pub(super) const PREFIXED: i8 = 4;
/// In filters: whatever it is.
pub(super) const ANY: i8 = 1;

/// What a rule is about.
#[derive(Debug, clap::Args)]
#[group(id = "resource", multiple = false)]
pub(super) struct ResourceArgs {
    /// A topic; '*' matches all topics
    #[arg(long, value_name = "NAME")]
    topic: Option<String>,
    /// A consumer group; '*' matches all groups
    #[arg(long, value_name = "NAME")]
    group: Option<String>,
    /// A transactional id; '*' matches all ids
    #[arg(long, value_name = "NAME")]
    transactional_id: Option<String>,
    /// The cluster resource, which covers managing users and ACLs and creating any topic
    #[arg(long)]
    cluster: bool,
}

impl ResourceArgs {
    /// Kafka's number for the kind, and the name. None if nothing is said.
    pub(super) fn wanted(&self) -> Option<(i8, &str)> {
        let named = [(2, &self.topic), (3, &self.group), (5, &self.transactional_id)];
        let named = named.into_iter().find_map(|(kind, name)| Some((kind, name.as_deref()?)));
        named.or(self.cluster.then_some((4, CLUSTER)))
    }
}

/// The kind of a thing in words.
pub(super) fn kind(number: i8) -> &'static str {
    KINDS.iter().find(|kind| kind.0 == number).map_or("unknown", |kind| kind.1)
}
