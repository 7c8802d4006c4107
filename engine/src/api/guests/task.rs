//! What a guest's callers wait for, and how each gets its result.

use std::sync::Arc;

use thalweg_io::socket::Directory;

use crate::api::guests::protocol::{Call, Reply, SentConfig, SentFetch};
use crate::api::ticket::Response;
use crate::config::stated::SettingsChange;
use crate::ids::{PartitionId, ShardId};
use crate::mailbox::append::{AppendError, Appended};
use crate::mailbox::atomic::AtomicRequest;
use crate::mailbox::fetch::{FetchError, FetchRequest};
use crate::mailbox::query::QueryRequest;
use crate::mailbox::refusal::Refusal;
use crate::mailbox::request::{AppendReply, AppendRequest, Arrival, ControlError, ControlRequest, Part};
use crate::mailbox::slot::Slot;
use crate::mailbox::{Mailbox, Request};
use crate::wal::control::Control;

#[expect(clippy::large_enum_variant, reason = "a box would cost each append an allocation")]
pub(super) enum Task {
    Append(AppendRequest),
    Atomic(Box<AtomicRequest>),
    Call(Box<Asked>),
}

/// Any call but an append.
pub(super) struct Asked {
    pub call: Call,
    pub directory: Option<Directory>,
    /// None for a call of the link itself.
    pub responder: Option<Box<dyn Responder>>,
}

/// Gives a call's result to its caller.
pub(super) trait Responder: Send {
    fn respond(self: Box<Self>, reply: Result<Reply, AppendError>);

    /// False if the call may be cancelled.
    fn is_wanted(&self) -> bool {
        true
    }
}

fn unexpected() -> AppendError {
    AppendError::OwnerLost("its reply is malformed".into())
}

/// Fills a slot with what the function takes from the reply.
struct Filling<T>(Arc<Slot<T>>, fn(Reply) -> Option<T>);

impl<T: Response + Send> Responder for Filling<T> {
    fn respond(self: Box<Self>, reply: Result<Reply, AppendError>) {
        let result = reply.and_then(|reply| self.1(reply).ok_or_else(unexpected));
        self.0.fill(result.unwrap_or_else(T::failure));
    }
}

impl Responder for FetchRequest {
    fn respond(self: Box<Self>, reply: Result<Reply, AppendError>) {
        self.slot.fill(match reply {
            Ok(Reply::Found(Ok(found))) => found.into_found().ok_or_else(|| unexpected().into()),
            Ok(Reply::Found(Err(FetchError::Ended(error)))) => Err(of_owner(error).into()),
            Ok(Reply::Found(Err(error))) => Err(error),
            Ok(_) => Err(unexpected().into()),
            Err(error) => Err(error.into()),
        });
    }

    fn is_wanted(&self) -> bool {
        FetchRequest::is_wanted(self)
    }
}

/// A guest outlasts an owner that has stopped, so its errors must not ask for a reopening.
pub(super) fn of_owner(error: AppendError) -> AppendError {
    if error.needs_reopen() { AppendError::OwnerLost(error.to_string().into()) } else { error }
}

/// A function that takes the given kind of reply apart.
macro_rules! reply {
    ($pattern:pat => $value:expr) => {
        |reply| if let $pattern = reply { Some($value) } else { None }
    };
}
pub(in crate::api) use reply;

pub(in crate::api) fn changed(reply: Reply) -> Option<Result<PartitionId, ControlError>> {
    let Reply::Changed(changed) = reply else { return None };
    Some(changed.map_err(|error| match error {
        ControlError::Append(error) => of_owner(error).into(),
        error => error,
    }))
}

impl Task {
    pub(super) fn call<T: Response + Send + 'static>(
        call: Call,
        directory: Option<Directory>,
        slot: Arc<Slot<T>>,
        take: fn(Reply) -> Option<T>,
    ) -> Task {
        Task::Call(Box::new(Asked { call, directory, responder: Some(Box::new(Filling(slot, take))) }))
    }

    pub(super) fn unanswered(call: Call) -> Task {
        Task::Call(Box::new(Asked { call, directory: None, responder: None }))
    }

    /// Returns `None` after it has refused a request that a guest cannot make.
    pub(super) fn of(shard: ShardId, request: Request) -> Option<Task> {
        let done = reply!(Reply::Done(done) => done);
        Some(match request {
            Request::Append(request) => Task::Append(request),
            Request::Fetch(request) => {
                let call = Call::Fetch(SentFetch::of(&request));
                Task::Call(Box::new(Asked { call, directory: None, responder: Some(Box::new(request)) }))
            }
            Request::Control(ControlRequest { control, trim, change, reply: Some(reply), .. }) => {
                let call = match (*control, change.as_deref()) {
                    (Control::Trim { partition, log_start }, _) => Call::Trim(partition, log_start, trim),
                    (Control::Configure { partition, .. }, Some(SettingsChange::Configure(config))) => {
                        Call::Configure(partition, SentConfig::of(*config))
                    }
                    _ => unreachable!("a guest sends creations and deletions as calls, and runs no tier"),
                };
                Task::call(call, None, reply.slot, changed)
            }
            Request::Query(QueryRequest::Restate(id, config, slot)) => {
                Task::call(Call::Restate(id, SentConfig::of(*config)), None, slot, changed)
            }
            Request::Query(QueryRequest::Describe(id, slot)) => {
                let take = reply!(Reply::Info(info) => info.map(|it| *it));
                Task::call(Call::Describe(id), None, slot, take)
            }
            Request::Query(QueryRequest::Stats(slot)) => {
                Task::call(Call::Stats(shard), None, slot, reply!(Reply::Stats(stats) => stats.map(|it| *it)))
            }
            Request::Query(QueryRequest::Trigger(id, trigger, slot)) => {
                Task::call(Call::Trigger(id, trigger), None, slot, done)
            }
            Request::Query(QueryRequest::Prefault(slot)) => {
                Task::call(Call::Prefault(shard), None, slot, done)
            }
            request => {
                request.refuse(AppendError::OwnerOnly("replicas and appenders".into()));
                return None;
            }
        })
    }

    /// The batches of an append.
    pub(super) fn parts(&self) -> &[Part] {
        match self {
            Task::Append(request) => &request.parts,
            Task::Atomic(request) => &request.parts,
            Task::Call(_) => &[],
        }
    }

    pub(super) fn bytes(&self) -> u64 {
        self.parts().iter().map(|part| part.bytes_max).sum()
    }

    pub(super) fn as_call(&self) -> Option<&Call> {
        if let Task::Call(asked) = self { Some(&asked.call) } else { None }
    }

    /// Whether it has a place in the guest's chain.
    pub(super) fn is_chained(&self) -> bool {
        self.as_call().is_none_or(Call::follows_appends)
    }

    /// Whether it changes the log, so that it is never repeated.
    pub(super) fn is_change(&self) -> bool {
        self.as_call().is_none_or(Call::is_change)
    }

    pub(super) fn is_wanted(&self) -> bool {
        let Task::Call(asked) = self else { return true };
        asked.responder.as_ref().is_none_or(|responder| responder.is_wanted())
    }

    /// Refuses an append that was made after a lost one.
    pub(super) fn check_losses(&self, mailbox: &Mailbox) -> Result<(), AppendError> {
        match self {
            Task::Append(request) => request.check_losses(mailbox),
            Task::Atomic(request) => {
                request.destinations.iter().try_for_each(|to| to.losses.check_queued(&to.partition, to.epoch))
            }
            Task::Call(_) => Ok(()),
        }
    }

    /// Acknowledges an append.
    pub(super) fn acknowledge(self, appended: &[Appended]) {
        match self {
            Task::Append(AppendRequest { reply: AppendReply::One(slot), .. }) => slot.fill(Ok(appended[0])),
            Task::Atomic(request) => request.slot.fill(Ok(appended.to_vec())),
            _ => unreachable!("only an append is acknowledged"),
        }
    }

    /// Fails the task. An append is lost unless its caller reads the error. `mailbox` is that of its first
    /// part, unless the log has ended.
    pub(super) fn fail(self, error: AppendError, mailbox: Option<&Mailbox>) {
        match self {
            Task::Append(request) => match mailbox {
                Some(mailbox) => _ = Arrival::Append(request).reject(error, mailbox),
                None => request.refuse(error),
            },
            Task::Atomic(request) => {
                request.slot.track(Refusal::by_shard(&error, &request.destinations));
                request.slot.fill(Err(error));
            }
            Task::Call(asked) => asked.responder.into_iter().for_each(|it| it.respond(Err(error.clone()))),
        }
    }
}
