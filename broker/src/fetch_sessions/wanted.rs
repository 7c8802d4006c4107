//! What a consumer asks of one partition.

use std::collections::HashSet;

use kafka_protocol::messages::FetchRequest;
use kafka_protocol::protocol::StrBytes;
use uuid::Uuid;

/// A partition as a request names it: by its topic's name up to version 12, and then by its id.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct FetchKey {
    pub name: StrBytes,
    pub id: Uuid,
    pub index: i32,
}

#[derive(Clone, Debug)]
pub(crate) struct Wanted {
    pub key: FetchKey,
    pub offset: i64,
    pub bytes_max: i32,
    pub leader_epoch: i32,
}

impl Wanted {
    /// The partitions of a request in its order, each once.
    pub(crate) fn all_of(request: &FetchRequest) -> Vec<Wanted> {
        let (mut all, mut named) = (Vec::new(), HashSet::new());
        for topic in &request.topics {
            // A copy, or a session would keep the whole request in memory.
            let (name, id) = (StrBytes::from_string(topic.topic.as_str().to_owned()), topic.topic_id);
            let new = topic.partitions.iter().filter(|it| named.insert((&topic.topic, id, it.partition)));
            all.extend(new.map(|it| Wanted {
                key: FetchKey { name: name.clone(), id, index: it.partition },
                offset: it.fetch_offset,
                bytes_max: it.partition_max_bytes,
                leader_epoch: it.current_leader_epoch,
            }));
        }
        all
    }
}
