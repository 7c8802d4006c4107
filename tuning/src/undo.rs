//! Applies a [`Plan`] so that it can be undone, even if the doctor was interrupted.
//!
//! A file's old content is durable in [`UNDO_FILE`] before the file is changed. That record belongs to the
//! host and not to a log, because a machine with several data directories has one set of settings.
//!
//! While an experiment runs, its settings are in the same record ([`Trial`]).
//!
//! Undoing first compares each file with the record. A file that has the written value gets its old value
//! back. A file that has its old value was never changed. Any other file was changed by an operator or
//! another program, and is left alone, as are the files that depend on it and the files that now belong to
//! another disk. When a setting is written, the kernel may change other files too. These *followers* are
//! recorded as well, so that later changes to them are detected.

mod following;

use std::cell::RefCell;
use std::fs::{self, File, OpenOptions};
use std::io::{self, Write};
use std::path::{Path, PathBuf};

use serde::{Deserialize, Serialize};

use crate::disk::{identity, moved};
use crate::finding::Setting;
use crate::followers::followers;
use crate::host::{Host, chosen, same};
use crate::plan::Plan;
use crate::undo::following::{Theirs, changed_followers, keep};

/// The undo record, which holds the old content of every changed file.
pub(crate) const UNDO_FILE: &str = "/var/lib/thalweg-doctor/undo.json";

/// Why a plan could not be applied or undone.
#[derive(Debug, thiserror::Error)]
pub enum UndoError {
    /// The operating system's error.
    #[error("{}: {source}", path.display())]
    Io {
        /// The file.
        path: PathBuf,
        /// The cause.
        source: io::Error,
    },
    /// Another doctor holds the lock on the undo record.
    #[error("another `thalweg doctor` is changing this host; retry when it has finished")]
    Busy,
    /// The undo record can't be parsed, so nothing is changed.
    #[error("the undo record {} is corrupt: {source}", path.display())]
    Damaged {
        /// The record.
        path: PathBuf,
        /// The parser's error.
        source: serde_json::Error,
    },
}

/// The result of changing or restoring one file.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct Outcome {
    /// The file.
    pub path: PathBuf,
    /// What was done, or why not.
    pub done: Done,
}

/// See [`Outcome`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum Done {
    /// The file has the new value.
    Written,
    /// The file has its old content again.
    Restored,
    /// The file had its old content already.
    Unchanged,
    /// An operator or another program has changed the file, so it was left alone.
    ChangedSince,
    /// The file's disk is gone, so the file was left alone.
    OtherDisk,
    /// The file could not be read or written, for this reason.
    Failed(String),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
enum Kind {
    /// A kernel setting.
    Setting,
    /// A configuration file.
    File,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
struct Change {
    path: PathBuf,
    kind: Kind,
    /// The file's old content. `None` if the file did not exist.
    before: Option<String>,
    /// Every value that the doctor has written to the file. For a follower, it is the whole content that the
    /// kernel left after each write of the setting, and is empty until the first such write.
    wrote: Vec<String>,
    /// Whether an experiment made the change, on top of any change by `--fix`.
    #[serde(default)]
    trial: bool,
    /// For a follower, the setting whose write makes the kernel change this file.
    #[serde(default)]
    follows: Option<PathBuf>,
    /// A stable id of the file's disk, because a restart may give a device's name to another disk.
    #[serde(default)]
    disk: Option<String>,
}

/// The open undo record. Its lock keeps other doctors out until it is dropped.
struct Record {
    dir: PathBuf,
    path: PathBuf,
    _lock: File,
    changes: Vec<Change>,
}

impl Record {
    fn open(host: &Host) -> Result<Record, UndoError> {
        let path = host.place(UNDO_FILE);
        let dir = path.parent().unwrap_or(Path::new("/")).to_owned();
        let failed = |source| UndoError::Io { path: dir.clone(), source };
        fs::create_dir_all(&dir).map_err(failed)?;
        let lock = File::open(&dir).map_err(failed)?;
        lock.try_lock().map_err(|error| match error {
            fs::TryLockError::WouldBlock => UndoError::Busy,
            fs::TryLockError::Error(source) => failed(source),
        })?;
        let mut changes: Vec<Change> = match fs::read(&path) {
            Ok(text) => serde_json::from_slice(&text)
                .map_err(|source| UndoError::Damaged { path: path.clone(), source })?,
            Err(error) if error.kind() == io::ErrorKind::NotFound => Vec::new(),
            Err(source) => return Err(UndoError::Io { path, source }),
        };
        for change in &mut changes {
            let Some(disk) = &change.disk else { continue };
            change.path = moved(host, &change.path, disk);
            change.follows = change.follows.as_ref().map(|path| moved(host, path, disk));
        }
        Ok(Record { dir, path, _lock: lock, changes })
    }

    /// Records that `path` is about to be written, for a `trial` or permanently. Its followers are recorded
    /// first, so that they are restored last.
    fn note(
        &mut self,
        host: &Host,
        kind: Kind,
        path: &Path,
        wrote: Vec<String>,
        trial: bool,
    ) -> Result<(), UndoError> {
        let change =
            Change { path: path.to_owned(), kind, before: None, wrote, trial, follows: None, disk: None };
        for follower in followers(host, path) {
            let follows = Some(path.to_owned());
            self.add(host, Change { path: follower, wrote: Vec::new(), follows, ..change.clone() })?;
        }
        self.add(host, change)
    }

    /// Adds a change, and keeps the content that the file had before its first write. A file that both
    /// `--fix` and an experiment change has two entries, so that ending the experiment restores the fixed
    /// value.
    fn add(&mut self, host: &Host, mut change: Change) -> Result<(), UndoError> {
        change.disk = identity(host, &change.path).map(|(_, id)| id);
        let why = |of: &Change| (of.path.clone(), of.disk.clone(), of.follows.clone(), of.trial);
        if let Some(known) = self.changes.iter_mut().find(|known| why(known) == why(&change)) {
            known.wrote.append(&mut change.wrote);
            return Ok(());
        }
        change.before = content(host, &change.path)?;
        self.changes.push(change);
        Ok(())
    }

    /// Undoes an experiment's changes in reverse order, and removes them from the record. A change that can't
    /// be undone stays. The caller must save the record.
    fn end_trial(&mut self, host: &Host) -> Vec<Outcome> {
        let (mut outcomes, mut theirs) = (Vec::new(), Vec::new());
        let mut left = Vec::new();
        let changes = std::mem::take(&mut self.changes);
        for change in changes.iter().rev() {
            let outcome = change.trial.then(|| taken_back(host, change, &changes, &outcomes, &mut theirs));
            if outcome.as_ref().is_none_or(|outcome| matches!(outcome.done, Done::Failed(_))) {
                left.push(change.clone());
            }
            outcomes.extend(outcome);
        }
        left.reverse();
        self.changes = left;
        outcomes
    }

    /// As [`end_trial`](Self::end_trial), and saves the record.
    fn take_back_trial(&mut self, host: &Host) -> Result<Vec<Outcome>, UndoError> {
        let outcomes = self.end_trial(host);
        // There are no outcomes if no experiment ran, or if it was undone already.
        if !outcomes.is_empty() {
            if self.changes.is_empty() { self.remove()? } else { self.save()? }
        }
        Ok(outcomes)
    }

    fn save(&self) -> Result<(), UndoError> {
        let failed = |source| UndoError::Io { path: self.path.clone(), source };
        let text = serde_json::to_string_pretty(&self.changes).map_err(|error| failed(error.into()))?;
        replace(&self.path, &text).map_err(failed)?;
        // The record's directory may be new too, so sync its parent.
        self.dir.parent().map_or(Ok(()), |above| File::open(above)?.sync_all()).map_err(failed)
    }

    fn remove(&self) -> Result<(), UndoError> {
        let removed = remove(&unfinished(&self.path)).and_then(|()| remove(&self.path));
        removed.map_err(|source| UndoError::Io { path: self.path.clone(), source })?;
        // If another doctor has already opened the directory, it fails to save its record and changes
        // nothing.
        let _ = fs::remove_dir(&self.dir);
        Ok(())
    }
}

/// A plan that is being applied: each step of the iterator changes one file. A plan that is dropped early can
/// be undone like a complete one.
pub struct Applying<'a> {
    host: &'a Host,
    steps: std::vec::IntoIter<(Kind, PathBuf, String)>,
    record: Record,
}

/// Durably records the current content of the plan's files. The returned iterator then changes them.
///
/// # Errors
/// The record can't be written: usually only root may. Nothing has been changed then.
pub fn apply<'a>(host: &'a Host, plan: &Plan) -> Result<Applying<'a>, UndoError> {
    let settings = plan.settings.iter().map(|each| (Kind::Setting, each.path.clone(), each.value.clone()));
    let files = plan.files.iter().map(|each| (Kind::File, each.path.clone(), each.text.clone()));
    let steps: Vec<_> = settings.chain(files).collect();
    let mut record = Record::open(host)?;
    record.end_trial(host);
    for (kind, path, text) in &steps {
        record.note(host, *kind, path, vec![text.clone()], false)?;
    }
    record.save()?;
    Ok(Applying { host, steps: steps.into_iter(), record })
}

impl Iterator for Applying<'_> {
    type Item = Outcome;

    fn next(&mut self) -> Option<Outcome> {
        let (kind, path, text) = self.steps.next()?;
        let place = self.host.place(&path);
        let written = match kind {
            Kind::Setting => set(self.host, &place, &text),
            Kind::File => replace(&place, &text),
        };
        let noted = self.record.note_followers(self.host, &path, false).map_err(io::Error::other);
        let done = written.and(noted);
        let done = done.map_or_else(|error| Done::Failed(error.to_string()), |()| Done::Written);
        Some(Outcome { path, done })
    }
}

/// Undoes all recorded changes in reverse order. The list is empty if there are none.
///
/// # Errors
/// The record can't be read or removed. A file that can't be restored is reported in its outcome instead, and
/// the record is then kept.
pub fn undo(host: &Host) -> Result<Vec<Outcome>, UndoError> {
    if !has_record(host) {
        return Ok(Vec::new());
    }
    let record = Record::open(host)?;
    let (mut outcomes, mut theirs) = (Vec::new(), Vec::new());
    for change in record.changes.iter().rev() {
        let outcome = taken_back(host, change, &record.changes, &outcomes, &mut theirs);
        outcomes.push(outcome);
    }
    if !outcomes.iter().any(|outcome| matches!(outcome.done, Done::Failed(_))) {
        record.remove()?;
    }
    Ok(outcomes)
}

/// Reverts the settings of an experiment that was killed, so that later checks do not report them.
///
/// # Errors
/// As for [`undo`].
pub fn end_killed_trial(host: &Host) -> Result<Vec<Outcome>, UndoError> {
    if has_record(host) { Record::open(host)?.take_back_trial(host) } else { Ok(Vec::new()) }
}

/// Whether the record's directory exists. Opening the record would create it.
fn has_record(host: &Host) -> bool {
    Path::new(UNDO_FILE).parent().is_some_and(|dir| host.exists(dir))
}

/// Settings that alternate during an experiment. Dropping the trial reverts them. If the process is killed,
/// [`end_killed_trial`], [`undo`] or the next change reverts them.
pub struct Trial<'a> {
    host: &'a Host,
    record: RefCell<Record>,
    sides: [Vec<Setting>; 2],
}

impl<'a> Trial<'a> {
    /// Durably records the current settings, so that [`set`](Self::set) may change them.
    ///
    /// # Errors
    /// The record can't be written: usually only root may. Nothing has been changed then.
    pub fn begin(host: &'a Host, sides: [Vec<Setting>; 2]) -> Result<Trial<'a>, UndoError> {
        let mut record = Record::open(host)?;
        record.end_trial(host);
        for Setting { path, value } in sides.iter().flatten() {
            record.note(host, Kind::Setting, path, vec![value.clone()], true)?;
        }
        record.save()?;
        Ok(Trial { host, record: RefCell::new(record), sides })
    }

    /// Applies the settings of side 0 or 1.
    ///
    /// # Errors
    /// The kernel rejects a value, or the record can't be written.
    pub fn set(&self, side: usize) -> Result<(), UndoError> {
        self.sides[side].iter().try_for_each(|Setting { path, value }| {
            set(self.host, &self.host.place(path), value)
                .map_err(|source| UndoError::Io { path: path.clone(), source })?;
            self.record.borrow_mut().note_followers(self.host, path, true)
        })
    }

    /// Reverts the settings, and returns the outcome for each file.
    ///
    /// # Errors
    /// The record can't be written or removed. A file that can't be restored is reported in its outcome
    /// instead, and stays in the record.
    pub fn end(mut self) -> Result<Vec<Outcome>, UndoError> {
        self.record.get_mut().take_back_trial(self.host)
    }
}

impl Drop for Trial<'_> {
    fn drop(&mut self) {
        // A file that can't be restored stays in the record, for `undo`.
        let _ = self.record.get_mut().take_back_trial(self.host);
    }
}

/// Reads a file. `None` if it does not exist.
fn content(host: &Host, path: &Path) -> Result<Option<String>, UndoError> {
    let place = host.place(path);
    match fs::read_to_string(&place) {
        Ok(text) => Ok(Some(text)),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        Err(source) => Err(UndoError::Io { path: place, source }),
    }
}

/// Undoes `change`, which is one of `all`. `later` has the outcomes of the changes that were undone before
/// it. `theirs` collects the followers that another program has changed, whose values must be kept.
fn taken_back(
    host: &Host,
    change: &Change,
    all: &[Change],
    later: &[Outcome],
    theirs: &mut Theirs,
) -> Outcome {
    if change.follows.is_some()
        && let Some(at) = theirs.iter().position(|(path, _)| *path == change.path)
    {
        let done = keep(host, &change.path, &theirs.swap_remove(at).1);
        let done = done.unwrap_or_else(|error| Done::Failed(error.to_string()));
        return Outcome { path: change.path.clone(), done };
    }
    theirs.extend(changed_followers(host, change, all));
    let is_left = |outcome: &Outcome| {
        change.follows.as_ref() == Some(&outcome.path) && outcome.done == Done::ChangedSince
    };
    let done = restore(host, change, later.iter().any(is_left));
    let done = done.unwrap_or_else(|error| Done::Failed(error.to_string()));
    Outcome { path: change.path.clone(), done }
}

fn is_of_other_disk(host: &Host, change: &Change) -> bool {
    change.disk.is_some() && change.disk != identity(host, &change.path).map(|(_, id)| id)
}

/// Restores a file's old content, unless another program has changed the file. With `leave`, the file follows
/// a setting that another program has changed, and is left alone too.
fn restore(host: &Host, change: &Change, leave: bool) -> io::Result<Done> {
    if is_of_other_disk(host, change) {
        return Ok(Done::OtherDisk);
    }
    let place = host.place(&change.path);
    if change.kind == Kind::File || !host.is_live() {
        remove(&unfinished(&place))?;
    }
    let now = match fs::read_to_string(&place) {
        Ok(now) => Some(now),
        Err(error) if error.kind() == io::ErrorKind::NotFound => None,
        Err(error) => return Err(error),
    };
    if now == change.before {
        return Ok(Done::Unchanged);
    }
    let ours = !leave
        && now.as_deref().is_some_and(|now| match change.kind {
            Kind::Setting if change.follows.is_some() => true,
            Kind::Setting => change.wrote.iter().any(|wrote| same(wrote, chosen(now))),
            Kind::File => change.wrote.iter().any(|wrote| wrote == now),
        });
    match (&change.before, change.kind) {
        _ if !ours => return Ok(Done::ChangedSince),
        (Some(before), Kind::Setting) => set(host, &place, chosen(before))?,
        (Some(before), Kind::File) => replace(&place, before)?,
        (None, _) => remove(&place)?,
    }
    Ok(Done::Restored)
}

/// Writes a kernel setting, and checks that the kernel accepted the value.
fn set(host: &Host, place: &Path, value: &str) -> io::Result<()> {
    let before = fs::read_to_string(place)?;
    if host.is_live() {
        OpenOptions::new().write(true).open(place)?.write_all(format!("{value}\n").as_bytes())?;
    } else {
        // A copy of a host has no kernel to mark the choice. Replace the file, so that a kill can't truncate
        // it.
        replace(place, &shown(&before, value))?;
    }
    #[cfg(test)]
    tests::follow(host, place);
    let now = fs::read_to_string(place)?;
    if same(chosen(&now), value) {
        return Ok(());
    }
    Err(io::Error::other(format!("the kernel did not accept {value:?}; the value is {:?}", chosen(&now))))
}

/// How the kernel shows a file after `value` was written into it.
fn shown(before: &str, value: &str) -> String {
    if chosen(before) == before.trim() {
        return format!("{value}\n");
    }
    let mark = |word: &str| if word == value { format!("[{word}]") } else { word.to_owned() };
    let words = before.split_whitespace().map(|word| mark(word.trim_matches(['[', ']'])));
    words.collect::<Vec<_>>().join(" ") + "\n"
}

/// Removes a file durably, if it exists.
fn remove(place: &Path) -> io::Result<()> {
    match fs::remove_file(place) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        Err(error) => Err(error),
        Ok(()) => place.parent().map_or(Ok(()), |dir| File::open(dir)?.sync_all()),
    }
}

/// The temporary name of a file while it is written.
fn unfinished(place: &Path) -> PathBuf {
    let mut name = place.as_os_str().to_owned();
    name.push(".tmp");
    PathBuf::from(name)
}

/// Replaces a file atomically and durably, and keeps its permissions.
fn replace(place: &Path, text: &str) -> io::Result<()> {
    let new = unfinished(place);
    let mut file = File::create(&new)?;
    file.write_all(text.as_bytes())?;
    if let Ok(old) = fs::metadata(place) {
        file.set_permissions(old.permissions())?;
    }
    file.sync_all()?;
    fs::rename(&new, place)?;
    place.parent().map_or(Ok(()), |dir| File::open(dir)?.sync_all())
}

#[cfg(test)]
mod tests;
