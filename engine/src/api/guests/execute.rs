//! Makes a guest's call on the owner's log. Each request is sent at once, so that calls keep their order.

use std::sync::Arc;

use futures_util::FutureExt;
use futures_util::future::{BoxFuture, ready};

use crate::api::guests::backup::BackupState;
use crate::api::guests::protocol::{Call, Reply, SentFetch, SentFound, SentPart};
use crate::api::log::Log;
use crate::api::partition::Partition;
use crate::api::ticket::Ticket;
use crate::append::admit::check_shape;
use crate::ids::{PartitionId, ShardId};
use crate::mailbox::Request;
use crate::mailbox::append::{Ack, AppendError, Appended};
use crate::mailbox::atomic::AtomicRequest;
use crate::mailbox::chain::{Guard, Place};
use crate::mailbox::fetch::{Found, ReadFrom};
use crate::mailbox::query::QueryRequest;
use crate::mailbox::request::{AppendReply, AppendRequest, ControlError, Requester, TrimKind};
use crate::mailbox::slot::Slot;

pub(super) type Replying = BoxFuture<'static, Reply>;

/// The handle of a partition that may not exist.
pub(super) fn unnamed(log: &Log, id: PartitionId) -> Partition {
    Partition::new(id, "".into(), log.link(id).clone())
}

/// `place` is `None` for this process's own call from before its takeover.
pub(super) fn execute(log: &Log, call: Call, place: Option<Place>) -> Replying {
    let link = |shard: ShardId| log.link(PartitionId(shard.0.into()));
    let names = |all: Vec<Partition>| Reply::Names(all.into_iter().map(|it| (it.name, it.id)).collect());
    match call {
        Call::Fetch(fetch) => execute_fetch(unnamed(log, fetch.partition), fetch, place),
        Call::Confirm(id) => {
            let partition = unnamed(log, id);
            async move { Reply::Durable(partition.lingering_appends().await) }.boxed()
        }
        Call::Find(name) => ready(names(Vec::from_iter(log.partition(&name)))).boxed(),
        Call::List => ready(names(log.partitions())).boxed(),
        Call::Create(name, settings, shard) => {
            let creating = log.start_create_as(&name, *settings, shard, Requester::Program);
            creating.map(|created| Reply::Changed(created.map(|partition| partition.id))).boxed()
        }
        Call::Delete(name, id) => match log.partition(&name).ok().filter(|partition| partition.id == id) {
            Some(partition) => log.delete_found(partition, Requester::Program).map(Reply::Changed).boxed(),
            None => ready(Reply::Changed(Err(ControlError::NoSuchPartition(format!("{name:?}"))))).boxed(),
        },
        Call::Trim(id, offset, kind) => {
            let trim = match kind {
                TrimKind::Local => Partition::trim_local,
                TrimKind::Everywhere => Partition::trim,
                TrimKind::Begin => Partition::begin_at,
            };
            trim(&unnamed(log, id), offset).map(Reply::Changed).boxed()
        }
        Call::Configure(partition, settings) => {
            unnamed(log, partition).configure(settings.config()).map(Reply::Changed).boxed()
        }
        Call::Restate(id, settings) => {
            let query = |slot| QueryRequest::Restate(id, Box::new(settings.config()), slot);
            Ticket::query(&log.link(id).mailbox, query).map(Reply::Changed).boxed()
        }
        Call::Describe(id) => unnamed(log, id).describe().map(|info| Reply::Info(info.map(Box::new))).boxed(),
        Call::Trigger(id, trigger) => {
            unnamed(log, id).set_compaction_trigger(trigger).map(Reply::Done).boxed()
        }
        Call::Stats(shard) => {
            log.stats(shard.0.into()).map(|stats| Reply::Stats(stats.map(Box::new))).boxed()
        }
        Call::Prefault(shard) => {
            Ticket::query(&link(shard).mailbox, QueryRequest::Prefault).map(Reply::Done).boxed()
        }
        Call::Prepare => log.prepare().map(Reply::Prepared).boxed(),
        Call::Erase { options, has_erased_cursors } => {
            let log = log.clone();
            async move { Reply::Erased(log.erase_here(options, has_erased_cursors).await) }.boxed()
        }
        Call::ShareTail(bytes) => {
            ready(Reply::TailShared(log.share_tail(bytes).map_err(|error| error.to_string()))).boxed()
        }
        // A server keeps its guests' backups itself. After a takeover, the backup starts again in this
        // process.
        Call::Backup(_) | Call::PollBackup { .. } => ready(Reply::Backup(BackupState::Unknown)).boxed(),
        _ => ready(Reply::Done(None)).boxed(),
    }
}

fn execute_fetch(partition: Partition, fetch: SentFetch, place: Option<Place>) -> Replying {
    let (is_latest, is_flush) = (fetch.from == ReadFrom::Latest, fetch.wait);
    let (mailbox, slot) = (partition.link.mailbox.clone(), Arc::new(Slot::new()));
    // An appender's records have no place in the mailbox.
    let appender = mailbox.appenders.writing(partition.id).filter(|it| is_latest && !it.is_stopped());
    let appended = appender.map(|appender| appender.end()).unwrap_or_default();
    let ticket = Ticket::send(&mailbox, slot.clone(), None, Request::Fetch(fetch.into_request(slot)));
    if !is_latest {
        return ticket.map(|found| Reply::Found(found.map(SentFound::of))).boxed();
    }
    async move {
        let _flushing = is_flush.then(|| mailbox.begin_flush());
        let mut found = ticket.await.map(|found| Found { end: found.end.max(appended), ..found });
        if place.is_some_and(|place| place.follows_refusal(mailbox.shard())) {
            return Reply::Again;
        }
        if is_flush && found.is_ok() {
            let flushed = partition.earlier_appends().await;
            found = flushed.map(|end| Found { next: end, end, durable_end: end, ..Found::default() });
        }
        Reply::Found(found.map(SentFound::of))
    }
    .boxed()
}

fn appended(result: Result<Vec<Appended>, AppendError>) -> Reply {
    match result {
        Err(AppendError::EarlierAppendLost { .. }) => Reply::Again,
        result => Reply::Appended(result),
    }
}

/// None if the records are malformed.
pub(super) fn execute_append(log: &Log, ack: Ack, part: SentPart, place: Place) -> Option<Replying> {
    let part = part.into_part()?;
    let (link, id, budget) = (log.link(part.partition), part.partition, part.bytes_max);
    let checked =
        check_shape(&link.limits, id, part.batch.count(), budget).and(link.mailbox.check_held([id]));
    if let Err(error) = checked {
        place.refuse(link.mailbox.shard());
        return Some(ready(Reply::Appended(Err(error))).boxed());
    }
    let slot = Arc::new(Slot::new());
    let (reply, guard) = (AppendReply::One(slot.clone()), Guard::Guest(place));
    let request = Request::Append(AppendRequest { parts: [part].into(), ack, reply, budget, guard });
    Some(Ticket::send(&link.mailbox, slot, None, request).map(|it| appended(it.map(|it| vec![it]))).boxed())
}

/// None if there are no records, or they are malformed.
pub(super) fn execute_atomic(log: &Log, parts: Vec<SentPart>, place: Place) -> Option<Replying> {
    let parts: Vec<_> = parts.into_iter().map(SentPart::into_part).collect::<Option<_>>()?;
    let slot = Arc::new(Slot::new());
    let ticket = Ticket::sent_in_parts(&log.link(parts.first()?.partition).mailbox, slot.clone(), Vec::new());
    let request = AtomicRequest { parts, destinations: Vec::new(), place: Some(place), slot };
    log.submit_late(request, Log::submit_atomic);
    Some(ticket.map(appended).boxed())
}
