/* A named reader: its lock, a fork, a kill, a trim and a reset. */
#define _DEFAULT_SOURCE
#include <assert.h>
#include <signal.h>
#include <string.h>
#include <sys/wait.h>
#include <thalweg.h>
#include <unistd.h>

#define FAILS(call, status, words) assert((call) == THALWEG_STATUS_##status && strstr(thalweg_error_message(), words))
#define IS(call, status) assert((call) == THALWEG_STATUS_##status)

static ThalwegStatus resume(ThalwegReader **reader) {
    return thalweg_reader_open_named("data", "events", "positions", "team/billing", THALWEG_EARLIEST, reader);
}

static uint64_t next(ThalwegReader *reader) {
    ThalwegRecord record;
    IS(thalweg_next(reader, -1, &record), OK);
    return record.offset;
}

int main(void) {
    ThalwegLog *log;
    ThalwegPartition *events;
    ThalwegReader *reader, *second;
    const ThalwegRecord records[5] = {{.value = {"x", 1}}};
    IS(thalweg_open("data", THALWEG_SMALL, &log), OK);
    IS(thalweg_create(log, "events", &events), OK);
    IS(thalweg_append(events, records, 5, NULL), OK);

    /* The child dies in the middle of a batch, with one record read but not stored. */
    if (fork() == 0) {
        IS(resume(&reader), OK);
        IS(thalweg_reader_store(reader, next(reader) + 1), OK);
        IS(thalweg_reader_store(reader, next(reader) + 1), OK);
        next(reader);
        raise(SIGKILL);
    }
    int status;
    assert(wait(&status) > 0 && WIFSIGNALED(status) && WTERMSIG(status) == SIGKILL);
    uint64_t stored;
    IS(resume(&reader), OK);
    IS(thalweg_reader_stored(reader, &stored), OK);
    assert(stored == 2 && next(reader) == 2);
    FAILS(resume(&second), LOCKED, "another reader");
    FAILS(thalweg_reader_store(reader, 6), INVALID, "only reached 5");
    IS(thalweg_reader_store(reader, 3), OK);
    IS(thalweg_reader_sync(reader), OK);

    /* A child that lives on neither keeps the name nor moves the position. */
    int ready[2], done[2];
    char byte;
    assert(pipe(ready) == 0 && pipe(done) == 0);
    if (fork() == 0) {
        close(done[1]);
        FAILS(thalweg_reader_store(reader, 4), CLOSED, "forked");
        close(ready[1]);
        _exit(read(done[0], &byte, 1) != 0);
    }
    close(ready[1]);
    assert(read(ready[0], &byte, 1) == 0);
    thalweg_reader_free(reader);
    IS(resume(&reader), OK);
    assert(next(reader) == 3);
    thalweg_reader_free(reader);
    close(done[1]);
    assert(wait(&status) > 0 && status == 0);

    IS(thalweg_trim(events, 4), OK);
    FAILS(resume(&reader), OUT_OF_RANGE, "reset the reader");
    IS(thalweg_reader_reset("data", "events", "positions", "team/billing", THALWEG_EARLIEST, &reader), OK);
    assert(next(reader) == 4);
    thalweg_reader_free(reader);

    IS(thalweg_read(events, THALWEG_EARLIEST, &reader), OK);
    FAILS(thalweg_reader_store(reader, 4), INVALID, "no name");
    thalweg_reader_free(reader);
    thalweg_partition_free(events);
    IS(thalweg_delete(log, "events"), OK);
    IS(thalweg_create(log, "events", &events), OK);
    FAILS(resume(&reader), CONFLICT, "deleted and created again");
    thalweg_partition_free(events);
    return thalweg_close(log);
}
