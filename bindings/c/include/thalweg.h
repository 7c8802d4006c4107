/* The C API of Thalweg; see docs/embed/c.md. Generated from bindings/c/src: do not edit. */

#ifndef THALWEG_H
#define THALWEG_H

#include <stddef.h>
#include <stdint.h>

// Settings for tests: a few MiB of memory and disk.
#define THALWEG_SMALL 1

// Opens an existing log for reading. It takes no lock, so a writer may run, stop or start at any time.
#define THALWEG_READ_ONLY 2

// Passes new records to readers in other processes through shared memory, which is faster than the files.
#define THALWEG_SHARE_TAIL 4

// In place of an offset: the partition's first record.
#define THALWEG_EARLIEST -1

// In place of an offset: the partition's end.
#define THALWEG_LATEST -2

// The outcome of a call. Errors are negative, and `thalweg_error_message` describes them.
typedef enum {
  // It succeeded.
  THALWEG_STATUS_OK = 0,
  // Nothing is there yet.
  THALWEG_STATUS_AGAIN = 1,
  // The reader has reached its end.
  THALWEG_STATUS_END = 2,
  // An argument is wrong, and nothing was changed.
  THALWEG_STATUS_INVALID = -1,
  // There is no such partition, or no process shares the log.
  THALWEG_STATUS_NOT_FOUND = -2,
  // Another process has the data directory open, or another reader has that name.
  THALWEG_STATUS_LOCKED = -3,
  // The disk or a queue is full. Nothing was stored, and a retry may succeed.
  THALWEG_STATUS_FULL = -4,
  // The offset was trimmed, or lies beyond the end.
  THALWEG_STATUS_OUT_OF_RANGE = -5,
  // The log is closed, has stopped, or was inherited through `fork`. An append may or may not be stored.
  THALWEG_STATUS_CLOSED = -6,
  // A file cannot be read or written, or is corrupt.
  THALWEG_STATUS_STORAGE = -7,
  // A bug in Thalweg. Free the handle.
  THALWEG_STATUS_INTERNAL = -8,
  // The partition does not end at the expected offset, or a position is not its own. Nothing was stored.
  THALWEG_STATUS_CONFLICT = -9,
  // The append would miss its deadline. Nothing was stored.
  THALWEG_STATUS_TOO_SLOW = -10,
  // An earlier append was refused, and the program has not taken its completion. A retry does not store
  // the missing records: call `thalweg_resume`, and append them again.
  THALWEG_STATUS_LOST = -11,
  // A read has failed for a reason that may pass, such as a lack of file descriptors. Retry it with a new
  // reader.
  THALWEG_STATUS_UNAVAILABLE = -12,
} ThalwegStatus;

// How serious a message of the engine is. The values are those of syslog.
typedef enum {
  // Data is corrupt, or a shard has stopped.
  THALWEG_SEVERITY_ERROR = 3,
  // The log goes on, but may need attention.
  THALWEG_SEVERITY_WARNING = 4,
} ThalwegSeverity;

// An open data directory. Threads may share it.
typedef struct ThalwegLog ThalwegLog;

// A partition. Threads may share it. After its log is closed, calls on it fail.
typedef struct ThalwegPartition ThalwegPartition;

// Requests in flight. One thread at a time may use it.
typedef struct ThalwegQueue ThalwegQueue;

// Reads durable records in offset order. One thread at a time may use it.
typedef struct ThalwegReader ThalwegReader;

// Bytes. A null `data` means none, which differs from empty.
typedef struct {
  const void *data;
  size_t len;
} ThalwegBytes;

// A header of a record.
typedef struct {
  ThalwegBytes name;
  ThalwegBytes value;
} ThalwegHeader;

// A record. For an append, start with all zeros and set what you need.
typedef struct {
  ThalwegBytes key;
  ThalwegBytes value;
  const ThalwegHeader *headers;
  size_t header_count;
  // Milliseconds since the Unix epoch. An append takes 0 for the present time.
  int64_t timestamp_ms;
  // Set by a read, and ignored by an append.
  uint64_t offset;
} ThalwegRecord;

// One partition's part of an atomic append.
typedef struct {
  const ThalwegPartition *partition;
  const ThalwegRecord *records;
  size_t count;
  // The offset that the first record must get, or null for any.
  const uint64_t *expected_offset;
} ThalwegBatch;

// How far a backup has got. Once it is complete, the other fields add up to `total_bytes`.
typedef struct {
  // 0 until it is known.
  uint64_t total_bytes;
  // Written to the target.
  uint64_t copied_bytes;
  // Shared with the log through hard links.
  uint64_t linked_bytes;
  // Kept from the previous backup.
  uint64_t reused_bytes;
} ThalwegBackupProgress;

// Returns 0 to go on, or anything else to cancel the backup. It must not throw, jump or close the log.
typedef int (*ThalwegBackupCallback)(void *context, const ThalwegBackupProgress *progress);

// Receives a text, which is valid until it returns. It must not throw, jump or close the log.
typedef void (*ThalwegTextCallback)(void *context, const char *text);

// A partition's offsets and size.
typedef struct {
  // The first offset that is kept.
  uint64_t start_offset;
  // The offset after the last durable record.
  uint64_t end_offset;
  // The bytes of its batches on disk.
  uint64_t bytes;
} ThalwegPartitionInfo;

// As `ThalwegTextCallback`, for a metric.
typedef void (*ThalwegMetricCallback)(void *context, const char *name, uint64_t value);

// The end of a request.
typedef struct {
  // As given to `thalweg_submit`.
  uint64_t user_data;
  // If it succeeded, the offset of the first record, or that of the trim.
  uint64_t offset;
  // If it is an error, `thalweg_error_message` describes it.
  ThalwegStatus status;
} ThalwegCompletion;

// Receives a message, which is valid until it returns. It runs on any thread, one call at a time, and delays
// appends while it runs. It must not throw, jump, exit or call this library.
typedef void (*ThalwegWarningCallback)(void *context, ThalwegSeverity severity, const char *message);

#ifdef __cplusplus
extern "C" {
#endif // __cplusplus

// Appends records, all or none, and waits until they are durable. `offset` gets that of the first, and may
// be null. The calling thread may make the write itself, so it waits as long as the device hangs.
//
// # Safety
// `records` points to `count` records, whose pointers are valid during the call.
ThalwegStatus thalweg_append(const ThalwegPartition *partition,
                             const ThalwegRecord *records,
                             size_t count,
                             uint64_t *offset);

// As `thalweg_append`, if the first record gets `expected_offset`. Otherwise `THALWEG_STATUS_CONFLICT`.
//
// # Safety
// As for `thalweg_append`.
ThalwegStatus thalweg_append_if(const ThalwegPartition *partition,
                                uint64_t expected_offset,
                                const ThalwegRecord *records,
                                size_t count);

// Appends to several partitions of `log`, all or nothing even across a crash, and waits until that is
// durable. `offsets` gets the first offset of each batch, and may be null.
//
// # Safety
// `batches` points to `count` batches with valid pointers, and `offsets` has room for `count` values.
ThalwegStatus thalweg_append_atomic(const ThalwegLog *log,
                                    const ThalwegBatch *batches,
                                    size_t count,
                                    uint64_t *offsets);

// Waits until the partition's earlier appends are durable, those of all queues included. `end` gets the
// offset after them, and may be null. `THALWEG_STATUS_LOST` if one was refused, and its completion is still
// in its queue or was freed with it.
ThalwegStatus thalweg_flush(const ThalwegPartition *partition, uint64_t *end);

// Goes on after `THALWEG_STATUS_LOST`; first take the completions that are left. It counts only for this
// thread and handle. It waits for the earlier appends. `end` gets the offset after those that were stored,
// and may be null.
ThalwegStatus thalweg_resume(const ThalwegPartition *partition, uint64_t *end);

// Backs the log up while appends continue, and waits until the backup is durable. `directory` must be
// absent, empty or an earlier backup of this log, which stays intact until the new one is complete.
//
// `callback` may be null. It runs on the calling thread: at the start, every 50 ms, and on success with the
// totals. A backup that it cancels in time returns `THALWEG_STATUS_INVALID`.
//
// # Safety
// `directory` is a C string.
ThalwegStatus thalweg_backup(const ThalwegLog *log,
                             const char *directory,
                             ThalwegBackupCallback callback,
                             void *context);

// Copies the backup in `backup` to `directory`, checks every checksum of the copy, and makes it durable.
// `directory` must be absent or empty. After a crash it does not open until the call is repeated.
//
// `callback` may be null, and works as that of `thalweg_backup`. A corrupt backup returns
// `THALWEG_STATUS_STORAGE`.
//
// # Safety
// `backup` and `directory` are C strings.
ThalwegStatus thalweg_restore(const char *backup,
                              const char *directory,
                              ThalwegBackupCallback callback,
                              void *context);

// The message of this thread's last error. It is valid until the thread's next call.
const char *thalweg_error_message(void);

// Opens a data directory, and creates it if necessary. `flags` is 0, or some of the flags above.
//
// # Safety
// `directory` is a C string.
ThalwegStatus thalweg_open(const char *directory, uint32_t flags, ThalwegLog **log);

// As `thalweg_open`, with settings such as `"shards=2 cores=[4,5] prefault_cache=true"`.
//
// # Safety
// `directory` and `settings` are C strings.
ThalwegStatus thalweg_open_with(const char *directory,
                                uint32_t flags,
                                const char *settings,
                                ThalwegLog **log);

// Makes the first appends as fast as later ones, and waits for that: writes the WAL files that a steady load
// uses, and faults in the cache. Call it after each opening. It does nothing for a read-only log.
//
// After `THALWEG_STATUS_FULL` or `THALWEG_STATUS_STORAGE`, the log works as before.
ThalwegStatus thalweg_prepare(const ThalwegLog *log);

// Finishes the queued appends, and frees the log whatever the result. Null is ignored.
ThalwegStatus thalweg_close(ThalwegLog *log);

// Opens a partition, and creates it if it does not exist.
//
// # Safety
// `name` is a C string.
ThalwegStatus thalweg_create(const ThalwegLog *log, const char *name, ThalwegPartition **partition);

// Opens an existing partition.
//
// # Safety
// `name` is a C string.
ThalwegStatus thalweg_partition_open(const ThalwegLog *log, const char *name, ThalwegPartition **partition);

// Frees the handle, and leaves the partition as it is. Null is ignored.
void thalweg_partition_free(ThalwegPartition *partition);

// Calls `callback` with the name of each partition, in order.
ThalwegStatus thalweg_list(const ThalwegLog *log, ThalwegTextCallback callback, void *context);

// Durably deletes a partition with its records. Calls on its handles then fail.
//
// # Safety
// `name` is a C string.
ThalwegStatus thalweg_delete(const ThalwegLog *log, const char *name);

// Gets the partition's offsets and size.
ThalwegStatus thalweg_describe(const ThalwegPartition *partition, ThalwegPartitionInfo *info);

// Durably changes some of a partition's settings: `"retention.bytes_max=1000000 retention.age_max_ms=null"`.
// Of two concurrent calls on one partition, one may undo the other.
//
// # Safety
// `settings` is a C string.
ThalwegStatus thalweg_configure(const ThalwegPartition *partition, const char *settings);

// Calls `callback` with each of the partition's settings, as `thalweg_configure` takes it.
ThalwegStatus thalweg_settings(const ThalwegPartition *partition,
                               ThalwegTextCallback callback,
                               void *context);

// Durably removes the records before `offset`. Their disk space is freed in the background.
ThalwegStatus thalweg_trim(const ThalwegPartition *partition, uint64_t offset);

// The number of the log's shards; 0 for null.
size_t thalweg_shards(const ThalwegLog *log);

// The core that a shard is pinned to; -1 if it is not pinned, or if there is no such shard.
int thalweg_core(const ThalwegLog *log, size_t shard);

// Calls `callback` with each metric of a shard, such as `records` and `device.p99_ns`.
ThalwegStatus thalweg_metrics(const ThalwegLog *log,
                              size_t shard,
                              ThalwegMetricCallback callback,
                              void *context);

// Creates a queue. It can take appends to any partitions.
ThalwegStatus thalweg_queue_new(ThalwegQueue **queue);

// A descriptor that becomes readable when there may be completions; -1 for null. Only poll it: then call
// `thalweg_queue_next` until that returns `THALWEG_STATUS_AGAIN`.
int thalweg_queue_fd(const ThalwegQueue *queue);

// Copies the records and starts their append. Appends to one partition keep their order. After an error,
// such as `THALWEG_STATUS_FULL`, there is no completion.
//
// # Safety
// `records` points to `count` records, whose pointers are valid during the call.
ThalwegStatus thalweg_submit(ThalwegQueue *queue,
                             const ThalwegPartition *partition,
                             const ThalwegRecord *records,
                             size_t count,
                             uint64_t user_data);

// As `thalweg_submit`, if the records are likely to be durable within `deadline_us` from now. Otherwise
// `THALWEG_STATUS_TOO_SLOW`. An accepted append is never cancelled.
//
// # Safety
// As for `thalweg_submit`.
ThalwegStatus thalweg_submit_within(ThalwegQueue *queue,
                                    const ThalwegPartition *partition,
                                    uint64_t deadline_us,
                                    const ThalwegRecord *records,
                                    size_t count,
                                    uint64_t user_data);

// Starts what `thalweg_append_atomic` does; with one batch, that is a conditional append. The completion has
// the first batch's offset. If a shard's queue is full the append waits in memory, so limit those in flight.
//
// # Safety
// `batches` points to `count` batches, whose pointers are valid during the call.
ThalwegStatus thalweg_submit_atomic(ThalwegQueue *queue,
                                    const ThalwegLog *log,
                                    const ThalwegBatch *batches,
                                    size_t count,
                                    uint64_t user_data);

// Starts what `thalweg_trim` does.
ThalwegStatus thalweg_submit_trim(ThalwegQueue *queue,
                                  const ThalwegPartition *partition,
                                  uint64_t offset,
                                  uint64_t user_data);

// Takes a completion, or returns `THALWEG_STATUS_AGAIN` if there is none. It does not block.
ThalwegStatus thalweg_queue_next(ThalwegQueue *queue, ThalwegCompletion *completion);

// Frees the queue. Its requests go on. If one of its appends is refused, or was and the completion was not
// taken, that partition reports `THALWEG_STATUS_LOST`. Null is ignored.
void thalweg_queue_free(ThalwegQueue *queue);

// Creates a reader that starts at the offset `from`, and ends at the partition's end.
ThalwegStatus thalweg_read(const ThalwegPartition *partition, int64_t from, ThalwegReader **reader);

// Creates a reader that starts at the offset `from`, and waits for more at the partition's end.
ThalwegStatus thalweg_tail(const ThalwegPartition *partition, int64_t from, ThalwegReader **reader);

// As `thalweg_tail`, from any process and without opening the log. It takes no lock, and goes on whether a
// writer runs, stops or restarts.
//
// # Safety
// `directory` and `name` are C strings.
ThalwegStatus thalweg_reader_open(const char *directory,
                                  const char *name,
                                  int64_t from,
                                  ThalwegReader **reader);

// As `thalweg_reader_open`, for one run of a writer that has `THALWEG_SHARE_TAIL`. When that writer has
// stopped, the reader returns `THALWEG_STATUS_CLOSED` after the last record.
//
// # Safety
// `directory` and `name` are C strings.
ThalwegStatus thalweg_attach(const char *directory, const char *name, int64_t from, ThalwegReader **reader);

// As `thalweg_reader_open`, at the position that the directory `positions` has for `name`. A new name starts
// at `from`. One reader at a time has a name; another gets `THALWEG_STATUS_LOCKED`.
//
// It returns `THALWEG_STATUS_CONFLICT` if the log or the partition was replaced or restored, and
// `THALWEG_STATUS_OUT_OF_RANGE` if records after the position were trimmed. See `thalweg_reader_reset`.
//
// # Safety
// `directory`, `partition`, `positions` and `name` are C strings.
ThalwegStatus thalweg_reader_open_named(const char *directory,
                                        const char *partition,
                                        const char *positions,
                                        const char *name,
                                        int64_t from,
                                        ThalwegReader **reader);

// As `thalweg_reader_open_named`, but it durably replaces any stored position with `from`.
//
// # Safety
// `directory`, `partition`, `positions` and `name` are C strings.
ThalwegStatus thalweg_reader_reset(const char *directory,
                                   const char *partition,
                                   const char *positions,
                                   const char *name,
                                   int64_t from,
                                   ThalwegReader **reader);

// Records that a named reader has processed everything before `offset`. It is cheap enough to follow each
// record. The position survives `kill -9` at once, and a power cut after the next sync. The reader syncs
// every 100 ms while it is read from, and when it is freed.
ThalwegStatus thalweg_reader_store(ThalwegReader *reader, uint64_t offset);

// Waits until a named reader's stored position survives a power cut.
ThalwegStatus thalweg_reader_sync(ThalwegReader *reader);

// Gets a named reader's stored position.
ThalwegStatus thalweg_reader_stored(ThalwegReader *reader, uint64_t *offset);

// Gets the next record, whose pointers are valid until the reader's next call. It returns
// `THALWEG_STATUS_AGAIN` after `timeout_ms`, unless that is negative, and `THALWEG_STATUS_END` at the end.
ThalwegStatus thalweg_next(ThalwegReader *reader, int timeout_ms, ThalwegRecord *record);

// Gets a descriptor that becomes readable when there may be records. Only poll it: then call `thalweg_next`
// until that returns `THALWEG_STATUS_AGAIN`. For another process's log, it is a timer.
ThalwegStatus thalweg_reader_fd(ThalwegReader *reader, int *fd);

// Gets the offset of the first record with this timestamp or a later one, or else the partition's end.
ThalwegStatus thalweg_offset_at(const ThalwegPartition *partition, int64_t timestamp_ms, uint64_t *offset);

// Frees the reader. Null is ignored.
void thalweg_reader_free(ThalwegReader *reader);

// Sets the callback for the warnings and errors of all logs in this process, such as a full disk. Null
// discards them, which is the default. When this returns, the previous callback is no longer running.
ThalwegStatus thalweg_on_warning(ThalwegWarningCallback callback, void *context);

#ifdef __cplusplus
}  // extern "C"
#endif  // __cplusplus

#endif  /* THALWEG_H */
