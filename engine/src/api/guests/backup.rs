//! A guest's backup. The owner makes it, in a directory that the guest has opened, and the guest polls it.

use std::ffi::OsStr;
use std::io;
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};
use std::sync::atomic::Ordering;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use thalweg_io::socket::{Directory, Stream};

use crate::api::backup::{Backup, Target};
use crate::api::guests::guest::{Guest, reply};
use crate::api::guests::protocol::{Blob, Call, Reply};
use crate::api::log::Log;
use crate::backup::{BackupError, BackupProgress, Status, resolve_target};
use crate::mailbox::append::AppendError;
use crate::mailbox::slot::sleep;

const PAUSE_MIN: Duration = Duration::from_millis(1);
const PAUSE_MAX: Duration = Duration::from_millis(50);

#[derive(Debug, Serialize, Deserialize)]
pub(in crate::api) enum BackupState {
    /// This owner has not started the backup.
    Unknown,
    Running(BackupProgress),
    Done(BackupProgress),
    /// It is a [`BackupError`], whose path is text for a message. A relative one is in the guest's directory.
    Failed(String, Failure),
}

#[derive(Debug, Serialize, Deserialize)]
pub(in crate::api) enum Failure {
    Target(String),
    Io(Option<i32>, String),
    Corrupt(u64, String),
    Log(AppendError),
    Cancelled,
}

/// The backup that the owner makes for one guest. Dropping it cancels that.
#[derive(Default)]
pub(super) struct ServedBackup(Option<(Backup, PathBuf)>);

impl ServedBackup {
    pub(super) fn start(
        &mut self,
        log: &Log,
        guest: &Stream,
        directory: Option<Directory>,
        name: Blob,
    ) -> BackupState {
        let name = Path::new(OsStr::from_bytes(&name.0));
        // The directory of a call that was repeated has gone to an earlier owner.
        let Some(directory) = directory.filter(|_| name.file_name() == Some(name.as_os_str())) else {
            return BackupState::Unknown;
        };
        if !guest.may_write(&directory) {
            let reason =
                "the log's owner runs as another user, so the parent directory must belong to this one";
            return BackupState::Failed(name.display().to_string(), Failure::Target(reason.to_owned()));
        }
        let parent = directory.path();
        self.0 = Some((log.backup_to(Target::Passed(directory, name.to_owned())), parent));
        self.poll(false)
    }

    pub(super) fn poll(&mut self, cancels: bool) -> BackupState {
        if let Some((backup, _)) = self.0.as_ref().filter(|(backup, _)| !backup.is_ready()) {
            if cancels {
                backup.cancel();
            }
            return BackupState::Running(backup.progress());
        }
        let Some((backup, parent)) = self.0.take() else { return BackupState::Unknown };
        let (path, failure) = match backup.wait() {
            Ok(progress) => return BackupState::Done(progress),
            Err(BackupError::Target { path, reason }) => (path, Failure::Target(reason)),
            Err(BackupError::Io { path, source }) => {
                (path, Failure::Io(source.raw_os_error(), source.to_string()))
            }
            Err(BackupError::Corrupt { path, position, reason }) => {
                (path, Failure::Corrupt(position, reason))
            }
            Err(BackupError::Log(error)) => (parent.clone(), Failure::Log(error)),
            Err(BackupError::Cancelled) => (parent.clone(), Failure::Cancelled),
            Err(error) => {
                let reason = error.to_string().replace(&format!("{}/", parent.display()), "");
                (parent.clone(), Failure::Target(reason))
            }
        };
        BackupState::Failed(path.strip_prefix(&parent).unwrap_or(&path).display().to_string(), failure)
    }
}

/// Has the owner back the log up to `path`, and waits for that. None if the owner has changed meanwhile, so
/// that the backup must start again.
pub(in crate::api) fn back_up_as_guest(
    guest: &Guest,
    log: &Log,
    path: &Path,
    status: &Status,
) -> Result<Option<BackupProgress>, BackupError> {
    let (parent, name) = resolve_target(path)?;
    let directory = Directory::open_writable(&parent)
        .map_err(|source| BackupError::Io { path: parent.clone(), source })?;
    let (mut call, mut directory) =
        (Call::Backup(Blob(name.as_os_str().as_bytes().to_vec())), Some(directory));
    let mut pause = PAUSE_MIN;
    loop {
        let take = reply!(Reply::Backup(state) => Ok::<_, AppendError>(state));
        match guest.ask_in(log, call, directory.take(), take).wait()? {
            BackupState::Unknown => {
                // The owner may have lacked a descriptor for the directory.
                sleep(PAUSE_MAX);
                return Ok(None);
            }
            BackupState::Running(progress) => status.set(progress),
            BackupState::Done(progress) => {
                status.set(progress);
                return Ok(Some(progress));
            }
            BackupState::Failed(path, failure) => return Err(failure.at(parent.join(path))),
        }
        sleep(pause);
        pause = PAUSE_MAX.min(2 * pause);
        call = Call::PollBackup { cancels: status.is_cancelled.load(Ordering::Relaxed) };
    }
}

impl Failure {
    fn at(self, path: PathBuf) -> BackupError {
        match self {
            Failure::Target(reason) => BackupError::Target { path, reason },
            Failure::Io(code, text) => BackupError::Io {
                path,
                source: code.map_or_else(|| io::Error::other(text), io::Error::from_raw_os_error),
            },
            Failure::Corrupt(position, reason) => BackupError::Corrupt { path, position, reason },
            Failure::Log(error) => BackupError::Log(error),
            Failure::Cancelled => BackupError::Cancelled,
        }
    }
}
