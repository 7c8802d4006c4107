//! A broker's users and ACLs, which follow the metadata log.

use std::collections::BTreeMap;
use std::io;
use std::net::IpAddr;
use std::path::PathBuf;
use std::sync::{Arc, OnceLock, RwLock, RwLockReadGuard};

use bytes::Bytes;
use serde::de::IgnoredAny;
use thalweg_io::mutex::unpoisoned;
use thalweg_remote::internal::text_file;
use tokio::sync::Semaphore;
use tokio_rustls::rustls::ServerConnection;

use super::access::{Access, Authorizer};
use super::acl::{ENTRIES_MAX, Lists};
use super::commands::{ACLS, USERS};
use super::credential::{Credential, ITERATIONS_DEFAULT};
use super::exchange::{Exchange, Step};
use super::hash::Hash;
use super::mapping::MappingRules;
use super::oauth::{ISSUER_KEYS, Storage, Validator};
use super::users::{USERS_MAX, User, Users};
use crate::config::{ConfigError, FirstUser, SecurityConfig};
use crate::metadata::{Change, CommitError, Found, Initialize, Journal, JournalError, View};
use crate::session::Identity;

/// Passwords that are hashed at once. The limit keeps password guessing from taking all cores.
const PASSWORD_CHECKS_MAX: usize = 2;
const SECRET: &str = "login/secret";

/// Why the users and ACLs could not be loaded or changed.
#[derive(Debug, thiserror::Error)]
pub enum SecurityError {
    /// The metadata log could not be read or written.
    #[error(transparent)]
    Journal(#[from] JournalError),
    /// The operating system provides no random bytes.
    #[error("cannot get random bytes from the operating system: {0}")]
    Random(#[from] getrandom::Error),
    /// The first user has no password.
    #[error("security.first_user.password_file={file:?}: {reason}")]
    Password {
        /// The file.
        file: PathBuf,
        /// What is wrong with it.
        reason: String,
    },
    /// The broker is stopping. The change may or may not have been stored.
    #[error("the broker is shutting down")]
    Stopping,
}

impl From<CommitError> for SecurityError {
    fn from(error: CommitError) -> SecurityError {
        SecurityError::Journal(error.into())
    }
}

/// Authenticates and authorizes a broker's clients.
pub(crate) struct Security {
    pub(super) config: SecurityConfig,
    pub(super) journal: Journal,
    users: RwLock<Users>,
    authorizer: Arc<Authorizer>,
    password_checks: Arc<Semaphore>,
    authentication: OnceLock<Authentication>,
}

/// The principal mapping rules and the validator of tokens.
struct Authentication {
    rules: MappingRules,
    tokens: Option<Arc<Validator>>,
}

impl Security {
    /// Starts to follow the metadata log, and writes nothing.
    pub(crate) fn load(
        config: &SecurityConfig,
        journal: Journal,
        found: &mut Found,
    ) -> Result<Arc<Security>, SecurityError> {
        let security = Arc::new(Security {
            config: config.clone(),
            journal: journal.clone(),
            users: RwLock::new(Users::new(BTreeMap::new(), random()?)),
            authorizer: Arc::default(),
            password_checks: Arc::new(Semaphore::new(PASSWORD_CHECKS_MAX)),
            authentication: OnceLock::new(),
        });
        security.apply(&journal.adopt(found, &[USERS, ACLS, SECRET, ISSUER_KEYS]))?;
        journal.subscribe(&security);
        Ok(security)
    }

    /// Creates the secret for logins and the configured first user, if there are none.
    pub(crate) async fn initialize<E: From<SecurityError>>(
        &self,
        failed: fn(CommitError) -> E,
    ) -> Result<(), E> {
        if self.journal.get::<IgnoredAny>(SECRET).is_none() {
            let secret = random().map_err(SecurityError::from)?;
            self.journal.execute(Initialize::new(SECRET, "", &secret)).await.map_err(failed)?;
        }
        if let Some(first) = self.config.first_user.as_ref().filter(|_| self.users().names.is_empty()) {
            let command = Initialize::new(USERS, &first.name, &first_user(first)?);
            if self.journal.execute(command).await.map_err(failed)? {
                tracing::info!(name = first.name, "created the first user");
            }
        }
        Ok(())
    }

    /// Enables tokens and mapping rules. A stateless broker has no `data_dir`.
    pub(crate) fn configure(
        &self,
        config: &SecurityConfig,
        data_dir: Option<PathBuf>,
    ) -> Result<(), ConfigError> {
        let storage = data_dir.map_or_else(|| Storage::Metadata(self.journal.clone()), Storage::Directory);
        let (rules, tokens) =
            (super::mapping_rules(config)?, Validator::start(&config.oauth, storage)?.map(Arc::new));
        let set = self.authentication.set(Authentication { rules, tokens });
        set.map_err(|_| ConfigError::new("security", "...", "authentication can be configured only once"))
    }

    /// Fails while no client can log in with a token, which must hold up a rolling restart.
    pub(crate) fn check_ready(&self) -> Result<(), String> {
        match self.tokens().is_none_or(|tokens| tokens.has_keys()) {
            true => Ok(()),
            false => Err("the broker has no signing key from security.oauth.jwks_url".to_owned()),
        }
    }

    pub(super) fn tokens(&self) -> Option<&Arc<Validator>> {
        self.authentication.get()?.tokens.as_ref()
    }

    /// The names of a client's certificate, if it has shown one. An error says why that has no principal.
    /// Such a client must not count as anonymous, which may have more rights.
    pub(crate) fn identify(&self, connection: &ServerConnection) -> Result<Option<Identity>, String> {
        let Some([certificate, ..]) = connection.peer_certificates() else { return Ok(None) };
        self.authentication
            .get()
            .map_or(&MappingRules::default(), |it| &it.rules)
            .identify(certificate)
            .map(Some)
    }

    /// What a client may do from this host.
    pub(crate) fn access_of(&self, identity: Identity, host: IpAddr) -> Access {
        let is_super = identity.names().any(|name| self.config.super_users.iter().any(|it| it == name));
        Access::new(identity, host, (self.config.authorization && !is_super).then(|| self.authorizer.clone()))
    }

    /// Runs a step of an exchange, on a blocking thread if it is slow. Returns the exchange too, unless the
    /// broker is stopping.
    pub(super) async fn step(
        self: &Arc<Self>,
        mut exchange: Exchange,
        token: Bytes,
    ) -> (Option<Exchange>, Step) {
        let (security, is_slow) = (self.clone(), exchange.is_slow());
        let step = move || {
            let step = exchange.step(&token, |name, hash| security.users().challenge(name, hash));
            (Some(exchange), step)
        };
        if !is_slow {
            return step();
        }
        // The work holds the permit, so that a client cannot free it by disconnecting.
        let permit = self.password_checks.clone().acquire_owned().await;
        let work = thalweg_remote::internal::threads::spawn_blocking(move || {
            let done = step();
            drop(permit);
            done
        });
        work.await.unwrap_or((None, Step::Refused("the broker is shutting down")))
    }

    /// The name, use and value of the limits on users and ACLs.
    pub(crate) fn limits(&self) -> [(&'static str, u64, u64); 2] {
        let users = self.users().names.len();
        let acls = self.lists().read().entries().len();
        [("users", users as u64, USERS_MAX as u64), ("acls", acls as u64, ENTRIES_MAX as u64)]
    }

    pub(super) fn users(&self) -> RwLockReadGuard<'_, Users> {
        unpoisoned(self.users.read())
    }

    pub(super) fn lists(&self) -> &Lists {
        &self.authorizer.lists
    }
}

impl View for Security {
    fn apply(&self, changes: &[Change]) -> Result<(), JournalError> {
        let users = || unpoisoned(self.users.write());
        for change in changes {
            if let Some(name) = change.key.strip_prefix(USERS) {
                users().set(name.to_owned(), change.parse()?.unwrap_or_default());
            } else if let Some(entry) = change.key.strip_prefix(ACLS) {
                let entry = serde_json::from_str(entry).map_err(|error| change.malformed(error))?;
                match change.value {
                    Some(_) => self.lists().write().insert(entry),
                    None => self.lists().write().remove(&entry),
                }
            } else if change.key == SECRET
                && let Some(secret) = change.parse()?
            {
                users().secret = secret;
            }
        }
        Ok(())
    }
}

/// The change that stores a secret for logins, if the metadata has none.
pub(crate) fn secret_if_missing(found: &mut Found) -> Result<Option<Change>, SecurityError> {
    let is_missing = found.take::<IgnoredAny>(SECRET)?.is_empty();
    Ok(is_missing.then_some(Change::put(SECRET, &random()?)))
}

/// Cryptographically secure random bytes.
pub(super) fn random() -> Result<[u8; 32], getrandom::Error> {
    let mut bytes = [0; 32];
    getrandom::fill(&mut bytes)?;
    Ok(bytes)
}

fn first_user(first: &FirstUser) -> Result<User, SecurityError> {
    let refused = |reason: String| SecurityError::Password { file: first.password_file.clone(), reason };
    let password = text_file::password(&first.password_file).map_err(|error| {
        refused(match error.kind() {
            io::ErrorKind::NotFound => {
                "the file does not exist; create it with the first user's password".into()
            }
            _ => error.to_string(),
        })
    })?;
    if password.contains('\n') {
        return Err(refused("must contain exactly one line, the password".into()));
    }
    let mut user = User::default();
    for hash in Hash::ALL {
        let salt = random()?.to_vec();
        let credential = Credential::of_password(hash, password.as_bytes(), salt, ITERATIONS_DEFAULT);
        user.set(hash, Some(credential));
    }
    Ok(user)
}

#[cfg(test)]
pub(super) mod tests;
