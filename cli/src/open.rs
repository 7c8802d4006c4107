//! From arguments to an open engine.

use std::fs;
use std::path::{Path, PathBuf};
use std::sync::mpsc;
use std::time::Duration;

use anyhow::{Context, anyhow};
use indicatif::ProgressBar;
use thalweg::config::Access;
use thalweg::internal::ViewExt;
use thalweg::internal::superblock::SUPERBLOCK_NAME;
use thalweg::{
    AttachError, Config, ControlError, Engine, LogView, Offset, OpenError, Partition, PartitionInfo,
    ReadFrom, SharedReader,
};
use thalweg_io::membership::has_members;

pub(crate) use crate::config::engine::for_data_dir as config;
use crate::global::Global;
use crate::records::trimmed::Trimmed;
use crate::terminal::errors::{Hint, WithHint};
use crate::terminal::output::remark;
use crate::values::size;

/// Opening takes less than this unless there is much to recover, or another owner to wait for.
const SPINNER_AFTER: Duration = Duration::from_millis(400);
const SPINNER_TICK: Duration = Duration::from_millis(100);

/// The flag of the commands that write.
#[derive(Debug, clap::Args)]
pub(crate) struct ShareArgs {
    /// Let readers in other processes, such as `log tail -f`, follow this command through SIZE of shared
    /// memory for each shard instead of reading its files [default: 32MiB]
    #[arg(
        long, value_name = "SIZE", num_args = 0..=1, require_equals = true, default_missing_value = "32MiB",
        value_parser = size::bytes
    )]
    share_tail: Option<u64>,
}

impl ShareArgs {
    pub(crate) fn apply(&self, engine: &Engine) -> std::io::Result<()> {
        self.share_tail.map_or(Ok(()), |bytes| engine.share_tail(bytes))
    }
}

/// The data directory a command is about, which must exist.
pub(crate) fn existing_dir(global: &Global) -> anyhow::Result<PathBuf> {
    let data_dir = config(global)?.data_dir;
    require_data_dir(&data_dir)?;
    Ok(data_dir)
}

fn require_data_dir(data_dir: &Path) -> anyhow::Result<()> {
    let hint = "give the right --data-dir (or THALWEG_DATA_DIR); `thalweg log create` creates a new one";
    let superblock = data_dir.join(SUPERBLOCK_NAME);
    match fs::symlink_metadata(&superblock) {
        Ok(_) => Ok(()),
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => {
            let what = if data_dir.exists() {
                format!("{} is not a data directory: it has no {SUPERBLOCK_NAME}", data_dir.display())
            } else {
                format!("the data directory {} does not exist", data_dir.display())
            };
            Err(anyhow!(what)).hint(hint)
        }
        Err(error) => Err(error).with_context(|| superblock.display().to_string()),
    }
}

/// Opens a data directory that must exist: a mistyped name is an error, not a new log.
pub(crate) fn open_existing(config: Config) -> anyhow::Result<Engine> {
    require_data_dir(&config.data_dir)?;
    open_or_make(config)
}

/// Opens a data directory for a command that only reads: nothing in it is created or changed.
pub(crate) fn open_read_only(config: Config) -> anyhow::Result<Engine> {
    require_data_dir(&config.data_dir)?;
    open_with(config, Engine::open_read_only)
}

/// Opens a data directory, making it if there is none.
pub(crate) fn open_or_make(config: Config) -> anyhow::Result<Engine> {
    open_with(config, Engine::open)
}

/// As [`open_existing`], but it joins a shared log that a program has open, and never takes that over.
pub(crate) fn join_existing(config: Config) -> anyhow::Result<Engine> {
    require_data_dir(&config.data_dir)?;
    join_or_make(config)
}

/// As [`join_existing`], and makes a data directory if there is none.
pub(crate) fn join_or_make(config: Config) -> anyhow::Result<Engine> {
    open_with(config, |mut config| {
        if !has_members(&config.data_dir) {
            match Engine::open(config.clone()) {
                // A program has started meanwhile.
                Err(OpenError::Lock(_)) if has_members(&config.data_dir) => {}
                opened => return opened,
            }
        }
        config.access = Access::Guest;
        Engine::open(config)
    })
}

/// A reader that takes no lock. None for a replica.
pub(crate) fn reader(
    data_dir: &Path,
    name: &str,
    from: ReadFrom,
    trimmed: Trimmed,
) -> anyhow::Result<Option<SharedReader>> {
    require_data_dir(data_dir)?;
    match with_spinner(data_dir, || SharedReader::open(data_dir, name, from)) {
        Err(AttachError::Replica(_)) => Ok(None),
        Err(AttachError::NoSuchPartition(_)) => Err(no_partition_to_read(data_dir, name)),
        Err(AttachError::Open(error)) => Err(explain(error, data_dir)),
        Ok(reader) if trimmed.skip_trimmed => Ok(Some(reader.skip_trimmed())),
        opened => Ok(Some(opened?)),
    }
}

/// While the result is kept, a [`reader`] does not cache the WAL. That call also reports any error.
pub(crate) fn for_few_reads(data_dir: &Path) -> Option<LogView> {
    with_spinner(data_dir, || LogView::open_for_few_reads(data_dir)).ok()
}

/// Asks a view of the log, which takes no lock.
pub(crate) fn view<T>(
    global: &Global,
    ask: impl FnOnce(LogView) -> Result<T, AttachError>,
) -> anyhow::Result<T> {
    let config = config(global)?;
    let data_dir = &config.data_dir;
    require_data_dir(data_dir)?;
    let open_and_ask = || {
        let view = LogView::open_for_few_reads(data_dir)?;
        view.check_config(&config)?;
        ask(view)
    };
    with_spinner(data_dir, open_and_ask).map_err(|error| match error {
        AttachError::NoSuchPartition(name) => no_partition(&name),
        AttachError::Open(error) => explain(error, data_dir),
        error => error.into(),
    })
}

fn with_spinner<T>(data_dir: &Path, open: impl FnOnce() -> T) -> T {
    let (opened_to, opened) = mpsc::channel::<()>();
    let message = format!("opening {}", data_dir.display());
    let spinner = std::thread::spawn(move || {
        if let Err(mpsc::RecvTimeoutError::Timeout) = opened.recv_timeout(SPINNER_AFTER) {
            let spinner = ProgressBar::new_spinner().with_message(message);
            spinner.enable_steady_tick(SPINNER_TICK);
            let _ = opened.recv();
            spinner.finish_and_clear();
        }
    });
    let result = open();
    drop(opened_to);
    // A spinner that panicked has nothing to say about the engine.
    let _ = spinner.join();
    result
}

fn open_with(config: Config, open: fn(Config) -> Result<Engine, OpenError>) -> anyhow::Result<Engine> {
    let data_dir = config.data_dir.clone();
    let engine = with_spinner(&data_dir, || open(config)).map_err(|error| explain(error, &data_dir))?;
    let (chosen, commit) = (engine.backend(), engine.commit());
    tracing::info!(
        backend = %chosen.kind, reason = chosen.reason, commit = %commit.strategy, polls = commit.polls,
        data_dir = %data_dir.display(), "open"
    );
    Ok(engine)
}

/// Says what can be done about an engine that did not open.
fn explain(error: OpenError, data_dir: &Path) -> anyhow::Error {
    let hint = match &error {
        OpenError::Lock(thalweg::detail::LockError::Held { .. }) => Some(
            "stop the other process, or wait for it to exit; the `log` commands can join a program that \
             opens the log as shared; `log list` and `log describe` can run beside it, and so can \
             `log read`, `log tail` and `log export`, except on a replica",
        ),
        OpenError::NoSpace { .. } => Some(
            "free some disk space, or create the directory with a smaller wal.file_bytes in the --config \
             file",
        ),
        OpenError::Backend(_) => Some("set threads.backend = \"auto\" to fall back to blocking I/O"),
        _ => None,
    };
    let error = anyhow!(error).context(format!("cannot open {}", data_dir.display()));
    match hint {
        Some(hint) => error.context(Hint(hint.to_owned())),
        None => error,
    }
}

fn no_partition(name: &str) -> anyhow::Error {
    anyhow!("there is no partition {name:?}").context(Hint(
        "`thalweg log list` shows the existing partitions; `thalweg log create` creates one".into(),
    ))
}

/// The name may be that of a broker's topic.
fn no_partition_to_read(data_dir: &Path, name: &str) -> anyhow::Error {
    let all = LogView::open(data_dir).and_then(|view| view.local_partitions()).unwrap_or_default().0;
    let prefix = format!("topics/{name}/");
    let Some(first) = all.iter().find(|info| info.name.starts_with(&prefix)) else {
        return no_partition(name);
    };
    anyhow!("there is no partition {name:?}, but the directory has a broker's topic of that name").context(
        Hint(format!(
            "`thalweg topic consume {name}` reads it from the running broker; without one, give the name \
             of one of its partitions, such as {}",
            first.name
        )),
    )
}

/// The partition of that name, which must exist.
pub(crate) fn partition(engine: &Engine, name: &str) -> anyhow::Result<Partition> {
    engine.partition(name).map_err(|error| match error {
        ControlError::NoSuchPartition(_) => no_partition(name),
        other => anyhow!(other),
    })
}

/// A partition of a read-only engine, with all its stored records visible: a replica's high watermark is not
/// stored, and its owner is not here to raise it.
pub(crate) fn partition_to_read(engine: &Engine, name: &str) -> anyhow::Result<Partition> {
    let partition = partition(engine, name)?;
    if let Some(replica) = partition.as_replica() {
        replica.set_high_watermark(Offset(u64::MAX)).wait();
    }
    Ok(partition)
}

/// The partition of that name, made now if it does not exist. That is said, as it may be a typo.
pub(crate) fn partition_or_make(engine: &Engine, name: &str) -> anyhow::Result<Partition> {
    match engine.partition(name) {
        Err(ControlError::NoSuchPartition(_)) => {
            let made = engine.open_or_create(name, Default::default())?;
            remark(format_args!("created partition {name:?}"));
            Ok(made)
        }
        found => Ok(found?),
    }
}

/// The partition as it is now.
pub(crate) fn describe(engine: &Engine, partition: &Partition) -> anyhow::Result<PartitionInfo> {
    let info = partition.describe().wait();
    info.ok_or_else(|| match engine.ended() {
        Some(reason) => anyhow!(reason),
        None => anyhow!("partition {:?} no longer exists", partition.name()),
    })
}
