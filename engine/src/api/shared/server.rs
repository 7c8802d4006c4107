//! The read-only shards of a view: they serve fetches as any shard does, between updates of their states.

use std::rc::Rc;
use std::sync::{Arc, Weak};

use thalweg_io::{Nanos, Reactor};

use super::changes::ChangeFeed;
use super::pace::{Due, POLL_US_MAX, Pace};
use crate::api::archive::read_only_shard;
use crate::api::links::make_log;
use crate::api::log::Log;
use crate::api::partition::{Partition, ShardLink};
use crate::ids::{Offset, PartitionId, WalSequence};
use crate::mailbox::Request;
use crate::mailbox::append::AppendError;
use crate::mailbox::fetch::{FetchError, FetchRequest};
use crate::mailbox::query::{PartitionInfo, QueryRequest};
use crate::mailbox::remote::RemoteLog;
use crate::mailbox::watermarks::Watermarks;
use crate::manifest::{History, HistoryPoint, SegmentMeta};
use crate::metrics::ShardStats;
use crate::read::describe::describe;
use crate::read::fetch::serve_deferred;
use crate::recovery::host::Host;
use crate::recovery::live::{Activity, LiveLog, UpdateError};
use crate::recovery::open::OpenError;
use crate::recovery::shard_failure::{ShardFailure, fetch_error};
use crate::scheduler::Device;
use crate::segment::{Attempts, ReadFault};
use crate::shard::query::stats;
use crate::shard::turn::Shard;
use crate::state::read_faults::mark_corrupt;
use crate::state::{Core, State};

/// An open segment keeps its disk space after the writer has removed it, so none stays open for longer.
const OPEN_US_MAX: u64 = 1_000_000;

/// What a view has read. It holds memory, but no file and no thread.
pub(in crate::api) type Contents = (LiveLog, Vec<State>);

/// A partition as the view has it.
pub(in crate::api) struct Described {
    pub partition: Partition,
    pub info: PartitionInfo,
    pub watermarks: Watermarks,
    pub is_replica: bool,
    pub may_be_stored: bool,
    /// Why the partition may have more records than the view shows.
    pub shortfall: Option<FetchError>,
    pub history: History,
    /// The revision of the [`LiveLog`] when the partition was described.
    pub revision: u64,
}

pub(in crate::api) struct Server {
    reactor: Reactor,
    host: Box<dyn Host>,
    live: LiveLog,
    shards: Vec<Shard>,
    log: Log,
    pace: Pace,
    /// The lookups for which the view was refreshed, with their shards.
    released: Vec<(usize, Request)>,
    close_files_at: Option<Nanos>,
    feeds: Vec<Weak<ChangeFeed>>,
}

impl Server {
    pub(in crate::api) fn new(
        reactor: Reactor,
        host: Box<dyn Host>,
        contents: Contents,
    ) -> Result<Server, OpenError> {
        let (live, states) = contents;
        let (config, superblock) = (&live.config, live.superblock);
        let device = Device::new();
        let start = |state| read_only_shard(&reactor, config, superblock, state, device.clone());
        let (shards, opened): (Vec<_>, Vec<_>) = states.into_iter().map(start).unzip();
        let (log, pace) = (make_log(config, &opened, 0)?, Pace::new(reactor.now()));
        Ok(Server {
            reactor,
            host,
            live,
            shards,
            log,
            pace,
            released: Vec::new(),
            close_files_at: None,
            feeds: Vec::new(),
        })
    }

    /// Ends its readers and closes its files.
    pub(in crate::api) fn close(mut self) -> Contents {
        self.finish_reads();
        self.released.drain(..).for_each(|(_, request)| request.refuse(AppendError::Closed));
        let cores = Vec::from_iter(self.shards.drain(..).map(|shard| shard.core.clone()));
        let mut states = Vec::from_iter(cores.iter().map(|core| *core.state.lend()));
        for state in &mut states {
            (state.waiting_count, state.archive) = (0, None);
            state.deferred_fetches.clear();
            state.view.iter_mut().for_each(|view| (view.failed, view.retries) = Default::default());
        }
        (self.live, states)
    }

    fn cores(&self) -> impl Iterator<Item = &Rc<Core>> {
        self.shards.iter().map(|shard| &shard.core)
    }

    pub(in crate::api) fn revision(&self) -> u64 {
        self.live.revision
    }

    pub(super) fn skip_caching_first_pass(&mut self) {
        self.live.skip_caching_first_pass();
    }

    pub(super) fn set_archive(&mut self, archive: &Arc<dyn RemoteLog>) {
        self.cores().for_each(|core| core.state_mut().archive = Some(archive.clone()));
    }

    /// As [`refresh`](Self::refresh). The next read from tiered storage also sees all changes there.
    pub(super) fn refresh_with_archive(&mut self) -> Result<(), UpdateError> {
        self.shards[0].core.state().archive.iter().for_each(|archive| archive.expire());
        self.refresh()
    }

    pub(super) fn links(&self) -> Vec<ShardLink> {
        self.log.links().to_vec()
    }

    pub(super) fn due(&self) -> Due {
        self.pace.due
    }

    fn poll_at(&self) -> Nanos {
        self.pace.due.at(self.host.has_news())
    }

    /// Serves fetches, and follows the writer while any of them waits. Returns whether there was work.
    pub(in crate::api) fn turn(&mut self) -> bool {
        // Serve these on the turn after an update, so that the caller publishes the new revision first.
        self.cores().for_each(|core| defer_due_retries(&mut core.state_mut(), self.reactor.now()));
        self.cores().for_each(serve_deferred);
        for (shard, request) in std::mem::take(&mut self.released) {
            self.shards[shard].take(request, self.reactor.now());
        }
        let mut busy = self.shards.iter_mut().fold(false, |busy, shard| shard.turn() | busy);
        busy |= self.refresh_for_lookups();
        let now = self.reactor.now();
        let is_due = self.has_waiting() && now >= self.poll_at();
        if is_due {
            self.cores().for_each(|core| core.state_mut().forget_unwanted());
        }
        let has_failed =
            self.cores().any(|core| core.state().view.as_ref().is_some_and(|it| !it.failed.is_empty()));
        if has_failed || is_due && self.has_waiting() {
            // `advance` reports any error to the fetches.
            let _ = self.advance(false);
            busy = true;
        }
        if self.close_files_at.take_if(|at| now >= *at).is_some() {
            self.cores().for_each(|core| core.files.close_all());
            busy = true;
        } else if self.cores().any(|core| core.files.len() > 0) {
            self.close_files_at.get_or_insert(now.plus_us(OPEN_US_MAX));
        }
        busy
    }

    /// Refreshes the view if lookups wait for that, and returns whether any did.
    fn refresh_for_lookups(&mut self) -> bool {
        let mut held = Vec::new();
        for (shard, core) in self.cores().enumerate() {
            let requests = core.state_mut().view.as_mut().map(|view| std::mem::take(&mut view.held));
            held.extend(requests.into_iter().flatten().map(|request| (shard, request)));
        }
        if held.is_empty() {
            return false;
        }
        match self.refresh() {
            Ok(()) => self.released = held,
            Err(error) => held.into_iter().for_each(|(_, request)| match request {
                Request::Fetch(fetch) => fetch.slot.fill(Err(as_fetch_error(&error))),
                Request::Query(QueryRequest::Answer(_, _, slot)) => slot.fill(Err(as_fetch_error(&error))),
                // Any other query's response has no cause.
                query => query.refuse(AppendError::Closed),
            }),
        }
        true
    }

    /// Refreshes the view if it lags by more than the longest pause between polls.
    pub(in crate::api) fn refresh_if_stale(&mut self) -> Result<(), UpdateError> {
        let is_stale =
            |core: &Rc<Core>| core.state().view.as_ref().is_some_and(|it| self.reactor.now() >= it.stale_at);
        if self.cores().any(is_stale) { self.refresh() } else { Ok(()) }
    }

    /// Whether any fetch or feed waits for the writer.
    pub(super) fn has_waiting(&self) -> bool {
        self.cores().any(|core| core.state().waiting_count > 0)
            || self.feeds.iter().filter_map(Weak::upgrade).any(|feed| feed.is_waiting())
    }

    /// Reports all partitions to `feed`, and from now on those that change. Returns the shards, and the
    /// history of each.
    pub(in crate::api) fn subscribe(
        &mut self,
        feed: &Arc<ChangeFeed>,
    ) -> Result<(Log, Vec<History>), UpdateError> {
        self.check_whole()?;
        let mut ids = Vec::new();
        self.cores().for_each(|core| ids.extend(core.state().partitions.iter().map(|(id, _)| id)));
        feed.report(&self.live, &self.shards, &ids, None);
        self.feeds.push(Arc::downgrade(feed));
        Ok((
            self.log.clone(),
            self.cores().map(|core| self.history(PartitionId(core.shard.0.into()))).collect(),
        ))
    }

    fn report_changes(&mut self, error: Option<&UpdateError>) {
        let changed = self.live.take_changed();
        self.feeds.retain(|feed| feed.strong_count() > 0);
        for feed in self.feeds.iter().filter_map(Weak::upgrade) {
            let error = error.or(self.check_whole().err().as_ref()).map(as_fetch_error);
            feed.report(&self.live, &self.shards, &changed, error);
        }
    }

    /// Sleeps until there may be work, unless `is_woken` finds some.
    pub(in crate::api) fn park_unless(&mut self, is_woken: impl FnOnce() -> bool) {
        let wake = self.reactor.wake();
        wake.prepare();
        if !self.shards.iter().any(Shard::has_more) && !is_woken() {
            let poll_at = self.has_waiting().then(|| self.poll_at());
            let retry_at = |core: &Rc<Core>| core.state().view.as_ref()?.retries.iter().map(|it| it.0).min();
            let times = self.cores().filter_map(retry_at).chain(poll_at).chain(self.close_files_at);
            let deadline = times.min();
            Shard::lend_all(&mut self.shards, || self.reactor.park(deadline));
        }
        wake.finish();
    }

    /// Updates the view with all records that were acknowledged before the call.
    pub(in crate::api) fn refresh(&mut self) -> Result<(), UpdateError> {
        self.advance(true)
    }

    /// Updates the view with the groups that have become stable, unless the last poll was too recent.
    pub(in crate::api) fn poll(&mut self) -> Result<(), UpdateError> {
        if self.reactor.now() >= self.poll_at() { self.advance(false) } else { Ok(()) }
    }

    /// Completes the disk reads in flight, because they rely on the state in which they were planned.
    fn finish_reads(&self) {
        while self.cores().any(|core| core.state().disk_fetches > 0) {
            if self.reactor.run_tasks(usize::MAX) == 0 && !self.reactor.poll_io() {
                self.reactor.park(None);
            }
        }
    }

    fn advance(&mut self, is_refresh: bool) -> Result<(), UpdateError> {
        self.finish_reads();
        let mut failed = Vec::new();
        for (shard, core) in self.cores().enumerate() {
            let fetches = core.state_mut().view.as_mut().map(|view| std::mem::take(&mut view.failed));
            for (request, error) in fetches.into_iter().flatten() {
                failed.push((shard, Source::of(&core.state(), &error), request, error));
            }
        }
        let (revision, began) = (self.live.revision, self.reactor.now());
        let is_refresh = is_refresh || !failed.is_empty();
        let advanced = self.update_states(is_refresh, began);
        self.report_changes(advanced.as_ref().err());
        if advanced.as_ref().is_ok_and(|activity| is_refresh || *activity != Activity::Behind) {
            // A slow update counts from its end, or the lookups that follow it would each need another.
            let stale_at = self.reactor.now().plus_us(POLL_US_MAX);
            self.cores()
                .for_each(|core| core.state_mut().view.iter_mut().for_each(|it| it.stale_at = stale_at));
        }
        self.pace.note(began, self.reactor.now(), advanced.as_ref().ok().copied(), self.host.followers());
        if self.live.revision != revision {
            // A segment of an earlier manifest may have the number of a new one.
            self.cores().for_each(|core| core.files.close_all());
        }
        if let Err(error) = &advanced {
            self.fail_fetches(error, failed.drain(..).map(|(_, _, request, _)| request).collect());
        }
        for (shard, source, mut request, error) in failed {
            let core = &self.shards[shard].core;
            // An excluded shard has no newer manifest to compare with.
            let is_excluded = self.failure_of(shard).is_some();
            if is_excluded || Source::of(&core.state(), &error) != source {
                request.attempts = Attempts::default();
                core.state_mut().deferred_fetches.push(request);
                continue;
            }
            if let FetchError::Storage { file, position, reason, .. } = &error {
                mark_corrupt(core, *file, ReadFault::data(*position, reason));
            }
            request.slot.fill(Err(error));
        }
        advanced.map(drop)
    }

    fn update_states(&mut self, is_refresh: bool, now: Nanos) -> Result<Activity, UpdateError> {
        let mut borrowed = Vec::from_iter(self.shards.iter().map(|shard| shard.core.state_mut()));
        let states = &mut Vec::from_iter(borrowed.iter_mut().map(|state| &mut **state))[..];
        if states[0].view.as_ref().is_some_and(|view| view.is_replaced) {
            return Err(UpdateError::Replaced);
        }
        let (reactor, host) = (&self.reactor, &*self.host);
        match is_refresh {
            // The next poll is due at once, because the writer may be busy.
            true => reactor.block_on(self.live.update(reactor, host, states)).map(|()| Activity::Behind),
            false => reactor.block_on(self.live.poll(reactor, host, states, self.pace.scope(now))),
        }
    }

    /// Fails `fetches`, and those that wait for the writer.
    fn fail_fetches(&self, error: &UpdateError, mut fetches: Vec<FetchRequest>) {
        let error = as_fetch_error(error);
        for core in self.cores() {
            let state = &mut *core.state_mut();
            fetches.extend(std::mem::take(&mut state.waiting).into_values().flatten());
            state.waiting_count = 0;
            state.view.iter_mut().for_each(|view| view.is_replaced = error == FetchError::Replaced);
        }
        fetches.into_iter().for_each(|request| request.slot.fill(Err(error.clone())));
    }

    fn failure_of(&self, shard: usize) -> Option<&ShardFailure> {
        self.live.failures().find(|failure| usize::from(failure.shard.0) == shard)
    }

    /// Fails if a shard is excluded, so that the view may lack partitions.
    pub(in crate::api) fn check_whole(&self) -> Result<(), UpdateError> {
        self.live.failures().next().map_or(Ok(()), |failure| Err(UpdateError::Failed(failure.open_error())))
    }

    /// The partitions of the shards that are not excluded, sorted by name.
    pub(in crate::api) fn partitions(&self) -> Vec<PartitionInfo> {
        let mut all = Vec::new();
        for core in self.cores().filter(|core| self.failure_of(core.shard.0.into()).is_none()) {
            all.extend(core.state().partitions.iter().filter_map(|(id, _)| describe(&core.state(), id)));
        }
        all.sort_by(|a, b| a.name.cmp(&b.name));
        // A name may have been deleted on one shard and created on another, while they were read.
        all.dedup_by(|a, b| a.name == b.name);
        all
    }

    /// Finds the partition `name`. If `id` is given, a recreated partition of the same name does not match.
    pub(in crate::api) fn find(&self, name: &str, id: Option<PartitionId>) -> Option<Described> {
        let mut ids = self.live.ids_of(name).filter(|found| id.is_none_or(|id| id == *found));
        ids.find_map(|id| {
            let shard = id.0 as usize % self.shards.len();
            let core = self.failure_of(shard).is_none().then(|| &self.shards[shard].core)?;
            let info = describe(&core.state(), id)?;
            let mut state = core.state_mut();
            let shortfall = state.view_shortfall(id);
            let may_be_stored = state.may_be_stored(id, state.partitions.get(id)?);
            let found = state.partitions.get_mut(id)?;
            Some(Described {
                partition: Partition::new(id, found.name.clone(), self.log.links()[shard].clone()),
                info,
                watermarks: found.extent(),
                is_replica: found.replica.is_some(),
                may_be_stored,
                shortfall,
                history: self.history(id),
                revision: self.live.revision,
            })
        })
    }

    /// The history of a partition's shard.
    pub(in crate::api) fn history(&self, id: PartitionId) -> History {
        let manifest = self.live.manifest(id.0 as usize % self.shards.len());
        manifest.map(|it| it.history.clone()).unwrap_or_default()
    }

    pub(in crate::api) fn history_point(
        &mut self,
        id: PartitionId,
        end: Offset,
    ) -> Result<HistoryPoint, UpdateError> {
        let shard = id.0 as usize % self.shards.len();
        let point = |this: &Server| this.live.history_point(&this.shards[shard].core.state(), id, end);
        if let Some(point) = point(self) {
            return Ok(point);
        }
        self.refresh()?;
        point(self).map_or_else(|| self.check_whole().map(|()| HistoryPoint::default()), Ok)
    }

    pub(in crate::api) fn stats(&self, shard: usize) -> Result<Option<ShardStats>, UpdateError> {
        if let Some(failure) = self.failure_of(shard) {
            return Err(UpdateError::Failed(failure.open_error()));
        }
        let stats = self.shards.get(shard).map(|it| stats(&it.core));
        Ok(stats.map(|stats| ShardStats { wal_files: self.live.wal_files(shard) as u64, ..stats }))
    }
}

fn as_fetch_error(error: &UpdateError) -> FetchError {
    match error {
        UpdateError::Replaced => FetchError::Replaced,
        UpdateError::Failed(error) => fetch_error(error),
    }
}

fn defer_due_retries(state: &mut State, now: Nanos) {
    let Some(view) = &mut state.view else { return };
    state
        .deferred_fetches
        .extend(view.retries.extract_if(.., |(at, _)| *at <= now).map(|(_, request)| request));
}

/// What the state says about the location of a failed read. If an update changes none of this, the records
/// have not moved, and so they are corrupt.
#[derive(PartialEq)]
struct Source {
    segment: Option<SegmentMeta>,
    wal_file: Option<WalSequence>,
    is_kept: bool,
}

impl Source {
    fn of(state: &State, error: &FetchError) -> Option<Source> {
        let FetchError::Storage { partition, offset, file, .. } = *error else { return None };
        Some(Source {
            segment: state.segments.get(file).map(|segment| segment.meta.clone()),
            wal_file: state.wal.full.iter().find(|it| it.number == file).map(|it| it.sequence),
            is_kept: state
                .partitions
                .get(partition)
                .is_some_and(|it| it.log_start <= offset && it.replica.is_none()),
        })
    }
}
