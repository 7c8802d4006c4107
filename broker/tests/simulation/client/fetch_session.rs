//! A consumer's side of a fetch session with one node (KIP-227).

use std::collections::BTreeMap;
use std::time::Instant;

use kafka_protocol::messages::FetchRequest;
use kafka_protocol::messages::fetch_request::{FetchPartition, FetchTopic, ForgottenTopic};

use super::progress::Progress;
use super::{Client, Fetched, Isolation, Result, check, text};

type Key = (&'static str, i32);

pub(crate) struct FetchSession {
    client: Client,
    node: i32,
    /// The next request, without its partitions.
    pub request: FetchRequest,
    pub leader_epoch: i32,
    /// The partitions to fetch, and from where. A fetch advances them.
    pub positions: BTreeMap<Key, i64>,
    /// What the node knows of those.
    sent: BTreeMap<Key, i64>,
    progress: Progress,
}

impl FetchSession {
    pub(crate) fn new(client: &Client, node: i32, rack: &str, isolation: Isolation) -> FetchSession {
        let request = FetchRequest::default().with_session_epoch(0).with_min_bytes(1);
        let request = request.with_rack_id(text(rack)).with_isolation_level(isolation as i8);
        FetchSession {
            client: client.clone(),
            node,
            request,
            leader_epoch: -1,
            positions: BTreeMap::new(),
            sent: BTreeMap::new(),
            progress: Progress::default(),
        }
    }

    /// The partitions that the response lists. After an error, the next request is a full one.
    pub(crate) async fn fetch(&mut self, wait_ms: i32) -> Result<Vec<(Key, Result<Fetched>)>> {
        let mut request = self.request.clone().with_max_wait_ms(wait_ms);
        let mut sent = std::mem::take(&mut self.sent);
        for (key, offset) in self.positions.iter().filter(|(key, offset)| sent.remove(*key) != Some(**offset))
        {
            let part = FetchPartition::default().with_partition(key.1).with_fetch_offset(*offset);
            let parts =
                vec![part.with_partition_max_bytes(1 << 20).with_current_leader_epoch(self.leader_epoch)];
            request.topics.push(FetchTopic::default().with_topic(text(key.0)).with_partitions(parts));
        }
        let forget =
            |key: Key| ForgottenTopic::default().with_topic(text(key.0)).with_partitions(vec![key.1]);
        request.forgotten_topics_data = sent.into_keys().map(forget).collect();
        self.request.session_epoch = 0;
        let (sent_at, before) = (Instant::now(), self.positions.clone());
        let response = self.client.call(self.node, &request, 12).await?;
        check(response.error_code)?;
        self.request.session_id = response.session_id;
        if response.session_id != 0 {
            (self.request.session_epoch, self.sent) = (request.session_epoch + 1, self.positions.clone());
        }
        let mut listed = Vec::new();
        for topic in response.responses {
            for data in topic.partitions {
                let named = (topic.topic.as_str(), data.partition_index);
                let found = self.positions.iter_mut().find(|(key, _)| **key == named);
                let (key, position) = found.expect("a response lists only the session's partitions");
                let fetched = check(data.error_code).map(|()| Fetched::new(*position, data));
                *position = fetched.as_ref().map_or(*position, |fetched| fetched.next);
                listed.push((*key, fetched));
            }
        }
        assert!(request.session_epoch > 0 || listed.len() == self.positions.len(), "{listed:?}");
        // A full request starts the rotation of the partitions again.
        if request.session_epoch == 0 {
            self.progress = Progress::default();
        }
        self.check_progress(&before, &listed, sent_at);
        Ok(listed)
    }

    fn check_progress(
        &mut self,
        before: &BTreeMap<Key, i64>,
        listed: &[(Key, Result<Fetched>)],
        sent: Instant,
    ) {
        let isolation =
            if self.request.isolation_level == 1 { Isolation::Committed } else { Isolation::Uncommitted };
        let listed = BTreeMap::from_iter(listed.iter().map(|(key, fetched)| (key, fetched.as_ref())));
        for (key, from) in before {
            let source = (self.node, key.0.to_owned(), key.1);
            match listed.get(key).copied().transpose() {
                Ok(fetched) => self.progress.check(source, (*from, isolation), fetched, (sent, before.len())),
                Err(_) => self.progress.forget(&source),
            }
        }
    }
}
