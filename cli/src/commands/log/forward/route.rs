//! What is forwarded, and where to.

use std::fmt;

use crate::values::number;

/// A partition of the log, and the partition of a topic that gets its records.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Route {
    pub name: String,
    pub topic: String,
    pub partition: i32,
}

impl Route {
    /// Reads `NAME`, `NAME=TOPIC` or `NAME=TOPIC:PARTITION`. Only the name may contain `=` or `:`.
    pub(super) fn parse(text: &str) -> Result<Route, String> {
        let (name, topic, partition) = match text.rsplit_once('=') {
            None => (text, text, "0"),
            Some((name, to)) => to.split_once(':').map_or((name, to, "0"), |(topic, at)| (name, topic, at)),
        };
        let is_legal = |c: char| c.is_ascii_alphanumeric() || matches!(c, '.' | '_' | '-');
        if name.is_empty() || topic.is_empty() || !topic.chars().all(is_legal) {
            return Err("expected NAME, NAME=TOPIC or NAME=TOPIC:PARTITION; a topic's name has only ASCII \
                        letters, digits, '.', '_' and '-'"
                .to_owned());
        }
        let partition =
            number::count_in(0..=i32::MAX)(partition).map_err(|error| format!("partition: {error}"))?;
        Ok(Route { name: name.to_owned(), topic: topic.to_owned(), partition })
    }

    /// The name of its consumer group, and its transactional id.
    pub(super) fn id(&self, prefix: &str) -> String {
        format!("{}-{}-{}", prefix.replace("{name}", &self.name), self.topic, self.partition)
    }
}

impl fmt::Display for Route {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:?} to {}:{}", self.name, self.topic, self.partition)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_route_has_a_name_and_may_have_a_topic_and_a_partition() {
        for (text, want) in [
            ("events", r#""events" to events:0"#),
            ("app/events=all.events", r#""app/events" to all.events:0"#),
            ("a=b:c=t:12", r#""a=b:c" to t:12"#),
        ] {
            assert_eq!(Route::parse(text).unwrap().to_string(), want);
        }
        for text in ["", "a=", "=t", "app/events", "events:1", "a=t:", "a=t:-1", "a=t:1:2"] {
            assert!(Route::parse(text).is_err(), "{text}");
        }
    }
}
