/* What surrounds a writer: warnings, cores, readers without a lock, backups, and the exit. */
#define _GNU_SOURCE
#include <assert.h>
#include <poll.h>
#include <pthread.h>
#include <sched.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <thalweg.h>

#define FAILS(call, status, words) assert((call) == THALWEG_STATUS_##status && strstr(thalweg_error_message(), words))
#define IS(call, status) assert((call) == THALWEG_STATUS_##status)

static ThalwegLog *db;
static ThalwegPartition *events;
static const ThalwegRecord one = {.value = {"x", 1}, .timestamp_ms = 7};

static void start(const char *settings) {
    IS(thalweg_open_with("data", THALWEG_SMALL, settings, &db), OK);
    IS(thalweg_create(db, "events", &events), OK);
}

static void stop(void) {
    thalweg_partition_free(events);
    IS(thalweg_close(db), OK);
}

static void cores(void) {
    char settings[99];
    int core = sched_getcpu();
    sprintf(settings, "shards=2 cores=[%d] prefault_cache=true io_policy=latency", core);
    FAILS(thalweg_open_with("data", THALWEG_SMALL, "cores=[99999]", &db), INVALID, "cores");
    start(settings);
    FAILS(thalweg_prepare(NULL), INVALID, "log is null");
    IS(thalweg_prepare(db), OK);
    uint32_t remains = 0;
    FAILS(thalweg_erase(db, 4, NULL), INVALID, "unknown flags");
    IS(thalweg_erase(db, THALWEG_ERASE_COMPACT, &remains), OK);
    assert(remains == (THALWEG_REMAINS_BACKUPS | THALWEG_REMAINS_READERS | THALWEG_REMAINS_FREED_BLOCKS));
    assert(thalweg_core(db, 1) == core && thalweg_core(db, 2) == -1 && thalweg_core(NULL, 0) == -1);
    stop();
}

static void count_warning(void *count, ThalwegSeverity severity, const char *message) {
    FAILS(thalweg_on_warning(NULL, NULL), INVALID, "must not call");
    *(int *)count += severity == THALWEG_SEVERITY_WARNING && strstr(message, "quarantine file=");
}

static void warnings(void) {
    int count = 0;
    IS(thalweg_on_warning(count_warning, &count), OK);
    for (int round = 0; round < 2; round++) {
        fclose(fopen(round ? "data/shard-0/0000000000002000.log" : "data/shard-0/0000000000001000.log", "w"));
        start("");
        stop();
        IS(thalweg_on_warning(NULL, NULL), OK);
        assert(count == 1);
    }
}

static void readers(void) {
    ThalwegLog *view;
    ThalwegPartition *viewed;
    ThalwegReader *reader, *tail;
    ThalwegRecord found;
    struct pollfd readable = {.events = POLLIN};
    FAILS(thalweg_reader_open("data", "other", 0, &reader), NOT_FOUND, "other");
    IS(thalweg_reader_open("data", "events", THALWEG_EARLIEST, &reader), OK);
    IS(thalweg_open("data", THALWEG_READ_ONLY, &view), OK);
    IS(thalweg_prepare(view), OK);
    FAILS(thalweg_erase(view, 0, NULL), INVALID, "read");
    IS(thalweg_partition_open(view, "events", &viewed), OK);
    IS(thalweg_tail(viewed, THALWEG_LATEST, &tail), OK);
    IS(thalweg_reader_fd(tail, &readable.fd), OK);
    for (uint64_t offset = 0; offset < 2; offset++) {
        IS(thalweg_next(tail, 0, &found), AGAIN);
        start("");
        IS(thalweg_append(events, &one, 1, NULL), OK);
        ThalwegStatus status;
        do {
            assert(poll(&readable, 1, -1) == 1);
        } while ((status = thalweg_next(tail, 0, &found)) == THALWEG_STATUS_AGAIN);
        assert(status == THALWEG_STATUS_OK && found.offset == offset);
        stop();
        IS(thalweg_next(reader, -1, &found), OK);
        assert(found.offset == offset);
    }
    uint64_t first, end;
    IS(thalweg_offset_at(viewed, 7, &first), OK);
    IS(thalweg_offset_at(viewed, 8, &end), OK);
    assert(first == 0 && end == 2 && thalweg_shards(view) == 2);
    FAILS(thalweg_append(viewed, &one, 1, NULL), INVALID, "read-only");
    IS(thalweg_close(view), OK);
    FAILS(thalweg_next(tail, -1, &found), CLOSED, "closed");
    thalweg_reader_free(reader);
    thalweg_reader_free(tail);
    thalweg_partition_free(viewed);
}

static int keep_or_cancel(void *kept, const ThalwegBackupProgress *progress) {
    if (kept) *(ThalwegBackupProgress *)kept = *progress;
    return !kept;
}

static void backups(void) {
    ThalwegBackupProgress last;
    FAILS(thalweg_backup(db, NULL, NULL, NULL), INVALID, "directory is null");
    FAILS(thalweg_backup(db, "data", NULL, NULL), LOCKED, "data");
    IS(thalweg_backup(db, "backup", keep_or_cancel, &last), OK);
    assert(last.total_bytes && last.total_bytes == last.copied_bytes + last.linked_bytes + last.reused_bytes);
    ThalwegStatus status;
    /* A backup may complete before it is cancelled. */
    while ((status = thalweg_backup(db, "backup", keep_or_cancel, NULL)) == THALWEG_STATUS_OK) {}
    FAILS(status, INVALID, "cancelled");
    IS(thalweg_backup(db, "backup", NULL, NULL), OK);
    FAILS(thalweg_restore(NULL, "restored", NULL, NULL), INVALID, "backup is null");
    FAILS(thalweg_restore("backup", "data", NULL, NULL), INVALID, "not empty");
    FAILS(thalweg_restore("backup", "restored", keep_or_cancel, NULL), INVALID, "cancelled");
    IS(thalweg_restore("backup", "restored", keep_or_cancel, &last), OK);
    assert(last.total_bytes && last.total_bytes == last.copied_bytes);
}

static void work(void *name) {
    ThalwegReader *reader;
    ThalwegRecord found;
    IS(thalweg_tail(events, THALWEG_LATEST, &reader), OK);
    IS(thalweg_next(reader, 1, &found), AGAIN);
    IS(thalweg_append(events, &one, 1, NULL), OK);
    IS(thalweg_next(reader, -1, &found), OK);
    IS(thalweg_trim(events, found.offset), OK);
    FAILS(thalweg_delete(db, name), NOT_FOUND, name);
    thalweg_reader_free(reader);
    puts(name);
}

static void *run_thread(void *name) {
    pthread_key_t key;
    work(name);
    assert(!pthread_key_create(&key, work) && !pthread_setspecific(key, "destructor"));
    return NULL;
}

static void finish(void) {
    work("atexit");
    stop();
}

int main(void) {
    cores();
    warnings();
    readers();
    start("");
    backups();
    pthread_t thread;
    assert(!pthread_create(&thread, NULL, run_thread, "thread") && !pthread_join(thread, NULL));
    work("main");
    return atexit(finish);
}
