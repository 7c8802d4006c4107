//! Applies a [`Plan`] so that it can be taken back, also when it was cut short.
//!
//! What a file had before is on the disk, in [`UNDO_FILE`], before that file is changed. The record is the
//! host's, not a log's: a machine may have several data directories and has one set of settings.
//!
//! An experiment's settings are in the same record while it runs ([`Trial`]).
//!
//! Undoing compares first. A file that has the written value gets its old one back. One that has its old
//! value was never changed. Any other was changed by an operator or another program since, and is left alone,
//! as are the files that depend on it and those that now belong to another disk. The kernel's side effects
//! are recorded too, so that later changes to those files are also detected.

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

/// Where it is written what things were before.
pub const UNDO_FILE: &str = "/var/lib/thalweg-doctor/undo.json";

/// Why nothing could be applied or taken back.
#[derive(Debug, thiserror::Error)]
pub enum UndoError {
    /// The operating system's error.
    #[error("{}: {source}", path.display())]
    Io {
        /// The file.
        path: PathBuf,
        /// What it said.
        source: io::Error,
    },
    /// Another doctor is at work.
    #[error("another `thalweg doctor` is changing this host; retry when it has finished")]
    Busy,
    /// The record can't be understood, so nothing is changed.
    #[error("the undo record {} is corrupt: {source}", path.display())]
    Damaged {
        /// The record.
        path: PathBuf,
        /// Where it stops making sense.
        source: serde_json::Error,
    },
}

/// What became of one file.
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
    /// It has the new value.
    Written,
    /// It has its old content again.
    Restored,
    /// It had its old content already.
    Unchanged,
    /// An operator or another program changed it since, so it was left alone.
    ChangedSince,
    /// The disk that it was of is gone, so it was left alone.
    OtherDisk,
    /// It refused.
    Failed(String),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
enum Kind {
    /// A value of the kernel's.
    Setting,
    /// A configuration file.
    File,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
struct Change {
    path: PathBuf,
    kind: Kind,
    /// All of the file as it was; `None` if there was none.
    before: Option<String>,
    /// All that was written into it since: by us, or by the kernel if it follows something else. Then it is
    /// all of the file each time, and empty until that is set.
    wrote: Vec<String>,
    /// Whether it was set for an experiment, behind whatever `--fix` has set.
    #[serde(default)]
    trial: bool,
    /// What else is set when the kernel writes it.
    #[serde(default)]
    follows: Option<PathBuf>,
    /// What the disk is known by that it is of: names may change hands at a restart.
    #[serde(default)]
    disk: Option<String>,
}

/// Holds other doctors off while it lives.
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

    /// Notes that `path` is about to be written, for a `trial` or to stay, and what the kernel will change
    /// with it: that is noted first, to come back last.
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

    /// What a file was before its first change is kept. One that is noted for several reasons comes back for
    /// each: what `--fix` has set, behind the experiment.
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

    /// Takes back what an experiment has set, last first, and forgets it. What refuses stays noted. The
    /// file is left to the caller.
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

    /// The same for good.
    fn take_back_trial(&mut self, host: &Host) -> Result<Vec<Outcome>, UndoError> {
        let outcomes = self.end_trial(host);
        // None, if there was no experiment, or that was done before.
        if !outcomes.is_empty() {
            if self.changes.is_empty() { self.remove()? } else { self.save()? }
        }
        Ok(outcomes)
    }

    fn save(&self) -> Result<(), UndoError> {
        let failed = |source| UndoError::Io { path: self.path.clone(), source };
        let text = serde_json::to_string_pretty(&self.changes).map_err(|error| failed(error.into()))?;
        replace(&self.path, &text).map_err(failed)?;
        // Its folder may be new as well.
        self.dir.parent().map_or(Ok(()), |above| File::open(above)?.sync_all()).map_err(failed)
    }

    fn remove(&self) -> Result<(), UndoError> {
        let removed = remove(&unfinished(&self.path)).and_then(|()| remove(&self.path));
        removed.map_err(|source| UndoError::Io { path: self.path.clone(), source })?;
        // Another doctor that has it open by now can't write its record there, and so changes nothing.
        let _ = fs::remove_dir(&self.dir);
        Ok(())
    }
}

/// A plan that is being applied: each step of the iterator changes one file. Dropped early, it can be undone
/// like a complete one.
pub struct Applying<'a> {
    host: &'a Host,
    steps: std::vec::IntoIter<(Kind, PathBuf, String)>,
    record: Record,
}

/// Makes it durable what the files of a plan are now; then they may be changed.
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

/// Takes back all that was applied, last first. With nothing to take back the list is empty.
///
/// # Errors
/// The record can't be read or removed. What a file refused is in its outcome, and the record then stays.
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
/// As of [`undo`].
pub fn end_killed_trial(host: &Host) -> Result<Vec<Outcome>, UndoError> {
    if has_record(host) { Record::open(host)?.take_back_trial(host) } else { Ok(Vec::new()) }
}

/// Whether anything may be noted. Where nothing is, no folder is made.
fn has_record(host: &Host) -> bool {
    Path::new(UNDO_FILE).parent().is_some_and(|dir| host.exists(dir))
}

/// Settings that alternate during an experiment. Dropping this reverts them. If the process is killed,
/// [`end_killed_trial`], [`undo`] or the next change does.
pub struct Trial<'a> {
    host: &'a Host,
    record: RefCell<Record>,
    sides: [Vec<Setting>; 2],
}

impl<'a> Trial<'a> {
    /// Makes it durable what the settings are now; then they may be changed.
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

    /// Sets one of the two sides.
    ///
    /// # Errors
    /// The kernel does not take a value, or the record can't be written.
    pub fn set(&self, side: usize) -> Result<(), UndoError> {
        self.sides[side].iter().try_for_each(|Setting { path, value }| {
            set(self.host, &self.host.place(path), value)
                .map_err(|source| UndoError::Io { path: path.clone(), source })?;
            self.record.borrow_mut().note_followers(self.host, path, true)
        })
    }

    /// Takes back what was set, and says what became of each file.
    ///
    /// # Errors
    /// The record can't be written or removed. What a file refused is in its outcome, and stays noted.
    pub fn end(mut self) -> Result<Vec<Outcome>, UndoError> {
        self.record.get_mut().take_back_trial(self.host)
    }
}

impl Drop for Trial<'_> {
    fn drop(&mut self) {
        // What fails here stays noted, for `undo`.
        let _ = self.record.get_mut().take_back_trial(self.host);
    }
}

/// All of a file; `None` if there is none.
fn content(host: &Host, path: &Path) -> Result<Option<String>, UndoError> {
    let place = host.place(path);
    match fs::read_to_string(&place) {
        Ok(text) => Ok(Some(text)),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        Err(source) => Err(UndoError::Io { path: place, source }),
    }
}

/// Takes a change back, one of `all`. `later` ones were taken back before it, and have left `theirs`.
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

/// `leave` it if it follows something that somebody changed since.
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

/// Writes a value into a file of the kernel's, and looks whether it was taken.
fn set(host: &Host, place: &Path, value: &str) -> io::Result<()> {
    let before = fs::read_to_string(place)?;
    if host.is_live() {
        OpenOptions::new().write(true).open(place)?.write_all(format!("{value}\n").as_bytes())?;
    } else {
        // In a copy nobody marks the choice but we, and a file is cut if we are killed while we write it.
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

/// Removes a file that may be gone already, for good.
fn remove(place: &Path) -> io::Result<()> {
    match fs::remove_file(place) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        Err(error) => Err(error),
        Ok(()) => place.parent().map_or(Ok(()), |dir| File::open(dir)?.sync_all()),
    }
}

/// What a file is called until it is whole.
fn unfinished(place: &Path) -> PathBuf {
    let mut name = place.as_os_str().to_owned();
    name.push(".tmp");
    PathBuf::from(name)
}

/// Puts a new file in the place of another, whole or not at all, with the rights that one had.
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
