/* A log with a directory as its store: both places through the writer, other readers and the archive. */
#define _POSIX_C_SOURCE 200809L
#include <assert.h>
#include <string.h>
#include <thalweg.h>
#include <time.h>
#include <unistd.h>

#define FAILS(call, status, words) assert((call) == THALWEG_STATUS_##status && strstr(thalweg_error_message(), words))
#define IS(call, status) assert((call) == THALWEG_STATUS_##status)

enum { RECORDS = 40, VALUE_BYTES = 100000 };

static const int64_t FIRST_MS = 1700000000000;

static void check_records(ThalwegReader *reader, uint64_t start) {
    ThalwegRecord record;
    for (uint64_t n = start; n < RECORDS; n++) {
        IS(thalweg_next(reader, -1, &record), OK);
        assert(record.offset == n && record.value.len == VALUE_BYTES);
        assert(((const uint8_t *)record.value.data)[VALUE_BYTES - 1] == n);
    }
    thalweg_reader_free(reader);
}

static void check_log(ThalwegLog *log, uint64_t start) {
    ThalwegPartition *ticks;
    ThalwegPartitionInfo info;
    ThalwegReader *reader;
    uint64_t offset;
    IS(thalweg_partition_open(log, "ticks", &ticks), OK);
    IS(thalweg_describe(ticks, &info), OK);
    assert(info.start_offset == start && info.end_offset == RECORDS);
    IS(thalweg_offset_at(ticks, FIRST_MS + 7, &offset), OK);
    assert(offset == 7);
    IS(thalweg_read(ticks, THALWEG_EARLIEST, &reader), OK);
    check_records(reader, start);
    thalweg_partition_free(ticks);
}

static void count_healthy(void *count, const char *field) {
    *(int *)count += !strcmp(field, "last_failure=null") || !strcmp(field, "partitions=1");
}

static void bad_input(const char *directory) {
    ThalwegLog *log;
    FAILS(thalweg_open_with(directory, THALWEG_SMALL, "store=ftp://host", &log), INVALID, "not with ftp://");
    FAILS(thalweg_open_with(directory, 0, "store=a tier.uploads_max=0", &log), INVALID, "tier.uploads_max=0");
    FAILS(thalweg_open_with(directory, 0, "store.url=s3://id:secret@b", &log), INVALID, "no such setting");
    assert(!strstr(thalweg_error_message(), "secret"));
    FAILS(thalweg_open_with(directory, THALWEG_SMALL, "tier.gc_grace_ms=1", &log), INVALID, "need a store");
    FAILS(thalweg_open_archive(NULL, &log), INVALID, "url is null");
    FAILS(thalweg_open_archive("missing", &log), STORAGE, "missing");
    assert(access("missing", F_OK) != 0);
    IS(thalweg_open(directory, THALWEG_SMALL, &log), OK);
    FAILS(thalweg_upload(log), INVALID, "no object store");
    IS(thalweg_close(log), OK);
}

int main(int argc, char **argv) {
    static uint8_t value[VALUE_BYTES];
    ThalwegLog *log, *other;
    ThalwegPartition *ticks;
    ThalwegReader *reader;
    ThalwegStoreInfo stored;
    assert(argc == 2);
    bad_input(argv[1]);

    IS(thalweg_open_with(argv[1], THALWEG_SMALL, "store=bucket segment.check_interval_ms=10", &log), OK);
    IS(thalweg_create_with(log, "ticks", "tiered=true retention.bytes_max=1", &ticks), OK);
    for (int n = 0; n < RECORDS; n++) {
        const ThalwegRecord record = {.value = {memset(value, n, sizeof value), sizeof value}, .timestamp_ms = FIRST_MS + n};
        IS(thalweg_append(ticks, &record, 1, NULL), OK);
    }
    IS(thalweg_upload(log), OK);
    IS(thalweg_maintain_store(log), OK);
    int healthy = 0;
    IS(thalweg_store_status(log, count_healthy, &healthy), OK);
    assert(healthy == 2);
    do {
        nanosleep(&(struct timespec){.tv_nsec = 1000000}, NULL);
        IS(thalweg_describe_store(ticks, &stored), OK);
    } while (stored.local_start < 10);
    ThalwegSizeInfo size;
    IS(thalweg_describe_size(ticks, &size), OK);
    assert(stored.uploaded_end == RECORDS && stored.bytes > 0 && stored.bytes < RECORDS * VALUE_BYTES / 100);
    assert(size.store_unpacked_bytes > RECORDS * VALUE_BYTES * 99 / 100);
    check_log(log, 0);
    thalweg_partition_free(ticks);
    IS(thalweg_close(log), OK);

    IS(thalweg_reader_open(argv[1], "ticks", THALWEG_EARLIEST, &reader), OK);
    check_records(reader, 0);
    IS(thalweg_reader_open_named(argv[1], "ticks", "positions", "mine", THALWEG_EARLIEST, &reader), OK);
    check_records(reader, 0);

    /* The log remembers its store. */
    IS(thalweg_open(argv[1], THALWEG_SMALL, &log), OK);
    IS(thalweg_partition_open(log, "ticks", &ticks), OK);
    IS(thalweg_trim(ticks, 5), OK);
    thalweg_partition_free(ticks);
    IS(thalweg_open(argv[1], THALWEG_READ_ONLY, &other), OK);
    check_log(other, 5);
    IS(thalweg_close(other), OK);
    IS(thalweg_close(log), OK);

    IS(thalweg_open_archive("bucket", &log), OK);
    check_log(log, 5);
    FAILS(thalweg_partition_open(log, "other", &ticks), NOT_FOUND, "other");
    FAILS(thalweg_upload(log), INVALID, "read");
    return thalweg_close(log);
}
