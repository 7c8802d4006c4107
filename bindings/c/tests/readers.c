/* The contract of all readers, in short. remote/tests/readers/ has the whole. */
#include <assert.h>
#include <string.h>
#include <thalweg.h>

#define FAILS(call, status, words) assert((call) == THALWEG_STATUS_##status && strstr(thalweg_error_message(), words))
#define IS(call, status) assert((call) == THALWEG_STATUS_##status)

static ThalwegLog *events_log;
static ThalwegPartition *events;
static ThalwegRecord record;

/* A reader that follows the partition from its start. The partition's name says of which kind. */
static ThalwegReader *open_reader(const char *kind) {
    ThalwegReader *reader;
    if (strcmp(kind, "own") == 0) {
        IS(thalweg_tail(events, THALWEG_EARLIEST, &reader), OK);
    } else if (strcmp(kind, "shared") == 0) {
        IS(thalweg_reader_open("data", kind, THALWEG_EARLIEST, &reader), OK);
    } else {
        IS(thalweg_reader_open_named("data", kind, "positions", kind, THALWEG_EARLIEST, &reader), OK);
    }
    return reader;
}

static void append(const char *key, const char *value, int64_t timestamp_ms) {
    ThalwegRecord new = {.key = {key, 1}, .value = {value, value != NULL}, .timestamp_ms = timestamp_ms};
    IS(thalweg_append(events, &new, 1, NULL), OK);
}

static uint64_t next(ThalwegReader *reader) {
    IS(thalweg_next(reader, -1, &record), OK);
    return record.offset;
}

static void check(const char *kind) {
    IS(thalweg_create_with(events_log, kind, "compact=true", &events), OK);
    append("a", "1", 10);
    append("b", "1", 99);
    append("c", "1", 20);
    append("d", "1", 5);

    ThalwegReader *reader = open_reader(kind);
    if (strcmp(kind, "named") == 0) {
        FAILS(thalweg_reader_until_time(reader, 30), INVALID, "cannot end at a time");
    } else {
        IS(thalweg_reader_seek_time(reader, 10), OK);
        IS(thalweg_reader_until_time(reader, 30), OK);
        assert(next(reader) == 0 && next(reader) == 2);
        IS(thalweg_next(reader, -1, &record), END);
    }
    thalweg_reader_free(reader);

    reader = open_reader(kind);
    IS(thalweg_reader_until(reader, THALWEG_LATEST), OK);
    assert(next(reader) == 0);
    append("e", "1", 30);
    assert(next(reader) == 1 && next(reader) == 2 && next(reader) == 3);
    IS(thalweg_next(reader, -1, &record), END);
    thalweg_reader_free(reader);

    reader = open_reader(kind);
    IS(thalweg_reader_seek(reader, 4), OK);
    IS(thalweg_try_next(reader, &record), OK);
    assert(record.offset == 4);
    append("a", NULL, 40);
    append("f", "1", 50);
    IS(thalweg_erase(events_log, THALWEG_ERASE_COMPACT, NULL), OK);
    FAILS(thalweg_next(reader, -1, &record), OUT_OF_RANGE, "dropped tombstones");
    IS(thalweg_reader_seek(reader, THALWEG_LATEST), OK);
    IS(thalweg_try_next(reader, &record), AGAIN);
    IS(thalweg_next(reader, 1, &record), AGAIN);
    thalweg_reader_free(reader);
    thalweg_partition_free(events);
}

int main(void) {
    IS(thalweg_open("data", THALWEG_SMALL, &events_log), OK);
    check("own");
    check("shared");
    check("named");
    return thalweg_close(events_log);
}
