//! Opens a shared log: finds its owner, or becomes that.

use std::fmt::Display;
use std::io::{self, ErrorKind};
use std::sync::Arc;
use std::time::Duration;

use thalweg_io::lock::LockError;
use thalweg_io::membership::Membership;
use thalweg_io::mutex::lock;
use thalweg_io::socket::{Listener, Poller, Ready, SOCKET_FILE, Stream};
use thalweg_io::{DirLock, Nanos, boot, monotonic, signals, small_file};

use crate::api::engine::{Engine, LOCK_TIMEOUT};
use crate::api::guests::channel::Channel;
use crate::api::guests::guest::Guest;
use crate::api::guests::link::Link;
use crate::api::guests::member::{Guesting, Member, serve};
use crate::api::guests::protocol::{Call, Reply, VERSION};
use crate::api::links::make_log;
use crate::api::log::Log;
use crate::api::memory::adopt_directory;
use crate::config::access::MemberLock;
use crate::config::memory::resolved;
use crate::config::{Access, Config};
use crate::files::store_record::{RECOVERY_NAME, store_url};
use crate::ids::ShardId;
use crate::mailbox::Mailbox;
use crate::mailbox::ahead::AheadBudget;
use crate::recovery::open::{OpenError, check_fixed};
use crate::shard::thread::Opened;
use crate::superblock::{SUPERBLOCK_NAME, Superblock};

/// How long a process waits for an owner that recovers the log from its store.
const RECOVERY_WAIT_MAX: Duration = Duration::from_mins(15);

/// The pause between two looks for an owner is a sixteenth of the search so far, within these bounds.
const PAUSE_MIN: Duration = Duration::from_micros(500);
const PAUSE_MAX: Duration = Duration::from_millis(50);

/// What a process has become.
pub(super) enum Role {
    Guest(Channel),
    /// It holds the lock, which the settings pass to the engine.
    Owner(Box<Config>, Listener),
}

/// The search for an owner.
pub(super) struct Search {
    pub config: Config,
    /// The URL of the store that this process would upload to, or an empty text.
    store: String,
    membership: Option<Membership>,
    /// The log that this process has joined.
    identity: Option<u128>,
    /// A connection to an owner that is still opening or closing the log.
    unwelcomed: Option<Channel>,
    /// Why the lock was last refused.
    refusal: Option<LockError>,
    since: Option<Nanos>,
    resumes_at: Nanos,
}

pub(super) fn elapsed(since: Nanos) -> Duration {
    Duration::from_nanos(monotonic().since(since))
}

impl Search {
    fn refuse(&self, reason: impl Display) -> OpenError {
        OpenError::Join { path: self.config.data_dir.clone(), reason: reason.to_string() }
    }

    fn failed(&self, source: io::Error) -> OpenError {
        OpenError::Io { path: self.config.data_dir.clone(), source }
    }

    /// How long to wait before the next [`look`](Self::look).
    pub(super) fn pause(&self) -> Duration {
        self.since.map_or(PAUSE_MIN, |since| (elapsed(since) / 16).clamp(PAUSE_MIN, PAUSE_MAX))
    }

    pub(super) fn pause_locking(&mut self, pause: Duration) {
        self.resumes_at = monotonic().plus_us(pause.as_micros() as u64);
    }

    /// Tries once to connect to the owner, or else to lock the directory. It does not block.
    pub(super) fn look(&mut self, poller: &Poller) -> Result<Option<Role>, OpenError> {
        self.since.get_or_insert_with(monotonic);
        if !self.join()? {
            return Ok(None);
        }
        let root = &self.config.data_dir;
        if self.unwelcomed.is_none() {
            let connected = match Stream::connect(root) {
                // A member may write the log, so the socket's owner has yet to set its permissions.
                Err(error) if error.kind() == ErrorKind::PermissionDenied && self.membership.is_some() => {
                    Ok(None)
                }
                connected => connected.and_then(|it| it.map(|it| Channel::new(it, poller, 0)).transpose()),
            };
            self.unwelcomed =
                connected.map_err(|source| OpenError::Io { path: root.join(SOCKET_FILE), source })?;
        }
        let role = match self.unwelcomed.take() {
            Some(channel) => self.take_welcome(channel)?,
            None if monotonic() < self.resumes_at => None,
            None => self.try_lock()?,
        };
        self.since.take_if(|_| role.is_some());
        Ok(role)
    }

    /// Becomes a member, if this process may own the log. Returns false if it has to try again.
    fn join(&mut self) -> Result<bool, OpenError> {
        if self.membership.is_some() || self.config.access == Access::Guest {
            return Ok(true);
        }
        let root = &self.config.data_dir;
        let joined = boot::create_data_dir(root).and_then(|()| Membership::try_join(root, &self.store));
        let Some(membership) = joined.map_err(|error| self.failed(error))? else { return Ok(false) };
        self.check_store(&membership.terms)?;
        self.membership = Some(membership);
        Ok(true)
    }

    fn check_store(&self, theirs: &str) -> Result<(), OpenError> {
        let name =
            |url: &str| if url.is_empty() { "no store".to_owned() } else { format!("the store {url:?}") };
        let (name, own) = (name(theirs), name(&self.store));
        (theirs == self.store).ok_or_else(|| {
            self.refuse(format!(
                "its processes have {name}, and this one has {own}; open it with the same store"
            ))
        })
    }

    fn take_welcome(&mut self, mut channel: Channel) -> Result<Option<Role>, OpenError> {
        match channel.receive(&mut None).and_then(|_| channel.take()) {
            Ok(None) => self.unwelcomed = Some(channel),
            Ok(Some((_, Reply::Welcome { version: VERSION, identity }))) => {
                self.check_identity(identity)?;
                if self.membership.is_some() {
                    channel.push(0, &Call::Heir);
                    channel.flush();
                }
                return Ok(Some(Role::Guest(channel)));
            }
            Ok(Some(_)) => return Err(self.refuse("its owner runs another release of Thalweg")),
            Err(_) => {} // The owner has ended.
        }
        Ok(None)
    }

    fn check_identity(&mut self, identity: u128) -> Result<(), OpenError> {
        let is_same = *self.identity.get_or_insert(identity) == identity;
        is_same.ok_or_else(|| self.refuse("another log has replaced the one that this process opened"))
    }

    fn superblock(&self) -> Result<Superblock, OpenError> {
        let bytes = small_file::read(&self.config.data_dir, SUPERBLOCK_NAME).map_err(|it| self.failed(it))?;
        Superblock::decode(&bytes).map_err(|error| self.refuse(error))
    }

    fn try_lock(&mut self) -> Result<Option<Role>, OpenError> {
        let Some(membership) = &self.membership else { return Ok(None) };
        let lock = match DirLock::acquire_as_member(&self.config.data_dir, membership) {
            Err(held @ LockError::Held { .. }) => {
                self.refusal = Some(held);
                return Ok(None);
            }
            locked => Arc::new(locked?),
        };
        if self.identity.is_some() {
            // A takeover must not create a new log in place of one that was removed.
            self.check_identity(self.superblock()?.directory)?;
        }
        // Listen before recovery, so that other processes can tell this one from an exclusive holder.
        let path = self.config.data_dir.join(SOCKET_FILE);
        let listener = Listener::bind(lock.clone()).map_err(|source| OpenError::Io { path, source })?;
        let config =
            Config { access: Access::Exclusive, member_lock: Some(MemberLock(lock)), ..self.config.clone() };
        Ok(Some(Role::Owner(Box::new(config), listener)))
    }

    /// Looks until it has a role. It gives an exclusive holder as long as an exclusive opening does.
    fn finish(&mut self, poller: &Poller) -> Result<Role, OpenError> {
        let began = monotonic();
        let timeout = Duration::from_millis(self.config.commit.io_timeout_ms.into());
        let mut start = began;
        let mut owner_seen_at = began;
        let mut ready = Ready::default();
        loop {
            if let Some(role) = self.look(poller)? {
                return Ok(role);
            } else if self.unwelcomed.is_some() {
                owner_seen_at = monotonic();
                // A recovery may wait minutes for the store's previous owner.
                if elapsed(began) < RECOVERY_WAIT_MAX
                    && small_file::exists(&self.config.data_dir, RECOVERY_NAME)
                {
                    start = owner_seen_at;
                }
            }
            let is_exclusive = elapsed(owner_seen_at) > LOCK_TIMEOUT;
            if let Some(LockError::Held { root, holder, .. }) = self.refusal.take_if(|_| is_exclusive) {
                return Err(LockError::Held { root, holder, waited: elapsed(start) }.into());
            } else if elapsed(start)
                > timeout + if self.refusal.is_some() { LOCK_TIMEOUT } else { Duration::ZERO }
            {
                return Err(
                    self.refuse(format!("no owner has responded for {timeout:?} (commit.io_timeout_ms)"))
                );
            }
            poller.wait(&mut ready, Some(self.pause()));
        }
    }
}

/// Opens a log that is not [exclusive](Access::Exclusive). If this process becomes the owner, now or later,
/// `open` opens the engine with the settings that it is given, and with the object store at the URL `store`.
///
/// # Errors
/// [`OpenError`], and the error of `open`.
pub fn open_shared<E: From<OpenError> + Display>(
    mut config: Config,
    store: Option<String>,
    mut open: impl FnMut(Config) -> Result<Engine, E> + Send + 'static,
) -> Result<Engine, E> {
    config.validate().map_err(OpenError::from)?;
    let path = config.data_dir.clone();
    let failed = |source| OpenError::Io { path: path.clone(), source };
    // The program may change its working directory before a takeover.
    config.data_dir = std::path::absolute(&path).map_err(failed)?;
    let (member, store) = (Member::new().map_err(failed)?, store.unwrap_or_default());
    let (membership, identity, unwelcomed, refusal, since) = (None, None, None, None, None);
    let mut search =
        Search { config, store, membership, identity, unwelcomed, refusal, since, resumes_at: Nanos(0) };
    let own = member.clone();
    let (mut engine, run): (_, Box<dyn FnOnce() -> _ + Send>) = match search.finish(&member.poller)? {
        Role::Owner(config, listener) => {
            let engine = open(*config)?;
            // The thread keeps all of `search`, which holds the membership.
            (engine.facade(), Box::new(move || serve(&own, engine, listener, &{ search }.config)))
        }
        Role::Guest(channel) => {
            let (guest, log) = guest_log(&search, own, channel)?;
            let open = Box::new(move |config| open(config).map_err(|error| error.to_string()));
            let guesting = Guesting { guest, log: log.clone(), search, open, failing_since: None };
            (Engine::of_guest(log), Box::new(move || guesting.run()))
        }
    };
    let builder = std::thread::Builder::new().name("thalweg-shared".to_owned());
    engine.join_member(member, signals::blocked(|| builder.spawn(run)).map_err(failed)?);
    Ok(engine)
}

fn guest_log(search: &Search, member: Arc<Member>, channel: Channel) -> Result<(Arc<Guest>, Log), OpenError> {
    let (superblock, mut config) = (search.superblock()?, search.config.clone());
    // Settings that would fail a takeover fail now.
    check_fixed(&config, &superblock)?;
    if config.access == Access::Guest && !search.store.is_empty() {
        search
            .check_store(&store_url(&config.data_dir).map_err(|it| search.failed(it))?.unwrap_or_default())?;
    }
    adopt_directory(&mut config);
    let config = Arc::new(resolved(&config));
    config.validate_stored()?;
    let guest = Arc::new(Guest::new(member, config.threads.poll_us));
    let opened = Vec::from_iter((0..superblock.shards).map(|shard| {
        let mailbox =
            Mailbox::relaying(ShardId(shard), &config, guest.member.poller.wake.clone(), guest.clone());
        mailbox.callers.commit.get_or_init(|| guest.clone());
        mailbox.io_policy.set(config.io_policy);
        mailbox.set_maintenance(search.config.maintenance);
        Opened {
            mailbox: Arc::new(mailbox),
            ahead: AheadBudget::new(config.read.ahead_bytes_max, config.read.fetch_bytes_max),
            report: Default::default(),
            directory: superblock.directory,
            wal_file_bytes: superblock.wal_file_bytes,
            partitions: Vec::new(),
        }
    }));
    let log = make_log(&config, &opened, 0)?;
    log.become_guest(guest.clone(), &config);
    let mut link = Link::new(opened.into_iter().map(|opened| opened.mailbox).collect(), &config);
    link.connect(&guest, channel);
    *lock(&guest.link) = Some(link);
    Ok((guest, log))
}
