/* The C API of Thalweg; see docs/embed/c.md. Generated from bindings/c/src: do not edit. */

#ifndef THALWEG_H
#define THALWEG_H

#include <stddef.h>
#include <stdint.h>

// Compacts first, regardless of `compact_lag_ms`, and drops tombstones regardless of their age.
#define THALWEG_ERASE_COMPACT 1

// Leaves tombstones for their `tombstone_age_ms`, so that slow readers see them.
#define THALWEG_ERASE_KEEP_TOMBSTONES 2

// Backups and exports may keep copies. It is always set.
#define THALWEG_REMAINS_BACKUPS 1

// Readers' memory and position files. It is always set.
#define THALWEG_REMAINS_READERS 2

// Blocks that the file system has freed. It is always set.
#define THALWEG_REMAINS_FREED_BLOCKS 4

// Files in a shard's quarantine, such as those that a repair has set aside.
#define THALWEG_REMAINS_QUARANTINE 8

// Corrupt segments or objects.
#define THALWEG_REMAINS_CORRUPT 16

// Opaque batches that are partly trimmed.
#define THALWEG_REMAINS_OPAQUE_BATCHES 32

// Overwritten values and tombstones that are not compacted yet.
#define THALWEG_REMAINS_UNCOMPACTED 64

// Versioned or held objects in the store.
#define THALWEG_REMAINS_STORE_VERSIONS 128

// The other copies of the log's replicas.
#define THALWEG_REMAINS_REPLICAS 256

// Settings for tests: a few MiB of memory and disk.
#define THALWEG_SMALL 1

// Opens an existing log for reading. It takes no lock, so a writer may run, stop or start at any time.
#define THALWEG_READ_ONLY 2

// Passes new records to readers in other processes through shared memory, which is faster than the files.
#define THALWEG_SHARE_TAIL 4

// Lets all processes that give this flag write. The first owns the log and serves the others, its guests, of
// which one takes over when it ends. Only the owner can have appenders.
#define THALWEG_SHARED 8

// As `THALWEG_SHARED`, but this process never owns the log, and waits for one that does.
#define THALWEG_GUEST 16

// A flag of `thalweg_prefix_open`: end where the partitions end now, instead of waiting.
#define THALWEG_PREFIX_TO_END 1

// A flag of `thalweg_prefix_open`: durably replace any stored position with `from`.
#define THALWEG_PREFIX_RESET 2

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
  // The reader has reached its end, or `thalweg_get` has found no record.
  THALWEG_STATUS_END = 2,
  // An argument is wrong, and nothing was changed.
  THALWEG_STATUS_INVALID = -1,
  // There is no such partition, or no process shares the log.
  THALWEG_STATUS_NOT_FOUND = -2,
  // Another process has the data directory open, another reader has that name, the partition has an
  // appender, or only the owner of a shared log can do this.
  THALWEG_STATUS_LOCKED = -3,
  // The disk, a queue or an appender's buffer is full. Nothing was stored, and a retry may succeed.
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
  // the missing records: call `thalweg_resume_with_mark`, and append them again.
  THALWEG_STATUS_LOST = -11,
  // A read or the object store has failed for a reason that may pass, such as a lack of file descriptors,
  // an outage or a revoked key. Retry a read with a new reader.
  THALWEG_STATUS_UNAVAILABLE = -12,
  // The log has refused an appender's record, as on a full disk, and stores none after it. The call's
  // `offset` or `end` gets the first missing offset. Close the appender, and go on in a new one.
  THALWEG_STATUS_STOPPED = -13,
  // The directory does not own its object store: it is a copy or a restored backup, or another directory
  // has taken the store. Call `thalweg_take_over_store` or `thalweg_give_up_store`.
  THALWEG_STATUS_NOT_OWNER = -14,
  // The owner of a shared log was killed, has stopped or does not respond. The call may or may not have
  // taken effect. The log stays open, and later calls go to the next owner.
  THALWEG_STATUS_OWNER_LOST = -15,
} ThalwegStatus;

// How serious a message of the engine is. The values are those of syslog.
typedef enum {
  // Data is corrupt, or a shard has stopped.
  THALWEG_SEVERITY_ERROR = 3,
  // The log goes on, but may need attention.
  THALWEG_SEVERITY_WARNING = 4,
} ThalwegSeverity;

// The one writer of a partition. One thread at a time may use it.
typedef struct ThalwegAppender ThalwegAppender;

// Tells how far an appender's records are durable. Threads may share it, and it may outlive the appender.
typedef struct ThalwegDurability ThalwegDurability;

// An open data directory. Threads may share it.
typedef struct ThalwegLog ThalwegLog;

// A partition. Threads may share it. After its log is closed, calls on it fail.
typedef struct ThalwegPartition ThalwegPartition;

// Reads many partitions, each in order, with no order between them. One thread at a time may use it.
typedef struct ThalwegPrefixReader ThalwegPrefixReader;

// Requests in flight. One thread at a time may use it.
typedef struct ThalwegQueue ThalwegQueue;

// Reads durable records in offset order, or newest first. One thread at a time may use it.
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

// The moment from which a flush covers appends. It is a plain value, which holds for all partitions of its
// log until the log is closed. A zeroed mark is the opening.
typedef struct {
  uint64_t opaque;
} ThalwegMark;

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
  // The first offset that is kept, on disk or in the object store.
  uint64_t start_offset;
  // The offset after the last durable record.
  uint64_t end_offset;
  // The bytes of its batches on disk.
  uint64_t bytes;
} ThalwegPartitionInfo;

// A partition's size, after and before compression.
typedef struct {
  // The bytes that its batches take on disk. Retention counts these.
  uint64_t bytes;
  // The bytes of the same batches before compression.
  uint64_t unpacked_bytes;
  // The bytes that its batches take in the object store.
  uint64_t store_bytes;
  // The bytes of those before compression.
  uint64_t store_unpacked_bytes;
} ThalwegSizeInfo;

// As `ThalwegTextCallback`, for a metric.
typedef void (*ThalwegMetricCallback)(void *context, const char *name, uint64_t value);

// The next records of a partition, or its deletion.
typedef struct {
  // The partition's name.
  const char *partition;
  const ThalwegRecord *records;
  // 0 if the partition was deleted. Later records with its name belong to a new one.
  size_t count;
} ThalwegPrefixEvent;

// The end of a request.
typedef struct {
  // As given to `thalweg_submit`.
  uint64_t user_data;
  // If it succeeded, the offset of the first record, or that of the trim.
  uint64_t offset;
  // If it is an error, `thalweg_error_message` describes it.
  ThalwegStatus status;
} ThalwegCompletion;

// Receives a named position: the reader has processed everything before `offset`, and `lag` offsets follow.
// `partition` is null if the position does not hold for this log. The names are valid until it returns.
typedef void (*ThalwegPositionCallback)(void *context,
                                        const char *reader,
                                        const char *partition,
                                        uint64_t offset,
                                        uint64_t lag);

// Receives the lost offsets of a partition, from `start` up to but excluding `end`. The name is valid until
// it returns. It must not throw, jump or close the log.
typedef void (*ThalwegLossCallback)(void *context, const char *partition, uint64_t start, uint64_t end);

// Where the records of a tiered partition are.
typedef struct {
  // The first offset on disk. Older records are only in the store.
  uint64_t local_start;
  // The offset after the last uploaded record, or 0.
  uint64_t uploaded_end;
  // The bytes of its batches in the store.
  uint64_t bytes;
} ThalwegStoreInfo;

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
// offset after them, and may be null. `THALWEG_STATUS_LOST` if one since the opening was refused: while its
// completion is in its queue, and permanently if it was freed with it.
ThalwegStatus thalweg_flush(const ThalwegPartition *partition, uint64_t *end);

// As `thalweg_flush`, but it fails only for refusals after `mark`.
ThalwegStatus thalweg_flush_since(const ThalwegPartition *partition, ThalwegMark mark, uint64_t *end);

// Takes a mark for the appends from now on. It does not wait, and accepts no loss.
ThalwegStatus thalweg_mark(const ThalwegPartition *partition, ThalwegMark *mark);

// Goes on after `THALWEG_STATUS_LOST`, so that appends and `thalweg_close` succeed again; first take the
// completions that are left. It waits for the earlier appends. `end` gets the offset after those that were
// stored, and `mark` a new mark for `thalweg_flush_since`. Both may be null.
ThalwegStatus thalweg_resume_with_mark(const ThalwegPartition *partition, ThalwegMark *mark, uint64_t *end);

// As `thalweg_resume_with_mark`, for a program that does not flush. `thalweg_flush` goes on failing.
ThalwegStatus thalweg_resume(const ThalwegPartition *partition, uint64_t *end);

// Opens the partition's only writer, and waits for earlier appends. Until it is closed or freed, other
// appends and appenders get `THALWEG_STATUS_LOCKED`.
//
// `buffer_bytes` is from 4 KiB to 1 GiB, or 0 for 4 MiB, and less in a small log or under a memory limit. It
// is rounded up to a power of two and resident from the start. A record may take half of it.
ThalwegStatus thalweg_appender_open(const ThalwegPartition *partition,
                                    size_t buffer_bytes,
                                    ThalwegAppender **appender);

// Copies a value into the buffer, and waits only if that is full. `offset` gets the record's offset, and may
// be null. A crash may lose the record until the durable end has passed it. Its timestamp is its commit's.
//
// It does not allocate or lock, and only the first record after idleness makes a system call. After
// `THALWEG_STATUS_INVALID`, the record has taken no offset, and the appender goes on.
//
// # Safety
// `value` points to `len` bytes.
ThalwegStatus thalweg_appender_append(ThalwegAppender *appender,
                                      const void *value,
                                      size_t len,
                                      uint64_t *offset);

// As `thalweg_appender_append`, but it returns `THALWEG_STATUS_FULL` instead of waiting.
//
// # Safety
// As for `thalweg_appender_append`.
ThalwegStatus thalweg_appender_try_append(ThalwegAppender *appender,
                                          const void *value,
                                          size_t len,
                                          uint64_t *offset);

// As `thalweg_appender_append`, with a key, headers or a timestamp. It may allocate for over 1,024 headers.
//
// # Safety
// The record's pointers are valid during the call.
ThalwegStatus thalweg_appender_append_record(ThalwegAppender *appender,
                                             const ThalwegRecord *record,
                                             uint64_t *offset);

// As `thalweg_appender_append_record`, but it returns `THALWEG_STATUS_FULL` instead of waiting.
//
// # Safety
// As for `thalweg_appender_append_record`.
ThalwegStatus thalweg_appender_try_append_record(ThalwegAppender *appender,
                                                 const ThalwegRecord *record,
                                                 uint64_t *offset);

// Gets `len` bytes of the buffer, into which you serialise a value before `thalweg_appender_publish`. They
// are neither zeroed nor aligned. The key, the headers and the timestamp are those of `record`, which may be
// null. Another append or claim cancels this one, unless it fails for a null pointer. It waits if the buffer
// is full.
//
// # Safety
// The record's pointers are valid during the call. Do not use the bytes after the claim has ended.
ThalwegStatus thalweg_appender_claim(ThalwegAppender *appender,
                                     const ThalwegRecord *record,
                                     size_t len,
                                     void **value);

// As `thalweg_appender_claim`, but it returns `THALWEG_STATUS_FULL` instead of waiting.
//
// # Safety
// As for `thalweg_appender_claim`.
ThalwegStatus thalweg_appender_try_claim(ThalwegAppender *appender,
                                         const ThalwegRecord *record,
                                         size_t len,
                                         void **value);

// Ends the claim, and appends its record with the first `len` of the claimed bytes as the value. `offset`
// gets the record's offset, and may be null.
ThalwegStatus thalweg_appender_publish(ThalwegAppender *appender, size_t len, uint64_t *offset);

// The offset that the next record gets; 0 for null.
uint64_t thalweg_appender_end(const ThalwegAppender *appender);

// The offset after the last durable record; 0 for null. It costs one atomic load.
uint64_t thalweg_appender_durable_end(const ThalwegAppender *appender);

// Waits until all appended records are durable. `end` gets the offset after them, and may be null.
ThalwegStatus thalweg_appender_flush(const ThalwegAppender *appender, uint64_t *end);

// As `thalweg_appender_flush`, and frees the appender whatever the result. Null is ignored.
ThalwegStatus thalweg_appender_close(ThalwegAppender *appender, uint64_t *end);

// Frees the appender without waiting. Its records are still stored. If one is refused, or was and no call
// has returned that, the partition reports `THALWEG_STATUS_LOST`. Null is ignored.
void thalweg_appender_free(ThalwegAppender *appender);

// Creates a handle through which any thread waits for the appender's records.
ThalwegStatus thalweg_appender_durability(const ThalwegAppender *appender, ThalwegDurability **durability);

// As `thalweg_appender_durable_end`, from any thread.
uint64_t thalweg_durability_end(const ThalwegDurability *durability);

// Waits until the record at `offset` is durable, even if it has yet to be appended. `end` gets the offset
// after the last durable record, and may be null. It returns `THALWEG_STATUS_AGAIN` after `timeout_ms`,
// unless that is negative, and `THALWEG_STATUS_CLOSED` if the appender was closed before that offset.
ThalwegStatus thalweg_durability_wait(const ThalwegDurability *durability,
                                      uint64_t offset,
                                      int timeout_ms,
                                      uint64_t *end);

// Frees the handle. Null is ignored.
void thalweg_durability_free(ThalwegDurability *durability);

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

// Waits until all records that were trimmed, deleted, expired or compacted away have left the log's files,
// its shared tail and its store. `flags` is 0, or some `THALWEG_ERASE_` flags. `remains` may be null, or
// gets the `THALWEG_REMAINS_` flags of the kinds of copy that may remain.
//
// It returns `THALWEG_STATUS_FULL` on a full disk, and `THALWEG_STATUS_UNAVAILABLE` if the store fails. No
// live record is lost then, and the call can be repeated.
ThalwegStatus thalweg_erase(const ThalwegLog *log, uint32_t flags, uint32_t *remains);

// The message of this thread's last error. It is valid until the thread's next call.
const char *thalweg_error_message(void);

// Opens a data directory, and creates it if necessary. `flags` is 0, or some of the flags above.
//
// # Safety
// `directory` is a C string.
ThalwegStatus thalweg_open(const char *directory, uint32_t flags, ThalwegLog **log);

// As `thalweg_open`, with settings such as `"shards=2 cores=[4,5] prefault_cache=true"`.
//
// `store=URL` gives the log an object store or a directory to upload to, with settings such as
// `tier.upload_age_max_ms=1000`. The log remembers the URL for later openings, and for its readers. With
// `recover=true`, an empty directory resumes the log that is in the store, and takes the store over. It
// returns `THALWEG_STATUS_UNAVAILABLE` if it cannot see the store. If the store's owner has not closed its
// log, the call waits for it, by default for two minutes. Any other directory opens as usual.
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

// Refuses further appends, stores and uploads the earlier ones, and finishes the maintenance that is due.
// Maintenance gets 10 s, or longer for a rewrite that began within a minute of the opening.
//
// It frees the log whatever the result, and ignores null. `THALWEG_STATUS_UNAVAILABLE` and
// `THALWEG_STATUS_NOT_OWNER` mean that all records are on disk, but the object store lacks some.
ThalwegStatus thalweg_close(ThalwegLog *log);

// As `thalweg_close`, but maintenance and uploads get `timeout_ms`, unless that is negative. Queued appends
// are stored on disk in any case.
ThalwegStatus thalweg_close_timeout(ThalwegLog *log, int timeout_ms);

// Opens a partition, and creates it if it does not exist.
//
// # Safety
// `name` is a C string.
ThalwegStatus thalweg_create(const ThalwegLog *log, const char *name, ThalwegPartition **partition);

// As `thalweg_create`, with settings as `thalweg_configure` takes them. A new partition gets them all.
// An existing one takes each value that differs from the one that the program last stated, and keeps
// the omitted settings. `shard=N` chooses the shard of a new partition.
//
// In a log with a store, a new partition is `tiered` unless it opts out, and must state `tiered` if it
// states a `retention`. So must a first `retention` for an existing one, unless `tiered` was stated before.
//
// # Safety
// `name` and `settings` are C strings.
ThalwegStatus thalweg_create_with(const ThalwegLog *log,
                                  const char *name,
                                  const char *settings,
                                  ThalwegPartition **partition);

// Opens an existing partition.
//
// # Safety
// `name` is a C string.
ThalwegStatus thalweg_partition_open(const ThalwegLog *log, const char *name, ThalwegPartition **partition);

// Frees the handle, and leaves the partition as it is. Null is ignored.
void thalweg_partition_free(ThalwegPartition *partition);

// Gets the durable record at `offset`, which you free with `thalweg_record_free`. If it was trimmed,
// compacted away or not written yet, the call stores null and returns `THALWEG_STATUS_END`.
ThalwegStatus thalweg_get(const ThalwegPartition *partition, uint64_t offset, ThalwegRecord **record);

// Frees a record from `thalweg_get`. Null is ignored.
//
// # Safety
// `record` is null, or came from `thalweg_get`.
void thalweg_record_free(ThalwegRecord *record);

// Creates a reader of the last `count` durable records, oldest first; fewer if the partition has no more. It
// reads them all into memory before it returns.
ThalwegStatus thalweg_last(const ThalwegPartition *partition, size_t count, ThalwegReader **reader);

// 1 if another process owns this shared log, and otherwise 0. Once it is 0, it stays so.
int thalweg_is_guest(const ThalwegLog *log);

// Calls `callback` with the name of each partition, in order.
ThalwegStatus thalweg_list(const ThalwegLog *log, ThalwegTextCallback callback, void *context);

// Durably deletes a partition with its records. Calls on its handles then fail.
//
// # Safety
// `name` is a C string.
ThalwegStatus thalweg_delete(const ThalwegLog *log, const char *name);

// Gets the partition's offsets and size.
ThalwegStatus thalweg_describe(const ThalwegPartition *partition, ThalwegPartitionInfo *info);

// Gets the partition's size after and before compression, on disk and in the object store.
ThalwegStatus thalweg_describe_size(const ThalwegPartition *partition, ThalwegSizeInfo *info);

// Durably changes some of a partition's settings: `"retention.bytes_max=1000000 retention.age_max_ms=null"`.
// The others stay.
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

// Creates a reader of all partitions whose names begin with `prefix`, from any process. Those that exist
// start at `from`, and later ones at offset 0. `positions` and `name` are both null, or as for
// `thalweg_reader_open_named`: the reader then resumes where it last called `thalweg_prefix_store`.
//
// # Safety
// `directory` and `prefix` are C strings. `positions` and `name` are C strings or null.
ThalwegStatus thalweg_prefix_open(const char *directory,
                                  const char *prefix,
                                  const char *positions,
                                  const char *name,
                                  int64_t from,
                                  uint32_t flags,
                                  ThalwegPrefixReader **reader);

// As `thalweg_next`, for the next event. Its pointers are valid until the next call of this function.
//
// After an error, the event's `partition` is the one that has failed, or null. The others go on, and the
// error comes again until its cause has passed or `thalweg_prefix_seek` has moved that partition. It is
// `THALWEG_STATUS_OUT_OF_RANGE` for missed records or tombstones, and `THALWEG_STATUS_CONFLICT` for a
// rollback.
ThalwegStatus thalweg_prefix_next(ThalwegPrefixReader *reader, int timeout_ms, ThalwegPrefixEvent *event);

// Moves the reader in one partition. The next `thalweg_prefix_store` stores that.
//
// # Safety
// `partition` is a C string.
ThalwegStatus thalweg_prefix_seek(ThalwegPrefixReader *reader, const char *partition, int64_t from);

// As `thalweg_reader_store`, for all the events that the reader has returned.
ThalwegStatus thalweg_prefix_store(ThalwegPrefixReader *reader);

// Waits until the stored position survives a power cut, and no longer names deleted partitions.
ThalwegStatus thalweg_prefix_sync(ThalwegPrefixReader *reader);

// As `thalweg_reader_fd`, for `thalweg_prefix_next`.
ThalwegStatus thalweg_prefix_fd(ThalwegPrefixReader *reader, int *fd);

// Frees the reader. Null is ignored.
void thalweg_prefix_free(ThalwegPrefixReader *reader);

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

// Creates a reader that returns the records below the offset `before`, newest first. With `THALWEG_LATEST`,
// that is all of them. It ends with the oldest record that is kept.
ThalwegStatus thalweg_read_backward(const ThalwegPartition *partition,
                                    int64_t before,
                                    ThalwegReader **reader);

// Makes a reader end before `offset`, or a backward reader end with it. Call it before the first
// `thalweg_next`. A reader that follows the log waits for that offset, or with `THALWEG_LATEST` ends at the
// partition's end. The readers of `thalweg_last` refuse it.
ThalwegStatus thalweg_reader_until(ThalwegReader *reader, int64_t offset);

// As `thalweg_reader_until`, for a time. The reader then returns exactly the records that are earlier, and
// never waits for more. If `thalweg_reader_seek_time` has set its start, it returns that range of times. A
// backward reader returns exactly the records of this time or later. Named readers refuse it.
ThalwegStatus thalweg_reader_until_time(ThalwegReader *reader, int64_t timestamp_ms);

// Makes a forward reader get records before they are durable, so that it waits for no commit. A crash may
// lose what it has read. Call it before the first `thalweg_next`. Named readers refuse it.
//
// A reader outside the log's processes needs a writer with `THALWEG_SHARE_TAIL`. That wakes it only after a
// commit, so call `thalweg_try_next` in a loop to be earlier.
ThalwegStatus thalweg_reader_accepted(ThalwegReader *reader);

// Gets an offset before which all records that the reader has returned are durable. It waits for no commit.
ThalwegStatus thalweg_reader_durable_end(ThalwegReader *reader, uint64_t *offset);

// Moves a forward reader to the offset `from`, and keeps its end. It goes on after an error.
ThalwegStatus thalweg_reader_seek(ThalwegReader *reader, int64_t from);

// As `thalweg_reader_seek`, to the first record with this timestamp or a later one.
ThalwegStatus thalweg_reader_seek_time(ThalwegReader *reader, int64_t timestamp_ms);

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
// It returns `THALWEG_STATUS_CONFLICT` if the log or the partition was replaced, or has lost records before
// the position, and `THALWEG_STATUS_OUT_OF_RANGE` if records or tombstones after it are gone. See
// `thalweg_reader_reset`.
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

// Calls `callback` with each position in the directory `positions`, from any process, and while the readers
// run. Each survives a power cut by now, so the records before it can be trimmed.
//
// # Safety
// `directory` and `positions` are C strings.
ThalwegStatus thalweg_positions(const char *directory,
                                const char *positions,
                                ThalwegPositionCallback callback,
                                void *context);

// Gets the next record, whose pointers are valid until the reader's next call. It returns
// `THALWEG_STATUS_AGAIN` after `timeout_ms`, unless that is negative, and `THALWEG_STATUS_END` at the end.
ThalwegStatus thalweg_next(ThalwegReader *reader, int timeout_ms, ThalwegRecord *record);

// As `thalweg_next`, but it returns `THALWEG_STATUS_AGAIN` exactly when the partition has no further record
// yet. It waits for the disk and the store, but not for an append.
ThalwegStatus thalweg_try_next(ThalwegReader *reader, ThalwegRecord *record);

// Gets a descriptor that becomes readable when there may be records. Only poll it: then call `thalweg_next`
// until that returns `THALWEG_STATUS_AGAIN`.
ThalwegStatus thalweg_reader_fd(ThalwegReader *reader, int *fd);

// Gets the offset of the first record with this timestamp or a later one, or else the partition's end.
ThalwegStatus thalweg_offset_at(const ThalwegPartition *partition, int64_t timestamp_ms, uint64_t *offset);

// Frees the reader. Null is ignored.
void thalweg_reader_free(ThalwegReader *reader);

// Opens the records that a log has uploaded to the store at `url` as a read-only log, on any machine.
//
// # Safety
// `url` is a C string.
ThalwegStatus thalweg_open_archive(const char *url, ThalwegLog **log);

// Uploads the tiered partitions now, with their settings, and waits for that. It returns
// `THALWEG_STATUS_UNAVAILABLE` if the store refuses, or if no byte has moved for 10 s.
ThalwegStatus thalweg_upload(const ThalwegLog *log);

// Applies `store_retention`, deletions and compaction to the store now, and waits for that. Otherwise this
// happens every `tier.check_interval_ms`, or at a close if the program ends sooner.
ThalwegStatus thalweg_maintain_store(const ThalwegLog *log);

// Calls `callback` with each field of the uploads' status as `NAME=JSON`, such as `backlog_bytes=0` and
// `is_owner=true`. `last_failure` says why uploads wait. It sends no request, and the backlog is up to 2 s
// old.
ThalwegStatus thalweg_store_status(const ThalwegLog *log, ThalwegTextCallback callback, void *context);

// Makes this directory the owner of its store, and waits for that. The previous owner can no longer upload.
// The store decides the partitions, their settings and their starts, and the directory adds the records
// after the store's end. If that would drop records which only the disk has, it returns
// `THALWEG_STATUS_NOT_OWNER`, and the message names them. `callback` gets each range that is lost. Open the
// partitions again afterwards: an old handle may return `THALWEG_STATUS_NOT_FOUND`.
ThalwegStatus thalweg_take_over_store(const ThalwegLog *log, ThalwegLossCallback callback, void *context);

// As `thalweg_take_over_store`, but it drops the records that only the disk has, and that the store's
// replace. `callback` gets those too.
ThalwegStatus thalweg_take_over_store_accepting_loss(const ThalwegLog *log,
                                                     ThalwegLossCallback callback,
                                                     void *context);

// Goes on without the store, and sends it no request. `callback` gets each range that is only in the store.
// The partitions become local, with their `store_retention` as their `retention`. This is final: later
// openings ignore this store. One with the URL of an empty store makes the partitions tiered again.
ThalwegStatus thalweg_give_up_store(const ThalwegLog *log, ThalwegLossCallback callback, void *context);

// Gets which of the partition's records are on disk, and which in the store.
ThalwegStatus thalweg_describe_store(const ThalwegPartition *partition, ThalwegStoreInfo *info);

// Sets the callback for the warnings and errors of all logs in this process, such as a full disk. Null
// discards them, which is the default. When this returns, the previous callback is no longer running.
ThalwegStatus thalweg_on_warning(ThalwegWarningCallback callback, void *context);

#ifdef __cplusplus
}  // extern "C"
#endif  // __cplusplus

#endif  /* THALWEG_H */
