//! The task that replicates and applies the metadata log, and on the controller decides proposals.

use std::collections::{BTreeMap, VecDeque};
use std::future::poll_fn;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use futures_util::FutureExt;
use thalweg::detail::WriteResult;
use thalweg::{FetchOptions, Offset, Ticket};
use tokio::sync::{mpsc, oneshot};
use tokio::time::{Instant, sleep};

use crate::error::NodeError;
use crate::ids::{FEATURE_LEVEL, METADATA, METADATA_NAME};
use crate::image::{Change, NodeId, PartitionKey};
use crate::local::Local;
use crate::messages::{Lane, Proposal, Reply, Submission};
use crate::metadata_log::deciding::Deciding;
use crate::metadata_log::runner::Runner;
use crate::metadata_log::shards::Shards;
use crate::metadata_log::{Host, MetadataLog, duties};
use crate::records::{BARRIER_KEY, NAME_KEY, Record, THROTTLE_KEY};
use crate::replication::{Frame, Leadership, Replicator, Standing, is_corrupt};

/// Events that are taken before the replicators act and other tasks get a turn.
const EVENTS_AT_ONCE: usize = 256;
const RETRY_AFTER: Duration = Duration::from_millis(20);

pub(crate) enum Event {
    Frame(Lane, Frame),
    Reconnected(NodeId),
    QuorumChanged,
    /// The committed records of the metadata log up to this offset.
    Records(Vec<Record>, Offset),
    Propose(Proposal, oneshot::Sender<Reply>),
    Execute(Submission, oneshot::Sender<Reply>),
    Corrupt(PartitionKey),
    Lag(oneshot::Sender<BTreeMap<NodeId, u64>>),
    /// Counts from the start.
    Tick(u64),
    /// Ends the driver, and responds when the high watermarks are stored.
    Close(oneshot::Sender<()>),
}

/// The steps from the election of a controller to its first decision.
enum Role {
    Follower,
    /// It writes a barrier record.
    Elected(Leadership, Ticket<WriteResult>),
    /// It applies the log up to the end of that record.
    CatchingUp(Leadership, Offset),
    Controller(Box<Deciding>),
    /// A write has failed, so it starts over at the next tick.
    Failed,
}

pub(crate) struct Driver {
    local: Arc<Local>,
    shared: Arc<MetadataLog>,
    host: Arc<dyn Host>,
    events: mpsc::Receiver<Event>,
    metadata: Replicator,
    runner: Runner,
    data: Shards,
    role: Role,
    /// When this node last became the controller.
    controls_since: Instant,
    /// Offsets of the metadata log, each with the partitions that this node has yet to lead by then.
    unsettled: VecDeque<(Offset, Vec<PartitionKey>)>,
    closing: Option<oneshot::Sender<()>>,
}

impl Driver {
    pub(crate) fn new(
        shared: Arc<MetadataLog>,
        host: Arc<dyn Host>,
        events: mpsc::Receiver<Event>,
    ) -> Driver {
        let (config, registration) =
            (shared.local.config.metadata_replication(), shared.local.registration.clone());
        Driver {
            metadata: Replicator::with_replicas(
                config,
                shared.local.id,
                registration,
                shared.local.log.clone(),
                host.clone(),
            ),
            runner: Runner::new(shared.clone(), Lane::Metadata, Instant::now()),
            data: Shards::start(&shared, host.clone()),
            local: shared.local.clone(),
            shared,
            host,
            events,
            role: Role::Follower,
            controls_since: Instant::now(),
            unsettled: VecDeque::new(),
            closing: None,
        }
    }

    pub(crate) async fn run(mut self) {
        let ended = poll_fn(|context| {
            self.turn(context)?;
            self.closing.take().map_or(Poll::Pending, |closed| Poll::Ready(Ok(closed)))
        });
        match ended.await {
            Ok(closed) => {
                tokio::join!(self.metadata.close(), self.data.close());
                let _ = closed.send(());
            }
            Err(error) => self.local.fail(error),
        }
    }

    fn turn(&mut self, context: &mut Context<'_>) -> Result<(), NodeError> {
        let mut events = Vec::new();
        if self.events.poll_recv_many(context, &mut events, EVENTS_AT_ONCE).is_ready()
            && let Poll::Ready(Some(event)) = self.events.poll_recv(context)
        {
            events.push(event);
            context.waker().wake_by_ref();
        }
        events.into_iter().try_for_each(|event| self.take(event))?;
        let output = self.metadata.poll(context, self.runner.now());
        let leaderships = self.runner.dispatch(context, output);
        if let Some((_, leadership)) = leaderships.last() {
            self.change_role(leadership.clone());
            self.host.lead(leaderships);
        }
        self.data.poll(context);
        self.settle();
        if !*self.shared.is_proven.borrow() && self.metadata.is_proven(METADATA) {
            self.shared.is_proven.send_replace(true);
        }
        self.advance_role(context);
        if [self.metadata.standing(), self.data.standing()].contains(&Standing::Replaced) && self.is_member()
        {
            return Err(NodeError::replaced(self.local.id));
        }
        Ok(())
    }

    fn is_member(&self) -> bool {
        self.local.quorum.state().members.contains_key(&self.local.id)
    }

    fn take(&mut self, event: Event) -> Result<(), NodeError> {
        match event {
            Event::Frame(Lane::Metadata, frame) => self.metadata.receive(frame),
            Event::Frame(Lane::Data, frame) => self.data.receive(frame),
            Event::Reconnected(peer) => {
                self.metadata.reconnected(peer);
                self.data.reconnected(peer);
            }
            Event::QuorumChanged => self.follow_quorum()?,
            Event::Records(records, end) => self.apply(&records, end)?,
            Event::Propose(proposal, reply) => self.decide(|it, host| it.decide(proposal, host), Some(reply)),
            Event::Execute(submission, reply) => {
                self.decide(|it, host| it.execute(&submission, host), Some(reply))
            }
            Event::Close(closed) => self.closing = Some(closed),
            Event::Corrupt(key) => self.data.report_corrupt(key),
            Event::Lag(reply) => drop(reply.send(self.data.lag())),
            Event::Tick(count) => match &self.role {
                Role::Failed => self.change_role(self.metadata.leadership(METADATA)),
                Role::Controller(deciding) => {
                    duties::of_controller(&self.shared.health, deciding, self.controls_since, count)
                        .into_iter()
                        .for_each(|proposal| self.decide(|it, host| it.decide(proposal, host), None));
                }
                _ => {}
            },
        }
        Ok(())
    }

    fn follow_quorum(&mut self) -> Result<(), NodeError> {
        let state = self.local.quorum.state();
        if state.feature_level() > FEATURE_LEVEL {
            return Err(NodeError::Excluded(format!(
                "the cluster is at feature level {}, but this release supports at most {FEATURE_LEVEL}; \
                 upgrade the node",
                state.feature_level()
            )));
        }
        let changes = self.metadata.image().changes_to(&state.image);
        for change in &changes {
            if let Change::Node(id, node) = change
                && self.metadata.image().incarnation(*id) != Some(node.registration.incarnation)
            {
                self.shared.health.peers.restarted(*id, node.registration.incarnation);
            }
        }
        self.metadata.apply(&changes);
        self.host.apply(&[], &[METADATA]);
        Ok(())
    }

    fn apply(&mut self, records: &[Record], end: Offset) -> Result<(), NodeError> {
        let changes = self.local.applied.apply(records, end)?;
        let (mut partitions, mut elected) = (Vec::new(), Vec::new());
        for change in &changes {
            if let Change::Partition(key, assignment) = change {
                partitions.push(*key);
                elected.extend(assignment.iter().filter(|it| it.leader == Some(self.local.id)).map(|_| *key));
            }
        }
        if records.iter().any(|record| record.key == NAME_KEY) {
            let agreed = self.local.applied.metadata().get(NAME_KEY);
            self.local.dialer.transport.name.set(agreed.unwrap_or_else(|| self.local.config.name.clone()));
        }
        if records.iter().any(|record| record.key == THROTTLE_KEY) {
            let rate = self.local.applied.metadata().get(THROTTLE_KEY);
            self.data.set_move_rate(rate.or(Some(self.local.config.move_bytes_per_s)));
        }
        self.data.apply(changes, || self.host.apply(records, &partitions));
        self.unsettled.push_back((end, elected));
        self.local.applied.set_end(end);
        Ok(())
    }

    fn settle(&mut self) {
        while let Some((end, keys)) = self.unsettled.front_mut() {
            let is_done = |key: &mut PartitionKey| {
                let led = self.local.assignment(*key).filter(|it| it.leader == Some(self.local.id));
                led.is_none_or(|it| match it.is_external {
                    true => self.host.leads_external(*key),
                    false => self.data.leads(*key),
                })
            };
            while keys.pop_if(is_done).is_some() {}
            if !keys.is_empty() {
                return;
            }
            self.shared.settled.send_replace(*end);
            self.unsettled.pop_front();
        }
    }

    fn change_role(&mut self, leadership: Option<Leadership>) {
        self.role = leadership.map_or(Role::Follower, |leadership| {
            let barrier = Record::json(BARRIER_KEY.into(), Some(&self.local.id)).into_stored();
            let ticket = leadership.append(barrier);
            Role::Elected(leadership, ticket)
        });
    }

    fn advance_role(&mut self, context: &mut Context<'_>) {
        if let Role::Elected(leadership, barrier) = &mut self.role
            && let Poll::Ready(written) = barrier.poll_unpin(context)
        {
            let end = written.ok().and_then(|it| Some(it.first()?.end));
            self.role = end.map_or(Role::Failed, |end| Role::CatchingUp(leadership.clone(), end));
        }
        if let Role::Controller(deciding) = &mut self.role {
            deciding.poll_handovers(context);
            if deciding.commits.poll_failure(context).is_ready() {
                self.role = Role::Failed;
            }
        }
        if let Role::CatchingUp(leadership, barrier) = &self.role
            && self.local.applied.end() >= *barrier
        {
            tracing::info!(epoch = leadership.epoch().0, "this node is now the controller");
            let (metadata, limit) =
                (self.local.applied.metadata().clone(), self.local.log.limits().batch_bytes_max);
            self.controls_since = Instant::now();
            self.role = Role::Controller(Box::new(Deciding::new(leadership.clone(), metadata, limit)));
        }
    }

    fn decide(
        &mut self,
        decide: impl FnOnce(&mut Deciding, &dyn Host) -> Reply,
        reply: Option<oneshot::Sender<Reply>>,
    ) {
        let Role::Controller(deciding) = &mut self.role else {
            return reply.into_iter().for_each(|reply| drop(reply.send(Reply::Unavailable)));
        };
        match (decide(deciding, &*self.host), reply) {
            // Even after a conflict, the sender may only learn of offsets that a successor has too.
            (reply @ (Reply::Decided(_) | Reply::Executed(..)), Some(to)) => {
                deciding.commits.reply(to, reply)
            }
            (reply, Some(to)) => drop(to.send(reply)),
            (_, None) => {}
        }
    }
}

/// Passes the committed records of the metadata log to the driver, always up to the high watermark: a part of
/// a compacted log is no state that the cluster ever had.
pub(crate) async fn read_metadata(shared: Arc<MetadataLog>) -> Result<(), NodeError> {
    // An old copy may be replaced because it lacks tombstones, and its keys would then stay in memory.
    let _ = shared.is_proven.subscribe().wait_for(|is_proven| *is_proven).await;
    let (mut next, mut records) = (Offset(0), Vec::new());
    loop {
        // The replicator creates the replica, and may replace it.
        let Ok(partition) = shared.local.log.partition(METADATA_NAME) else {
            sleep(RETRY_AFTER).await;
            continue;
        };
        next = partition.describe().await.map_or(next, |info| next.max(info.local_start));
        let error = loop {
            let fetched =
                match partition.fetch(next, FetchOptions { wait: true, ..FetchOptions::default() }).await {
                    Ok(fetched) => fetched,
                    Err(error) => break error,
                };
            records.extend(Record::read(&fetched.batches)?);
            next = fetched.next;
            if next >= fetched.end {
                drop(fetched);
                let _ = shared.events.send(Event::Records(std::mem::take(&mut records), next)).await;
            }
        };
        if is_corrupt(&error) {
            return Err(NodeError::Metadata(format!("{error}; empty the data directory to copy it again")));
        }
        sleep(RETRY_AFTER).await;
    }
}
