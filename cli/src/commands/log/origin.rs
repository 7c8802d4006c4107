//! Where a reading command gets its records: a reader that takes no lock, an open engine, or a store.

use std::ops::ControlFlow;

use anyhow::Context;
use thalweg::internal::ViewExt;
use thalweg::{BatchView, Config, Engine, Offset, Partition, PartitionInfo, ReadFrom, SharedReader};
use thalweg_remote::Archive;

use crate::commands::log::decoder::{Decoder, Hidden, Uncommitted};
use crate::commands::log::ownership::is_topic;
use crate::commands::log::store;
use crate::open;
use crate::records::entry::Visit;
use crate::records::reading::{IsolationLevel, Place, Printer, Start};
use crate::records::trimmed::{self, NotOnDisk, Trimmed};
use crate::terminal::output::remark;

enum Access {
    Engine(Box<Engine>, Partition),
    Shared(Box<SharedReader>),
    Archive(Archive, Partition),
}

/// A partition that is open for reading, up to where it ended then.
pub(crate) struct Origin {
    pub info: PartitionInfo,
    /// Which records of a topic are shown; at first all.
    pub isolation: IsolationLevel,
    /// Only records before this time are shown.
    pub end_ms: Option<i64>,
    trimmed: Trimmed,
    access: Access,
}

impl Origin {
    pub(crate) fn open(
        config: Config,
        archive: Option<Archive>,
        name: &str,
        trimmed: Trimmed,
    ) -> anyhow::Result<Origin> {
        let new = |info, access| {
            Ok(Origin { info, isolation: IsolationLevel::ReadUncommitted, end_ms: None, trimmed, access })
        };
        if let Some(archive) = archive {
            let partition = archive.partition(name)?;
            return new(partition.info().wait()?, Access::Archive(archive, partition));
        }
        // A reader from `Earliest` would ask the store for its start.
        if let Some(reader) = open::reader(&config.data_dir, name, ReadFrom::Latest, trimmed)? {
            return new(reader.info().clone(), Access::Shared(Box::new(reader.to_end())));
        }
        // A running writer may truncate a replica, so the lock has to keep writers out.
        let engine = open::open_read_only(config)?;
        let partition = open::partition_to_read(&engine, name)?;
        Origin::of(engine, partition, trimmed)
    }

    pub(crate) fn of(engine: Engine, partition: Partition, trimmed: Trimmed) -> anyhow::Result<Origin> {
        let info = open::describe(&engine, &partition)?;
        Ok(Origin {
            info,
            isolation: IsolationLevel::ReadUncommitted,
            end_ms: None,
            trimmed,
            access: Access::Engine(Box::new(engine), partition),
        })
    }

    /// The offset that `place` means. Fails if that depends on an end that an unreadable shard hides.
    pub(crate) fn resolve(&mut self, place: Place) -> anyhow::Result<Offset> {
        let (name, known) = (&self.info.name, self.info.flushed);
        let needs_end = match place {
            Place::Earliest => false,
            Place::Offset(wanted) => wanted > known.0,
            Place::Latest | Place::BeforeEnd(_) => true,
        };
        if needs_end && let Access::Shared(reader) = &self.access {
            let unknown =
                || format!("cannot find the end of {name:?}, which is readable up to offset {known}");
            reader.view().describe_local(name).with_context(unknown)?;
        }
        place.resolve(&self.partition()?, &mut self.info)
    }

    /// As [`trimmed::reach`].
    pub(crate) fn reach(&mut self, from: Offset) -> anyhow::Result<()> {
        trimmed::reach(&self.partition()?, &mut self.info, from)
    }

    fn partition(&self) -> anyhow::Result<Partition> {
        match &self.access {
            Access::Engine(_, partition) | Access::Archive(_, partition) => Ok(partition.clone()),
            Access::Shared(reader) => Ok(reader.view().partition(&self.info.name)?),
        }
    }

    /// Prints the records from `start` to the end.
    pub(crate) fn print(&mut self, printer: &mut Printer, start: Start) -> anyhow::Result<()> {
        if !printer.is_done() {
            self.visit(start, &mut |record| printer.record(record))?;
        }
        printer.flush()
    }

    /// Visits the records from `start` to the end, until `visit` breaks.
    pub(crate) fn visit(&mut self, start: Start, visit: &mut Visit<'_>) -> anyhow::Result<()> {
        self.visit_before(start, Offset(u64::MAX), visit).map(drop)
    }

    /// As [`visit`](Self::visit), up to the offset `end`.
    pub(crate) fn visit_before(
        &mut self,
        start: Start,
        end: Offset,
        visit: &mut Visit<'_>,
    ) -> anyhow::Result<Hidden> {
        let (name, mut decoder) = (self.info.name.clone(), Decoder::new(&self.info, start, end));
        decoder.end_ms = self.end_ms;
        let (hides, mut first_transaction) = (self.isolation == IsolationLevel::ReadCommitted, None);
        let mut skipped = self.batches(start.into(), &mut |batch| {
            if hides && decoder.is_transactional(batch) {
                first_transaction = Some(batch.base_offset());
                return Ok(ControlFlow::Break(()));
            }
            decoder.visit(batch, visit)
        })?;
        if let Some(first) = first_transaction.filter(|first| *first < end) {
            // Without the store, the disk's start is inside this batch.
            self.reach(first).or_else(|error| if error.is::<NotOnDisk>() { Ok(()) } else { Err(error) })?;
            // The outcome of a transaction follows its records, so the rest is read twice.
            let (from, mut uncommitted) =
                (ReadFrom::Offset(first.max(self.info.log_start)), Uncommitted::default());
            self.batches(from, &mut |batch| {
                uncommitted.add(&name, batch);
                Ok(ControlFlow::Continue(()))
            })?;
            decoder.uncommitted = Some(uncommitted);
            skipped += self.batches(from, &mut |batch| decoder.visit(batch, visit))?;
        }
        self.trimmed.check(format_args!("{name:?}"), skipped)?;
        if decoder.hidden.uncommitted > 0 {
            remark(format_args!(
                "{name:?}: left out {} offsets of aborted or open transactions; \
                 `--isolation read-uncommitted` shows them",
                decoder.hidden.uncommitted
            ));
        }
        Ok(decoder.hidden)
    }

    /// Returns how many offsets were trimmed before they were read.
    fn batches(&mut self, from: ReadFrom, visit: &mut VisitBatch<'_>) -> anyhow::Result<u64> {
        let name = &self.info.name;
        // The engine sees only the newest time in a Kafka batch, so a topic is filtered by the decoder alone.
        let end_time = self.end_ms.filter(|_| !is_topic(name)).map(ReadFrom::Timestamp);
        if let (Access::Shared(reader), None) = (&mut self.access, end_time) {
            let before = reader.skipped();
            reader.seek(from).map_err(|error| trimmed::explain(error.into()))?;
            visit_all(&self.info, &mut *reader, visit)?;
            return Ok(reader.skipped() - before);
        }
        // Later uploads extend an archive's partition.
        let end = if self.info.config.compact { Offset(u64::MAX) } else { self.info.flushed };
        let reader = self.partition()?.read(from).until(end_time.unwrap_or(ReadFrom::Offset(end))).to_end();
        let mut reader = if self.trimmed.skip_trimmed { reader.skip_trimmed() } else { reader };
        visit_all(&self.info, &mut reader, visit)?;
        Ok(reader.skipped())
    }

    pub(crate) fn close(self) -> anyhow::Result<()> {
        match self.access {
            Access::Engine(engine, _) => Ok(store::close(*engine)?),
            Access::Shared(_) => Ok(()),
            Access::Archive(archive, _) => {
                drop(archive);
                Ok(())
            }
        }
    }
}

type VisitBatch<'a> = dyn FnMut(&BatchView) -> anyhow::Result<ControlFlow<()>> + 'a;

fn visit_all<E: std::error::Error + Send + Sync + 'static>(
    info: &PartitionInfo,
    batches: impl Iterator<Item = Result<BatchView, E>>,
    visit: &mut VisitBatch<'_>,
) -> anyhow::Result<()> {
    for batch in batches {
        let batch = batch.with_context(|| format!("cannot read {:?}", info.name));
        let batch = batch.map_err(|error| trimmed::offer_disk(trimmed::explain(error), info))?;
        if visit(&batch)?.is_break() {
            break;
        }
    }
    Ok(())
}
