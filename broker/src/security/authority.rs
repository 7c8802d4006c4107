//! The users and access lists of a broker: read from its metadata log, asked by every request, changed
//! there first.

use std::collections::BTreeMap;
use std::io;
use std::net::IpAddr;
use std::path::PathBuf;
use std::sync::{Arc, PoisonError, RwLock, RwLockReadGuard};

use bytes::Bytes;
use serde::de::IgnoredAny;
use tokio::sync::{Mutex, Semaphore};

use super::access::Access;
use super::acl::{Acls, Entry, Lists};
use super::credential::{Credential, ITERATIONS_DEFAULT};
use super::exchange::{Exchange, Step};
use super::hash::Hash;
use super::users::{User, Users};
use crate::config::{FirstUser, SecurityConfig};
use crate::metadata::{Change, Found, Journal, JournalError};
use crate::session::Principal;

/// Passwords that are hashed at once. The others wait: guessing must not take the cores from those who
/// are in already.
const PASSWORD_CHECKS_MAX: usize = 2;
/// Changes in one write to the metadata log: whatever their texts, they fit one of its batches.
const CHANGES_MAX: usize = 128;

/// Why users and access lists can't be had.
#[derive(Debug, thiserror::Error)]
pub enum SecurityError {
    /// Not stored, or not readable.
    #[error(transparent)]
    Journal(#[from] JournalError),
    /// The system gives no random bytes, and without them nothing is secret.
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
    /// The broker stops: whether the change was stored is seen after its next start.
    #[error("the broker is shutting down")]
    Stopping,
}

/// Who may connect to a broker, and who may do what.
pub struct Security {
    pub(super) config: SecurityConfig,
    journal: Journal,
    users: RwLock<Users>,
    lists: Arc<Lists>,
    /// Held from the decision on a change until everybody sees it.
    changing: Mutex<()>,
    password_checks: Arc<Semaphore>,
}

/// A change of a user or of an access list.
#[derive(Clone, Debug)]
pub(super) enum Edit {
    /// The user has these credentials now; if there are none, he is gone.
    User(String, User),
    /// The line is added.
    Add(Entry),
    /// The line goes.
    Remove(Entry),
}

impl Security {
    /// Takes what the metadata log holds about users and access lists, and makes the first user if there
    /// is none yet.
    ///
    /// # Errors
    /// [`SecurityError`].
    pub async fn open(
        config: &SecurityConfig,
        journal: Journal,
        found: &mut Found,
    ) -> Result<Arc<Security>, SecurityError> {
        let names: BTreeMap<String, User> = found.take("user/")?.into_iter().collect();
        let mut acls = Acls::default();
        for (text, IgnoredAny) in found.take("acl/")? {
            acls.insert(serde_json::from_str(&text).map_err(|error| JournalError::Malformed {
                key: format!("acl/{text}"),
                reason: error.to_string(),
            })?);
        }
        let secret = match found.take("login/secret")?.pop() {
            Some((_, secret)) => secret,
            None => {
                let secret = random()?;
                journal.write(vec![Change::put("login/secret", &secret)]).await?;
                secret
            }
        };
        let security = Security::new(config, journal, Users::new(names, secret), acls);
        security.create_first_user().await?;
        Ok(security)
    }

    /// The users and ACLs of a cluster, which are empty until [`follow`](Self::follow) fills them.
    pub(crate) fn of_cluster(
        config: &SecurityConfig,
        journal: Journal,
    ) -> Result<Arc<Security>, SecurityError> {
        Ok(Security::new(config, journal, Users::new(BTreeMap::new(), random()?), Acls::default()))
    }

    fn new(config: &SecurityConfig, journal: Journal, users: Users, acls: Acls) -> Arc<Security> {
        Arc::new(Security {
            config: config.clone(),
            journal,
            users: RwLock::new(users),
            lists: Arc::new(Lists::new(acls)),
            changing: Mutex::new(()),
            password_checks: Arc::new(Semaphore::new(PASSWORD_CHECKS_MAX)),
        })
    }

    /// Creates the configured first user, if there is no user.
    pub(crate) async fn create_first_user(self: &Arc<Self>) -> Result<(), SecurityError> {
        if let Some(first) = self.config.first_user.as_ref().filter(|_| self.users().names.is_empty()) {
            let user = first_user(first)?;
            let name = first.name.clone();
            self.change(move |_| (vec![Edit::User(name, user)], ())).await?;
            tracing::info!(name = first.name, "created the first user");
        }
        Ok(())
    }

    /// Applies a record of a cluster's metadata log, if it is about users or ACLs.
    pub(crate) fn follow(&self, key: &str, value: Option<&[u8]>) -> Result<(), serde_json::Error> {
        if let Some(name) = key.strip_prefix("user/") {
            self.apply(Edit::User(
                name.to_owned(),
                value.map(serde_json::from_slice).transpose()?.unwrap_or_default(),
            ));
        } else if let Some(entry) = key.strip_prefix("acl/").map(serde_json::from_str).transpose()? {
            self.apply(if value.is_some() { Edit::Add(entry) } else { Edit::Remove(entry) });
        } else if let Some(secret) = value.filter(|_| key == "login/secret") {
            self.users.write().unwrap_or_else(PoisonError::into_inner).secret =
                serde_json::from_slice(secret)?;
        }
        Ok(())
    }

    /// What a client may do, from where he is.
    #[must_use]
    pub fn access(&self, principal: &Principal, host: IpAddr) -> Access {
        let is_super = self.config.super_users.iter().any(|name| **name == *principal.0);
        if !self.config.authorization || is_super {
            return Access::everything(principal.clone());
        }
        Access::listed(principal.clone(), host, self.lists.clone())
    }

    /// Takes an authentication one step further, off the threads that serve others if it is slow. Gives it
    /// back, unless the broker stops.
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
        // The place moves with the work: who hangs up does not make room for another guess.
        let place = self.password_checks.clone().acquire_owned().await;
        let work = tokio::task::spawn_blocking(move || {
            let done = step();
            drop(place);
            done
        });
        work.await.unwrap_or((None, Step::Refused("the broker is shutting down")))
    }

    /// Makes changes durable, then visible. `decide` sees everything that was changed before, and
    /// says what to change and what to answer. Once begun it goes on though the client hangs up: what is
    /// stored has to be seen.
    pub(super) async fn change<T: Send + 'static>(
        self: &Arc<Self>,
        decide: impl FnOnce(&Security) -> (Vec<Edit>, T) + Send + 'static,
    ) -> Result<T, SecurityError> {
        let security = self.clone();
        let change = tokio::spawn(async move {
            let _changing = security.changing.lock().await;
            let (edits, answer) = decide(&security);
            for edits in edits.chunks(CHANGES_MAX) {
                security.journal.write(edits.iter().map(Edit::stored).collect()).await?;
                if security.journal.cluster().is_none() {
                    edits.iter().cloned().for_each(|edit| security.apply(edit));
                }
            }
            Ok::<T, SecurityError>(answer)
        });
        change.await.unwrap_or(Err(SecurityError::Stopping))
    }

    fn apply(&self, edit: Edit) {
        match edit {
            Edit::User(name, user) => {
                self.users.write().unwrap_or_else(PoisonError::into_inner).set(name, user);
            }
            Edit::Add(entry) => self.lists.write().insert(entry),
            Edit::Remove(entry) => self.lists.write().remove(&entry),
        }
    }

    pub(super) fn users(&self) -> RwLockReadGuard<'_, Users> {
        self.users.read().unwrap_or_else(PoisonError::into_inner)
    }

    pub(super) fn lists(&self) -> &Lists {
        &self.lists
    }
}

impl Edit {
    /// As the metadata log holds it. A line of the access lists is its own key: there is nothing else to it.
    fn stored(&self) -> Change {
        let key = |entry| {
            let text = serde_json::to_string(entry).expect("an ACL entry serializes to JSON");
            format!("acl/{text}")
        };
        match self {
            Edit::User(name, user) if user.is_empty() => Change::delete(format!("user/{name}")),
            Edit::User(name, user) => Change::put(format!("user/{name}"), user),
            Edit::Add(entry) => Change::put(key(entry), &true),
            Edit::Remove(entry) => Change::delete(key(entry)),
        }
    }
}

/// The change that stores a secret for logins, if the metadata has none.
pub(crate) fn secret_if_missing(found: &mut Found) -> Result<Option<Change>, SecurityError> {
    let is_missing = found.take::<IgnoredAny>("login/secret")?.is_empty();
    Ok(Some(Change::put("login/secret", &random()?)).filter(|_| is_missing))
}

/// Bytes that nobody can guess.
pub(super) fn random() -> Result<[u8; 32], getrandom::Error> {
    let mut bytes = [0; 32];
    getrandom::fill(&mut bytes)?;
    Ok(bytes)
}

fn first_user(first: &FirstUser) -> Result<User, SecurityError> {
    let refused = |reason: String| SecurityError::Password { file: first.password_file.clone(), reason };
    let text = std::fs::read_to_string(&first.password_file).map_err(|error| {
        refused(match error.kind() {
            io::ErrorKind::NotFound => {
                "the file does not exist; create it with the first user's password".into()
            }
            _ => error.to_string(),
        })
    })?;
    // A Windows editor adds a byte order mark and a carriage return.
    let text = text.strip_prefix('\u{feff}').unwrap_or(&text);
    let password = text.strip_suffix("\r\n").or(text.strip_suffix('\n')).unwrap_or(text);
    if password.is_empty() || password.contains(['\n', '\0']) {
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
