//! What a topic may be called, and what its partitions are called in the engine.

use uuid::Uuid;

use crate::batch::TOPICS_PREFIX;

/// Longest name of a topic, bytes, as in Kafka.
const TOPIC_BYTES_MAX: usize = 249;

/// Says what is wrong with a topic's name. Kafka's rule: letters, digits, `.`, `_`, `-`.
pub(crate) fn check(name: &str) -> Result<(), String> {
    if name.is_empty() || name.len() > TOPIC_BYTES_MAX {
        return Err(format!("a topic name must have 1 to {TOPIC_BYTES_MAX} characters, not {}", name.len()));
    }
    if name == "." || name == ".." {
        return Err(format!("{name:?} is not a valid topic name"));
    }
    match name.chars().find(|c| !(c.is_ascii_alphanumeric() || matches!(c, '.' | '_' | '-'))) {
        Some(other) => {
            Err(format!("topic name {name:?} contains {other:?}: use only letters, digits, '.', '_' and '-'"))
        }
        None => Ok(()),
    }
}

/// The engine's name of a topic's partition.
pub(crate) fn in_engine(topic: &str, index: i32) -> String {
    format!("{TOPICS_PREFIX}{topic}/{index}")
}

/// The engine's name of a replica in a cluster. Topics from before `cluster init` have no id in it.
pub(crate) fn replica_name(topic: &str, index: u32, id: Option<Uuid>) -> String {
    let id = id.map(|id| format!(".{}", id.simple())).unwrap_or_default();
    format!("{TOPICS_PREFIX}{topic}/{index}{id}")
}

/// The inverse of [`replica_name`].
pub(crate) fn of_replica(name: &str) -> Option<(&str, u32, Option<Uuid>)> {
    let (topic, rest) = name.strip_prefix(TOPICS_PREFIX)?.rsplit_once('/')?;
    match rest.split_once('.') {
        Some((index, id)) => Some((topic, index.parse().ok()?, Some(id.parse().ok()?))),
        None => Some((topic, rest.parse().ok()?, None)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_name_of_kafkas_is_a_name_here() {
        for good in ["orders", "a.b_c-D9", "__consumer_offsets", &"x".repeat(249)] {
            assert_eq!(check(good), Ok(()), "{good}");
        }
        for bad in ["", ".", "..", "a/b", "größe", "a b", &"x".repeat(250)] {
            assert!(check(bad).is_err(), "{bad}");
        }
    }

    #[test]
    fn the_engines_names_lead_back_to_topics() {
        assert_eq!(of_replica(&in_engine("orders", 12)), Some(("orders", 12, None)));
        for id in [None, Some(Uuid::new_v4())] {
            assert_eq!(of_replica(&replica_name("a.b", 12, id)), Some(("a.b", 12, id)));
        }
        assert_eq!(of_replica("orders/12"), None);
        assert_eq!(of_replica("topics/orders"), None);
    }
}
