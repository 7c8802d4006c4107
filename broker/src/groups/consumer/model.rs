//! Random histories of a group with members of both protocols, lost responses and coordinator restarts.

use std::collections::BTreeMap;

use fastrand::Rng;
use kafka_protocol::ResponseError;

use super::embedded::read_assignment;
use super::tests::{FakeTopics, SESSION_MS, classic, full, plain, text};
use super::*;
use crate::config::GroupsConfig;
use crate::groups::group::Syncing;
use crate::groups::memory::Memory;
use crate::metadata::{Change, Found};

const NAMES: [&str; 3] = ["a", "b", "c"];

#[derive(Clone, Copy, Debug, PartialEq)]
enum Kind {
    Consumer(Option<Assignor>),
    Eager,
    Cooperative,
}

#[derive(Debug)]
struct Client {
    id: String,
    instance: Option<String>,
    kind: Kind,
    topics: &'static [&'static str],
    epoch: i32,
    /// What it consumes. It starts on a new partition at once, and takes its time to stop.
    owned: Partitions,
    told: Partitions,
    /// It sends every field next or, if it is classic, a JoinGroup.
    has_news: bool,
}

struct World {
    random: Rng,
    group: ConsumerGroup,
    topics: FakeTopics,
    clients: Vec<Client>,
    stored: Stored,
    log: BTreeMap<String, Change>,
    now_ms: u64,
}

impl World {
    fn new(seed: u64) -> World {
        let group = ConsumerGroup::new(GroupsConfig::default(), Memory::new(u64::MAX).share(), 0, 0);
        let (topics, stored, log) = (FakeTopics::default(), Stored::default(), BTreeMap::new());
        topics.set("a", 7);
        World { random: Rng::with_seed(seed), group, topics, clients: Vec::new(), stored, log, now_ms: 0 }
    }

    fn subscription(&mut self) -> &'static [&'static str] {
        let first = self.random.usize(..3);
        &NAMES[first..self.random.usize(first + 1..=3)]
    }

    fn start(&mut self, instance: Option<String>) {
        let range = Kind::Consumer(Some(Assignor::Range));
        let kinds = [Kind::Consumer(None), Kind::Consumer(None), range, Kind::Eager, Kind::Cooperative];
        let (kind, topics) = (kinds[self.random.usize(..5)], self.subscription());
        let (id, owned, told) = (self.random.u64(..).to_string(), Partitions::new(), Partitions::new());
        self.clients.push(Client { id, instance, kind, topics, epoch: 0, owned, told, has_news: true });
    }

    fn exchange(&mut self, index: usize, is_lost: bool) {
        let World { group, topics, now_ms, .. } = self;
        let client = &mut self.clients[index];
        let result = match client.kind {
            Kind::Consumer(assignor) => client.heartbeat(group, topics, *now_ms, assignor),
            _ => client.rejoin(group, topics, *now_ms),
        };
        match result {
            Ok(None) if !is_lost => {}
            Ok(Some((epoch, told))) if !is_lost => {
                client.has_news = matches!(client.kind, Kind::Consumer(_)) && !told.is_subset(&client.owned);
                client.owned.extend(&told);
                (client.epoch, client.told) = (epoch, told);
            }
            Ok(_) | Err(ResponseError::RebalanceInProgress) => client.has_news = true,
            Err(ResponseError::UnknownMemberId) => {
                (client.epoch, client.has_news) = (0, true);
                (client.owned, client.told) = Default::default();
            }
            Err(error) => panic!("{error:?} for {client:?}"),
        }
    }

    fn revoke(&mut self, index: usize) {
        let client = &mut self.clients[index];
        client.has_news |= client.owned != client.told;
        client.owned = client.told.clone();
    }

    /// A client leaves, dies or restarts as a static member.
    fn stop(&mut self, index: usize) {
        let Client { id, instance, .. } = self.clients.swap_remove(index);
        let epoch = if instance.is_some() { LEAVE_STATIC } else { -1 };
        if self.random.u8(..4) > 0 {
            let heartbeat = Heartbeat { instance: instance.clone(), ..plain(&id, epoch) };
            if self.group.heartbeat(self.now_ms, &self.topics, heartbeat).is_ok() && instance.is_some() {
                self.start(instance);
            }
        }
    }

    fn save(&mut self) {
        let changes = if self.group.is_unsaved { self.stored.update("g", &mut self.group) } else { vec![] };
        self.log.extend(changes.into_iter().map(|change| (change.key.clone(), change)));
    }

    fn restart(&mut self) {
        let mut found = Found::default();
        self.log.values().for_each(|change| found.put(change.clone()));
        let Some(records) = take_records(&mut found).unwrap().remove("g") else { return };
        self.stored = records.keys();
        self.group = records.restore(self.group.limits, self.group.held.another(), self.now_ms);
    }

    fn pass(&mut self, ms: u64) {
        self.now_ms += ms;
        self.group.tick(self.now_ms);
        // A member that was removed can no longer commit, so it does not count as an owner.
        for client in self.clients.iter_mut().filter(|it| self.group.find(&it.id, None).is_err()) {
            (client.owned, client.told) = Default::default();
        }
    }

    fn step(&mut self) {
        let (count, action) = (self.clients.len(), self.random.u8(..100));
        let index = self.random.usize(..count.max(1));
        match action {
            _ if count == 0 || (action < 4 && count < 7) => {
                let instance = self.random.bool().then(|| self.random.u64(..).to_string());
                self.start(instance);
            }
            4..7 => self.stop(index),
            7..9 => {
                let topics = self.subscription();
                (self.clients[index].topics, self.clients[index].has_news) = (topics, true);
            }
            9..11 => {
                let name = NAMES[self.random.usize(..3)];
                let count = self.topics.find(name).map_or(0, |it| it.1) + self.random.i32(1..4);
                self.topics.set(name, if count > 12 { 0 } else { count });
            }
            11..13 => self.restart(),
            13..20 => self.pass(u64::from(action) * 300),
            20..40 => self.revoke(index),
            _ => self.exchange(index, action < 48),
        }
        self.save();
    }

    /// Everything that is owned of existing topics. No partition may have two owners.
    fn owned(&self) -> Partitions {
        let mut all = Partitions::new();
        let owned = self.clients.iter().flat_map(|client| &client.owned);
        for partition in owned.filter(|(id, _)| self.topics.name(*id).is_some()) {
            assert!(all.insert(*partition), "{partition:?} has two owners: {:#?}", self.clients);
        }
        all
    }

    fn settle(&mut self) {
        for _ in 0..SESSION_MS / 3000 + 8 {
            self.pass(3000);
            for index in 0..self.clients.len() {
                self.exchange(index, false);
                self.owned();
                self.revoke(index);
            }
            self.save();
        }
    }
}

type Told = Result<Option<(i32, Partitions)>, ResponseError>;

impl Client {
    fn heartbeat(
        &self,
        group: &mut ConsumerGroup,
        topics: &FakeTopics,
        now_ms: u64,
        assignor: Option<Assignor>,
    ) -> Told {
        let (id, instance) = (&self.id, self.instance.clone());
        let fields = if self.has_news {
            full(id, self.epoch, self.topics, &self.owned)
        } else {
            plain(id, self.epoch)
        };
        let reply = group.heartbeat(now_ms, topics, Heartbeat { instance, assignor, ..fields });
        let reply = reply.map_err(|rejection| rejection.error)?;
        Ok(Some((reply.epoch, reply.assignment.unwrap_or_else(|| self.told.clone()))))
    }

    fn rejoin(&mut self, group: &mut ConsumerGroup, topics: &FakeTopics, now_ms: u64) -> Told {
        if !self.has_news {
            let ids = (self.id.as_str(), self.instance.as_deref());
            return group.classic_heartbeat(now_ms, topics, ids, self.epoch).map(|()| None);
        }
        if self.kind == Kind::Eager {
            (self.owned, self.told) = Default::default();
        }
        let mut joining = classic(&self.id, self.topics, &self.owned, topics);
        joining.instance_id = self.instance.as_deref().map(text);
        if self.epoch == 0 && self.instance.is_some() {
            joining.member_id = text("");
        }
        let joined = group.classic_join(now_ms, topics, &joining).map_err(|refused| refused.error)?;
        let syncing = Syncing {
            member_id: joined.member_id,
            instance_id: joining.instance_id,
            generation: joined.generation,
            protocol_type: joined.protocol_type,
            protocol: joined.protocol,
            assignments: Vec::new(),
        };
        let synced = group.classic_sync(now_ms, topics, &syncing)?;
        Ok(Some((joined.generation, read_assignment(&synced.assignment, topics).unwrap().0)))
    }
}

#[test]
fn no_partition_ever_has_two_owners_and_every_history_converges() {
    for seed in 0..200 {
        println!("seed {seed}");
        let mut world = World::new(seed);
        for _ in 0..300 {
            world.step();
            world.owned();
        }
        world.settle();
        let subscribed = world.clients.iter().flat_map(|it| it.topics).filter_map(|it| world.topics.find(it));
        let wanted = subscribed.flat_map(|(id, count)| (0..count).map(move |index| (id, index)));
        assert_eq!(world.owned(), wanted.collect());
        assert_eq!(world.group.members().len(), world.clients.len());
        assert_eq!(world.group.state().1, if world.clients.is_empty() { "Empty" } else { "Stable" });
        let epoch = world.group.epoch;
        world.restart();
        world.settle();
        assert_eq!(world.group.epoch, epoch, "a restart must not rebalance a stable group");
        world.pass(SESSION_MS);
        world.save();
        assert_eq!(world.group.held.bytes(), 0);
        assert_eq!(world.log.values().filter(|change| change.value.is_some()).count(), 1);
    }
}
