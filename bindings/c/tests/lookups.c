/* Lookups, and reads that end early or go newest first, in a writable and a read-only log. */
#include <assert.h>
#include <string.h>
#include <thalweg.h>

#define FAILS(call, status, words) assert((call) == THALWEG_STATUS_##status && strstr(thalweg_error_message(), words))
#define IS(call, status) assert((call) == THALWEG_STATUS_##status)

enum { START = 10, END = 1000, APPEND = 500 };

static int64_t time_of(uint64_t offset) {
    return 1700000000000 + 10 * (int64_t)offset;
}

/* Even records have an empty key and a header, and every third has no value. */
static void append(ThalwegPartition *events, uint64_t first, size_t count) {
    static const ThalwegHeader header = {.name = {"trace", 5}};
    static ThalwegRecord records[APPEND];
    static uint64_t values[APPEND];
    for (size_t i = 0; i < count; i++) {
        const uint64_t n = values[i] = first + i;
        records[i] = (ThalwegRecord){.headers = &header, .header_count = n % 2 == 0, .timestamp_ms = time_of(n)};
        records[i].key.data = n % 2 == 0 ? "" : NULL;
        records[i].value = n % 3 ? (ThalwegBytes){&values[i], sizeof n} : (ThalwegBytes){NULL, 0};
    }
    IS(thalweg_append(events, records, count, NULL), OK);
}

static void check(const ThalwegRecord *record, uint64_t n) {
    assert(record->offset == n && record->timestamp_ms == time_of(n));
    assert(record->key.len == 0 && !!record->key.data == (n % 2 == 0) && record->header_count == (n % 2 == 0));
    assert(n % 2 || (memcmp(record->headers->name.data, "trace", 5) == 0 && !record->headers->value.data));
    assert(n % 3 ? record->value.len == sizeof n && !memcmp(record->value.data, &n, sizeof n) : !record->value.data);
}

/* Reads the offsets from `first` to `last` in either direction, and returns the status after them. */
static ThalwegStatus drain(ThalwegReader *reader, int64_t first, int64_t last) {
    ThalwegRecord record;
    const int step = first <= last ? 1 : -1;
    for (int64_t n = first; n != last + step; n += step) {
        IS(thalweg_next(reader, -1, &record), OK);
        check(&record, n);
    }
    const ThalwegStatus status = thalweg_next(reader, -1, &record);
    assert(thalweg_next(reader, -1, &record) == status);
    thalweg_reader_free(reader);
    return status;
}

static void lookups(ThalwegPartition *events) {
    ThalwegRecord *record, none;
    for (uint64_t n = START; n < END; n += 43) {
        IS(thalweg_get(events, n, &record), OK);
        check(record, n);
        thalweg_record_free(record);
    }
    const uint64_t absent[] = {START - 1, END, UINT64_MAX};
    for (int i = 0; i < 3; i++) {
        IS(thalweg_get(events, absent[i], &record), END);
        assert(!record);
    }
    thalweg_record_free(NULL);
    FAILS(thalweg_get(events, START, NULL), INVALID, "record is null");

    ThalwegReader *reader;
    IS(thalweg_last(events, 3, &reader), OK);
    FAILS(thalweg_reader_until(reader, END), INVALID, "takes no end");
    IS(drain(reader, END - 3, END - 1), END);
    IS(thalweg_last(events, SIZE_MAX, &reader), OK);
    IS(drain(reader, START, END - 1), END);
    IS(thalweg_last(events, 0, &reader), OK);
    IS(thalweg_next(reader, -1, &none), END);
    thalweg_reader_free(reader);
}

static void ranges(ThalwegPartition *events) {
    ThalwegReader *reader;
    ThalwegRecord record;
    IS(thalweg_read(events, 490, &reader), OK);
    FAILS(thalweg_reader_until(reader, -3), INVALID, "not an offset");
    IS(thalweg_reader_until(reader, 510), OK);
    IS(drain(reader, 490, 509), END);
    IS(thalweg_tail(events, THALWEG_EARLIEST, &reader), OK);
    IS(thalweg_reader_until_time(reader, time_of(20) - 5), OK);
    IS(drain(reader, START, 19), END);
    IS(thalweg_read(events, START, &reader), OK);
    IS(thalweg_next(reader, -1, &record), OK);
    FAILS(thalweg_reader_until(reader, 20), INVALID, "before its first read");
    IS(drain(reader, START + 1, END - 1), END);

    IS(thalweg_read_backward(events, THALWEG_LATEST, &reader), OK);
    IS(drain(reader, END - 1, START), END);
    IS(thalweg_read_backward(events, 510, &reader), OK);
    IS(thalweg_reader_until_time(reader, time_of(490)), OK);
    IS(drain(reader, 509, 490), END);
    IS(thalweg_read_backward(events, 20, &reader), OK);
    IS(thalweg_reader_until(reader, START - 1), OK);
    IS(drain(reader, 19, START), OUT_OF_RANGE);
}

int main(void) {
    ThalwegLog *log, *view;
    ThalwegPartition *events, *seen;
    IS(thalweg_open("data", THALWEG_SMALL, &log), OK);
    IS(thalweg_create_with(log, "events", "compress=true", &events), OK);
    append(events, 0, APPEND);
    ThalwegPartitionInfo packed, both;
    IS(thalweg_describe(events, &packed), OK);
    IS(thalweg_configure(events, "compress=false"), OK);
    append(events, APPEND, END - APPEND);
    IS(thalweg_describe(events, &both), OK);
    assert(packed.bytes < (both.bytes - packed.bytes) * 7 / 8);
    IS(thalweg_trim(events, START), OK);
    lookups(events);
    ranges(events);
    thalweg_partition_free(events);
    IS(thalweg_close(log), OK);

    IS(thalweg_open("data", THALWEG_READ_ONLY, &view), OK);
    IS(thalweg_partition_open(view, "events", &seen), OK);
    lookups(seen);
    ranges(seen);
    ThalwegReader *reader;
    IS(thalweg_reader_open("data", "events", 900, &reader), OK);
    IS(thalweg_reader_until(reader, THALWEG_LATEST), OK);
    IS(drain(reader, 900, END - 1), END);

    /* A follower waits for its end, and a lookup finds what the view has not seen yet. */
    ThalwegRecord *record, none;
    IS(thalweg_tail(seen, END, &reader), OK);
    IS(thalweg_reader_until(reader, END + 2), OK);
    IS(thalweg_next(reader, 0, &none), AGAIN);
    IS(thalweg_open("data", THALWEG_SMALL, &log), OK);
    IS(thalweg_partition_open(log, "events", &events), OK);
    append(events, END, 5);
    IS(drain(reader, END, END + 1), END);
    append(events, END + 5, 1);
    IS(thalweg_close(log), OK);
    IS(thalweg_get(seen, END + 5, &record), OK);
    FAILS(thalweg_get(events, START, &(ThalwegRecord *){NULL}), CLOSED, "");
    thalweg_partition_free(events);

    /* A new partition of the same name has other records, and a record outlives its log. */
    IS(thalweg_open("data", THALWEG_SMALL, &log), OK);
    IS(thalweg_delete(log, "events"), OK);
    IS(thalweg_create(log, "events", &events), OK);
    append(events, 0, 20);
    thalweg_partition_free(events);
    IS(thalweg_close(log), OK);
    FAILS(thalweg_last(seen, 1, &reader), NOT_FOUND, "events");
    FAILS(thalweg_get(seen, 15, &(ThalwegRecord *){NULL}), NOT_FOUND, "events");
    IS(thalweg_close(view), OK);
    FAILS(thalweg_read_backward(seen, THALWEG_LATEST, &reader), CLOSED, "");
    thalweg_partition_free(seen);
    check(record, END + 5);
    thalweg_record_free(record);
}
