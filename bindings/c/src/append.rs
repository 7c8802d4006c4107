//! Appends that block until they are durable, and flushes.

use std::mem::MaybeUninit;

use thalweg::detail::AtomicAppendResult;
use thalweg::internal::{burst_blocking, mark_from_bits, mark_to_bits};
use thalweg::{AppendOptions, Offset, Ticket};

use crate::log::{ThalwegLog, ThalwegPartition};
use crate::pointers::{Out, required, slice};
use crate::record::{ThalwegRecord, copy_batch};
use crate::status::{Failure, Status, guard};

/// One partition's part of an atomic append.
#[repr(C)]
pub struct ThalwegBatch {
    pub partition: *const ThalwegPartition,
    pub records: *const ThalwegRecord,
    pub count: usize,
    /// The offset that the first record must get, or null for any.
    pub expected_offset: *const u64,
}

/// # Safety
/// As for [`thalweg_append`].
unsafe fn append(
    partition: Option<&ThalwegPartition>,
    expected_offset: Option<Offset>,
    records: *const ThalwegRecord,
    count: usize,
    offset: Out<'_, u64>,
) -> Status {
    guard(|| {
        let partition = required(partition, "partition")?.0.writer()?;
        // SAFETY: as the caller promises.
        let batch = unsafe { copy_batch(records, count) }?;
        let options = AppendOptions { expected_offset, ..AppendOptions::default() };
        let ticket = burst_blocking(|| partition.prepare(batch).with_options(options).submit());
        let appended = ticket.wait().map_err(|error| partition.named(error))?;
        if let Some(offset) = offset {
            offset.write(appended.base_offset.0);
        }
        Ok(Status::Ok)
    })
}

/// Appends records, all or none, and waits until they are durable. `offset` gets that of the first, and may
/// be null. The calling thread may make the write itself, so it waits as long as the device hangs.
///
/// # Safety
/// `records` points to `count` records, whose pointers are valid during the call.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn thalweg_append(
    partition: Option<&ThalwegPartition>,
    records: *const ThalwegRecord,
    count: usize,
    offset: Option<&mut MaybeUninit<u64>>,
) -> Status {
    // SAFETY: as the caller promises.
    unsafe { append(partition, None, records, count, offset) }
}

/// As `thalweg_append`, if the first record gets `expected_offset`. Otherwise `THALWEG_STATUS_CONFLICT`.
///
/// # Safety
/// As for `thalweg_append`.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn thalweg_append_if(
    partition: Option<&ThalwegPartition>,
    expected_offset: u64,
    records: *const ThalwegRecord,
    count: usize,
) -> Status {
    // SAFETY: as the caller promises.
    unsafe { append(partition, Some(Offset(expected_offset)), records, count, None) }
}

/// # Safety
/// `batches` is null, or points to `count` batches whose pointers are valid.
pub(crate) unsafe fn start_atomic(
    log: Option<&ThalwegLog>,
    batches: *const ThalwegBatch,
    count: usize,
) -> Result<Ticket<AtomicAppendResult>, Failure> {
    let (log, mut parts) = (required(log, "log")?, Vec::new());
    // SAFETY: as the caller promises.
    unsafe {
        for batch in required(slice(batches, count)?, "batches")? {
            let partition = required(batch.partition.as_ref(), "a batch's partition")?.0.writer()?.clone();
            let expected = batch.expected_offset.as_ref().copied().map(Offset);
            parts.push((partition, expected, copy_batch(batch.records, batch.count)?));
        }
    }
    Ok(log.0.handle.writer()?.append_atomic_if(parts))
}

/// Appends to several partitions of `log`, all or nothing even across a crash, and waits until that is
/// durable. `offsets` gets the first offset of each batch, and may be null.
///
/// # Safety
/// `batches` points to `count` batches with valid pointers, and `offsets` has room for `count` values.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn thalweg_append_atomic(
    log: Option<&ThalwegLog>,
    batches: *const ThalwegBatch,
    count: usize,
    offsets: *mut u64,
) -> Status {
    guard(|| {
        // SAFETY: as the caller promises.
        let appended = unsafe { start_atomic(log, batches, count) }?.wait()?;
        assert_eq!(appended.len(), count);
        if !offsets.is_null() {
            for (index, appended) in appended.iter().enumerate() {
                // SAFETY: `index` is below `count`.
                unsafe { offsets.add(index).write(appended.base_offset.0) };
            }
        }
        Ok(Status::Ok)
    })
}

/// The moment from which a flush covers appends. It is a plain value, which holds for all partitions of its
/// log until the log is closed. A zeroed mark is the opening.
#[repr(C)]
#[derive(Clone, Copy)]
pub struct ThalwegMark {
    pub opaque: u64,
}

/// Waits until the partition's earlier appends are durable, those of all queues included. `end` gets the
/// offset after them, and may be null. `THALWEG_STATUS_LOST` if one since the opening was refused: while its
/// completion is in its queue, and permanently if it was freed with it.
#[unsafe(no_mangle)]
pub extern "C" fn thalweg_flush(
    partition: Option<&ThalwegPartition>,
    end: Option<&mut MaybeUninit<u64>>,
) -> Status {
    thalweg_flush_since(partition, ThalwegMark { opaque: 0 }, end)
}

/// As `thalweg_flush`, but it fails only for refusals after `mark`.
#[unsafe(no_mangle)]
pub extern "C" fn thalweg_flush_since(
    partition: Option<&ThalwegPartition>,
    mark: ThalwegMark,
    end: Option<&mut MaybeUninit<u64>>,
) -> Status {
    guard(|| {
        let partition = required(partition, "partition")?.0.writer()?;
        let offset = partition.flush_since(mark_from_bits(mark.opaque)).wait()?;
        if let Some(end) = end {
            end.write(offset.0);
        }
        Ok(Status::Ok)
    })
}

/// Takes a mark for the appends from now on. It does not wait, and accepts no loss.
#[unsafe(no_mangle)]
pub extern "C" fn thalweg_mark(
    partition: Option<&ThalwegPartition>,
    mark: Option<&mut MaybeUninit<ThalwegMark>>,
) -> Status {
    guard(|| {
        let opaque = mark_to_bits(required(partition, "partition")?.0.writer()?.mark());
        required(mark, "mark")?.write(ThalwegMark { opaque });
        Ok(Status::Ok)
    })
}

/// Goes on after `THALWEG_STATUS_LOST`, so that appends and `thalweg_close` succeed again; first take the
/// completions that are left. It waits for the earlier appends. `end` gets the offset after those that were
/// stored, and `mark` a new mark for `thalweg_flush_since`. Both may be null.
#[unsafe(no_mangle)]
pub extern "C" fn thalweg_resume_with_mark(
    partition: Option<&ThalwegPartition>,
    mark: Option<&mut MaybeUninit<ThalwegMark>>,
    end: Option<&mut MaybeUninit<u64>>,
) -> Status {
    guard(|| {
        let resumed = required(partition, "partition")?.0.writer()?.resume().wait()?;
        if let Some(mark) = mark {
            mark.write(ThalwegMark { opaque: mark_to_bits(resumed.mark) });
        }
        if let Some(end) = end {
            end.write(resumed.end.0);
        }
        Ok(Status::Ok)
    })
}

/// As `thalweg_resume_with_mark`, for a program that does not flush. `thalweg_flush` goes on failing.
#[unsafe(no_mangle)]
pub extern "C" fn thalweg_resume(
    partition: Option<&ThalwegPartition>,
    end: Option<&mut MaybeUninit<u64>>,
) -> Status {
    thalweg_resume_with_mark(partition, None, end)
}
