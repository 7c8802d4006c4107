/* The C API of Thalweg; see docs/c-api.md. Generated from bindings/c/src: do not edit. */

#ifndef THALWEG_H
#define THALWEG_H

#include <stddef.h>
#include <stdint.h>

// Settings for tests: a few MiB of memory and disk.
#define THALWEG_SMALL 1

// Opens an existing log for reading, while no writer has it open.
#define THALWEG_READ_ONLY 2

// Lets other processes read the log with `thalweg_attach`.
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
  // Another process has the data directory open.
  THALWEG_STATUS_LOCKED = -3,
  // The disk or a queue is full. Nothing was stored, and a retry may succeed.
  THALWEG_STATUS_FULL = -4,
  // The offset was trimmed, or lies beyond the end.
  THALWEG_STATUS_OUT_OF_RANGE = -5,
  // The log is closed or has stopped. An append may or may not be stored.
  THALWEG_STATUS_CLOSED = -6,
  // A file cannot be read or written, or is corrupt.
  THALWEG_STATUS_STORAGE = -7,
  // A bug in Thalweg. Free the handle.
  THALWEG_STATUS_INTERNAL = -8,
} ThalwegStatus;

// An open data directory. Threads may share it.
typedef struct ThalwegLog ThalwegLog;

// A partition. Threads may share it. After its log is closed, calls on it fail.
typedef struct ThalwegPartition ThalwegPartition;

// Appends in flight. One thread at a time may use it.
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

// The end of an append.
typedef struct {
  // As given to `thalweg_submit`.
  uint64_t user_data;
  // The offset of the first record, if it succeeded.
  uint64_t offset;
  // If it is an error, `thalweg_error_message` describes it.
  ThalwegStatus status;
} ThalwegCompletion;

#ifdef __cplusplus
extern "C" {
#endif // __cplusplus

// Opens a data directory, and creates it if necessary. `flags` is 0, or some of the flags above.
//
// # Safety
// `directory` is a C string.
ThalwegStatus thalweg_open(const char *directory, uint32_t flags, ThalwegLog **log);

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

// Appends records, all or none, and waits until they are durable. `offset` gets that of the first, and may
// be null. The calling thread may make the write itself, so it waits as long as the device hangs.
//
// # Safety
// `records` points to `count` records, whose pointers are valid during the call.
ThalwegStatus thalweg_append(const ThalwegPartition *partition,
                             const ThalwegRecord *records,
                             size_t count,
                             uint64_t *offset);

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

// Takes a completion, or returns `THALWEG_STATUS_AGAIN` if there is none. It does not block.
ThalwegStatus thalweg_queue_next(ThalwegQueue *queue, ThalwegCompletion *completion);

// Frees the queue. Its appends go on, and their results are lost. Null is ignored.
void thalweg_queue_free(ThalwegQueue *queue);

// Creates a reader that starts at the offset `from`, and ends at the partition's end.
ThalwegStatus thalweg_read(const ThalwegPartition *partition, int64_t from, ThalwegReader **reader);

// Creates a reader that starts at the offset `from`, and waits for more at the partition's end.
ThalwegStatus thalweg_tail(const ThalwegPartition *partition, int64_t from, ThalwegReader **reader);

// As `thalweg_tail`, for a log that another process has opened with `THALWEG_SHARE_TAIL`.
//
// # Safety
// `directory` and `name` are C strings.
ThalwegStatus thalweg_attach(const char *directory, const char *name, int64_t from, ThalwegReader **reader);

// Gets the next record, whose pointers are valid until the reader's next call. It returns
// `THALWEG_STATUS_AGAIN` after `timeout_ms`, unless that is negative, and `THALWEG_STATUS_END` at the end.
ThalwegStatus thalweg_next(ThalwegReader *reader, int timeout_ms, ThalwegRecord *record);

// Frees the reader. Null is ignored.
void thalweg_reader_free(ThalwegReader *reader);

// The message of this thread's last error. It is valid until the thread's next call.
const char *thalweg_error_message(void);

#ifdef __cplusplus
}  // extern "C"
#endif  // __cplusplus

#endif  /* THALWEG_H */
