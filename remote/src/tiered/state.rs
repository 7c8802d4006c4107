//! A program's directory and its store: the states, and the table of their transitions.
//!
//! A dash leaves the directory as it is, with the URL that it has. A state records the URL that is in use.
//!
//! | | `NewUrl` | `OldBackup` | `Recover` | `Accepted` | `Rejected` | `Takeover` | `Taken` | `GiveUp` |
//! |---|---|---|---|---|---|---|---|---|
//! | New | New | Copy | Recovering | Owner | Unwelcome | TakingOver | Owner | GivenUp |
//! | Unwelcome | New | - | Recovering | Owner | - | TakingOver | Owner | GivenUp |
//! | Owner | - | - | - | Owner | Displaced | TakingOver | Owner | GivenUp |
//! | Displaced | - | - | - | Owner | - | TakingOver | Owner | GivenUp |
//! | Copy | - | - | - | - | - | - | Owner | GivenUp |
//! | TakingOver | - | - | - | - | - | - | Owner | GivenUp |
//! | Recovering | - | - | - | - | - | Recovering | Owner | GivenUp |
//! | GivenUp | New | - | - | - | - | refused | refused | GivenUp |
//!
//! `docs/internals/format.md`, "The store's owner", has the files that hold a state.

use std::path::Path;
use std::sync::Arc;

use thalweg::internal::{RECOVERY_NAME, STORE_NAME, StoreRecord, StoreRole};
use thalweg_io::small_file;

use super::files::{self, GIVEN_UP_NAME, GivenUp, LOSS_NAME};
use crate::opening::{OpenError, failed_at};
use crate::tier::manifest::local_copy::{MANIFEST_COPY, last_copied};

pub(super) const FINAL: &str = "this data directory has given its object store up, and that is final. Open \
    it with the URL of an empty store, or recover the store into a new directory";

/// What a data directory is to its store.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum State {
    /// It has committed to no store yet. It takes changes, because a device may first start offline.
    New,
    /// It has committed to no store, and the one that it was given holds another log.
    Unwelcome,
    /// It is the very directory that last wrote to the store.
    Owner,
    /// It was the owner. Each opening asks the store again.
    Displaced,
    /// It is a copy or a restored backup.
    Copy,
    /// A takeover has begun to change it, and has to be repeated. The store's verdict must not end that.
    TakingOver,
    /// A recovery has begun, and the next opening goes on with it.
    Recovering,
    /// It goes on without its store.
    GivenUp,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Event {
    /// It is opened with another URL than it has recorded, or with its first.
    NewUrl,
    /// It is a backup from before 0.3.0, which records no store, and is opened with one.
    OldBackup,
    /// It has no partitions, and is opened with `recover` on a store that has a log.
    Recover,
    /// The store has accepted its tier.
    Accepted,
    /// The store at the recorded URL holds another log, or is newer.
    Rejected,
    /// A takeover is about to change its partitions.
    Takeover,
    /// A takeover or a recovery has committed.
    Taken,
    /// The program gives the store up.
    GiveUp,
}

impl State {
    /// The table above. None for a dash.
    pub(super) fn after(self, event: Event) -> Result<Option<State>, OpenError> {
        use State::{Copy, Displaced, GivenUp, New, Owner, Recovering, TakingOver, Unwelcome};
        Ok(Some(match (self, event) {
            (New | Unwelcome | GivenUp, Event::NewUrl) => New,
            (New, Event::OldBackup) => Copy,
            (New | Unwelcome, Event::Recover) | (Recovering, Event::Takeover) => Recovering,
            (New | Unwelcome | Owner | Displaced, Event::Accepted) => Owner,
            (New, Event::Rejected) => Unwelcome,
            (Owner, Event::Rejected) => Displaced,
            (GivenUp, Event::Takeover | Event::Taken) => return Err(OpenError::Refused(FINAL)),
            (New | Unwelcome | Owner | Displaced, Event::Takeover) => TakingOver,
            (_, Event::Taken) => Owner,
            (_, Event::GiveUp) => GivenUp,
            _ => return Ok(None),
        }))
    }

    /// Whether the directory runs a tier, which asks the store for its verdict.
    pub(super) fn claims_store(self) -> bool {
        matches!(self, State::New | State::Unwelcome | State::Owner | State::Displaced)
    }

    /// The role in the file `STORE`, by which the engine refuses changes even if it is opened on its own.
    fn role(self) -> Option<StoreRole> {
        match self {
            State::New | State::Owner => Some(StoreRole::Owner),
            State::Unwelcome | State::Displaced | State::TakingOver | State::Recovering => {
                Some(StoreRole::Displaced)
            }
            State::Copy => Some(StoreRole::Copy),
            State::GivenUp => None,
        }
    }

    /// Why tiered partitions take no changes in this state.
    pub(super) fn refusal(self, url: &str) -> Option<Arc<str>> {
        StoreRecord { url: url.to_owned(), role: self.role()? }.refusal()
    }
}

/// A directory's state, and the URL that it has recorded.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Recorded {
    pub state: State,
    pub url: Option<String>,
}

impl Recorded {
    pub(super) fn read(data_dir: &Path) -> Result<Recorded, OpenError> {
        if let Some(given_up) = files::read::<GivenUp>(data_dir, GIVEN_UP_NAME)? {
            return Ok(Recorded { state: State::GivenUp, url: Some(given_up.url) });
        }
        let record = StoreRecord::read(data_dir).map_err(failed_at(data_dir.join(STORE_NAME)))?;
        let copy = data_dir.join(MANIFEST_COPY);
        let has_committed = last_copied(&copy).map_err(failed_at(copy))? > 0;
        // Releases before 0.2.0 recorded no store.
        let state = match record.as_ref().map_or(StoreRole::Owner, |it| it.role) {
            _ if small_file::exists(data_dir, RECOVERY_NAME) => State::Recovering,
            StoreRole::Copy => State::Copy,
            StoreRole::Displaced if small_file::exists(data_dir, LOSS_NAME) => State::TakingOver,
            StoreRole::Displaced if has_committed => State::Displaced,
            StoreRole::Displaced => State::Unwelcome,
            StoreRole::Owner if has_committed => State::Owner,
            StoreRole::Owner => State::New,
        };
        Ok(Recorded { state, url: record.map(|it| it.url) })
    }

    pub(super) fn has_url(&self, url: &str) -> bool {
        self.url.as_deref() == Some(url)
    }
}

/// Records an event of the directory that uses the store at `url`, and returns its state then. The caller
/// changes the partitions.
pub(super) fn advance(data_dir: &Path, url: &str, event: Event) -> Result<State, OpenError> {
    let from = Recorded::read(data_dir)?.state;
    let Some(to) = from.after(event)? else { return Ok(from) };
    // A state's own file is written first and removed last, so that a crash leaves one of the two states.
    match to {
        State::Recovering => files::write_empty(data_dir, RECOVERY_NAME)?,
        State::TakingOver => files::add_loss(data_dir, &[])?,
        _ => {}
    }
    match to.role() {
        Some(role) => {
            let record = StoreRecord { url: url.to_owned(), role };
            record.write(data_dir).map_err(failed_at(data_dir.join(STORE_NAME)))?;
        }
        None => files::replace_store_files(data_dir, url)?,
    }
    match from {
        _ if from == to => {}
        State::Recovering => files::remove(data_dir, RECOVERY_NAME)?,
        State::GivenUp => files::remove(data_dir, GIVEN_UP_NAME)?,
        _ => {}
    }
    Ok(to)
}

#[cfg(test)]
mod tests {
    use super::*;

    const STATES: [State; 8] = {
        use State::*;
        [New, Unwelcome, Owner, Displaced, Copy, TakingOver, Recovering, GivenUp]
    };
    const EVENTS: [Event; 8] = {
        use Event::*;
        [NewUrl, OldBackup, Recover, Accepted, Rejected, Takeover, Taken, GiveUp]
    };

    #[test]
    fn the_table_in_the_comment_is_the_code() {
        for state in STATES {
            let mut row = format!("//! | {state:?} |");
            for event in EVENTS {
                match state.after(event) {
                    Ok(Some(next)) => row += &format!(" {next:?} |"),
                    Ok(None) => row += " - |",
                    Err(_) => row += " refused |",
                }
            }
            assert!(include_str!("state.rs").lines().any(|line| line == row), "{row}");
        }
    }
}
