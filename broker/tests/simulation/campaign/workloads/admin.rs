//! Administrators. Each changes one thing a few times, through any node, and then leaves it for the audit.
//!
//! They do not retry, so each response is about one request: only a timeout leaves its outcome unknown.

use std::ops::Range;
use std::rc::Rc;

use kafka_protocol::ResponseError::{
    NetworkException, RequestTimedOut, ResourceNotFound, TopicAlreadyExists, UnknownTopicId,
    UnknownTopicOrPartition,
};

use crate::campaign::chance;
use crate::campaign::history::{Key, Outcome, now};
use crate::campaign::phases::Run;
use crate::client::{Client, Isolation, Producer, Result, To, retry};
use crate::world::{pass, until};

/// Topic settings without an effect. The first also tells a topic from earlier ones of its name.
const SETTINGS: [&str; 4] = ["flush.ms", "flush.messages", "file.delete.delay.ms", "segment.jitter.ms"];
/// Valid as SCRAM iterations, and none of them is a setting's default.
const VALUES: Range<i64> = 4096..16_384;

pub(super) async fn run(run: &Rc<Run>) {
    while run.goes_on(0..1000).await {
        let number = run.history().unique();
        let start = |key| run.spawn(async move |run| Admin::new(run, key).set_and_delete().await);
        match fastrand::u32(..6) {
            0 => {
                run.spawn(async move |run| Admin::new(run, Key::Topic(number)).recreate(&name(number)).await)
            }
            1 => start(Key::Setting(run.plan.any_partition().topic, fastrand::choice(SETTINGS).unwrap())),
            2 | 3 => [1, 2].into_iter().for_each(|mechanism| start(Key::Credential(number, mechanism))),
            _ => run.sim.nodes().for_each(|_| start(Key::Acl(run.history().unique()))),
        }
    }
    let key = Key::Acl(run.history().unique());
    while Admin::new(run, key).set(Some(0)).await.is_err() {
        pass(500).await;
    }
}

/// The last change must complete once the faults have stopped.
pub(super) async fn change_modes(run: &Run, topic: &str) {
    let client = run.client();
    let change = async || {
        let mode = fastrand::choice(["local", "hybrid", "diskless"]).unwrap();
        tracing::info!("change {topic} to {mode}");
        client.set_config(client.any_node(), topic, "storage.mode", mode).await
    };
    while run.goes_on(0..6000).await {
        let _ = change().await;
    }
    if let Err(error) = retry(change).await {
        run.fatal(&format!("changing the mode of {topic}"), error).await
    }
    until(&format!("{topic} is in its mode"), async || client.partitions_to_move(1, topic).await == Ok(0))
        .await;
}

fn name(number: i64) -> String {
    format!("name-{number}")
}

/// A node's copy of a value. An offset comes from the group's coordinator instead.
pub(crate) async fn read(client: &Client, node: i32, key: Key) -> Result<Option<i64>> {
    let number = |text: String| text.parse().ok().filter(|value| VALUES.contains(value));
    Ok(match key {
        Key::Setting(topic, setting) => number(client.config(node, topic.name(), setting).await?),
        Key::Credential(user, mechanism) => {
            client.credential(node, (&name(user), mechanism)).await?.map(i64::from)
        }
        Key::Acl(topic) => client.has_acl(node, &name(topic)).await?.then_some(0),
        Key::Topic(topic) => match client.config(node, &name(topic), SETTINGS[0]).await {
            Err(UnknownTopicOrPartition) => None,
            found => number(found?),
        },
        Key::Offset(group, partition) => {
            Some(client.committed_offset(group, partition.topic.name(), partition.index).await?)
                .filter(|it| *it >= 0)
        }
    })
}

struct Admin<'a> {
    run: &'a Run,
    client: Client,
    key: Key,
}

impl Admin<'_> {
    fn new(run: &Run, key: Key) -> Admin<'_> {
        Admin { run, client: run.client(), key }
    }

    fn new_value(&self) -> i64 {
        let unique = VALUES.start + self.run.history().unique() % (VALUES.end - VALUES.start);
        if matches!(self.key, Key::Acl(_)) { 0 } else { unique }
    }

    /// Sends a change to any node. A refusal must also be true of the latest state, whichever node gives it.
    async fn change<T>(&self, value: Option<i64>, send: impl AsyncFnOnce(i32) -> Result<T>) -> Result<T> {
        let (key, node, sent) = (self.key, self.client.any_node(), now());
        let change = self.run.history().register(key).begin(value);
        let result = send(node).await;
        tracing::debug!("{key:?} = {value:?} at node {node}: {:?}", result.as_ref().map(drop));
        let mut history = self.run.history();
        let register = history.register(key);
        match result {
            Ok(_) => register.end(change, Outcome::Done(now())),
            Err(NetworkException | RequestTimedOut) => {}
            Err(_) => register.end(change, Outcome::Failed),
        }
        match result {
            Err(ResourceNotFound | UnknownTopicId) => register.saw(None, sent),
            Err(TopicAlreadyExists) => {
                promise!(register.possible(sent).any(|it| it.is_some()), "{register:?} exists")
            }
            _ => {}
        }
        result
    }

    async fn set(&self, value: Option<i64>) -> Result<()> {
        let client = &self.client;
        let send = async |node| match (self.key, value) {
            (Key::Setting(topic, key), Some(value)) => {
                client.set_config(node, topic.name(), key, &value.to_string()).await
            }
            (Key::Credential(user, mechanism), _) => {
                client.set_credential(node, (&name(user), mechanism), value.map(|it| it as i32)).await
            }
            (Key::Acl(topic), Some(_)) => client.create_acl(node, &name(topic)).await,
            (Key::Acl(topic), None) => client.delete_acl(node, &name(topic)).await,
            other => unreachable!("{other:?}"),
        };
        self.change(value, send).await
    }

    async fn set_and_delete(&self) {
        for step in 0..2 + u32::from(chance(25)) {
            let deletes = step == 1 && !matches!(self.key, Key::Setting(..));
            let _ = self.set((!deletes).then(|| self.new_value())).await;
            pass(if chance(50) { 0 } else { fastrand::u64(0..1000) }).await;
        }
        // A node's copy may be old, but never has a change that failed.
        if let Ok(value) = read(&self.client, self.client.any_node(), self.key).await {
            self.run.history().register(self.key).saw(value, 0);
        }
    }

    async fn create(&self, name: &str) -> Result<uuid::Uuid> {
        let (value, mut settings) = (self.new_value(), self.run.plan.any_partition().topic.settings());
        let text = value.to_string();
        settings.push((SETTINGS[0], &text));
        self.change(Some(value), async |node| self.client.create_topic_at(node, name, 1, &settings).await)
            .await
    }

    /// The second topic of a name has no record of the first, and deleting the first by its id spares it.
    async fn recreate(&self, name: &str) {
        let (client, leader) = (&self.client, To::Leader(name, 0));
        let Ok(first) = self.create(name).await else { return };
        pass(fastrand::u64(0..1500)).await;
        let batch = Producer::plain(client).batch(name, 0, &["old=old"]);
        let written = client.attempt(leader, async |node| client.send_to(node, &batch).await).await;
        let _ = self.change(None, async |node| client.delete_topic(node, first).await).await;
        if chance(30) {
            return;
        }
        let Ok(second) = self.create(name).await else { return };
        let _ = client.delete_topic(client.any_node(), first).await;
        pass(1000).await;
        let fetch = async |node| match client.metadata(node, name).await?.topic_id == second {
            true => client.fetch(node, (name, 0), 0, Isolation::Uncommitted, 100).await,
            false => Err(UnknownTopicId),
        };
        if let (Ok(_), Ok(fetched)) = (written, client.attempt(leader, fetch).await) {
            promise!(fetched.high_watermark == 0, "{name} has the records of a deleted topic: {fetched:?}");
        }
    }
}
