//! Appends that block until they are durable, and flushes.

use std::mem::MaybeUninit;

use thalweg::detail::AtomicAppendResult;
use thalweg::internal::burst_blocking;
use thalweg::{AppendOptions, Lookup, Offset, Partition, Ticket};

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

fn wait_for_end(
    partition: Option<&ThalwegPartition>,
    start: fn(&Partition) -> Lookup<Offset>,
    end: Out<'_, u64>,
) -> Status {
    guard(|| {
        let offset = start(required(partition, "partition")?.0.writer()?).wait()?;
        if let Some(end) = end {
            end.write(offset.0);
        }
        Ok(Status::Ok)
    })
}

/// Waits until the partition's earlier appends are durable, those of all queues included. `end` gets the
/// offset after them, and may be null. `THALWEG_STATUS_LOST` if one was refused, and its completion is still
/// in its queue or was freed with it.
#[unsafe(no_mangle)]
pub extern "C" fn thalweg_flush(
    partition: Option<&ThalwegPartition>,
    end: Option<&mut MaybeUninit<u64>>,
) -> Status {
    wait_for_end(partition, Partition::flush, end)
}

/// Goes on after `THALWEG_STATUS_LOST`; first take the completions that are left. It counts only for this
/// thread and handle. It waits for the earlier appends. `end` gets the offset after those that were stored,
/// and may be null.
#[unsafe(no_mangle)]
pub extern "C" fn thalweg_resume(
    partition: Option<&ThalwegPartition>,
    end: Option<&mut MaybeUninit<u64>>,
) -> Status {
    wait_for_end(partition, Partition::resume, end)
}
