/* A reader of many partitions: its descriptor, a deletion, a trim, a kill and a fork. */
#define _DEFAULT_SOURCE
#include <assert.h>
#include <poll.h>
#include <signal.h>
#include <string.h>
#include <sys/wait.h>
#include <thalweg.h>
#include <unistd.h>

#define FAILS(call, status, words) assert((call) == THALWEG_STATUS_##status && strstr(thalweg_error_message(), words))
#define IS(call, status) assert((call) == THALWEG_STATUS_##status)

static ThalwegStatus resume(uint32_t flags, ThalwegPrefixReader **reader) {
    return thalweg_prefix_open("data", "a/", "positions", "all", THALWEG_EARLIEST, flags, reader);
}

/* Appends two records, and trims those before `start`. */
static void append(ThalwegLog *log, const char *name, uint64_t start) {
    const ThalwegHeader header = {{"h", 1}, {"v", 1}};
    const ThalwegRecord records[2] = {{.value = {"x", 1}, .headers = &header, .header_count = 1}, {.value = {"y", 1}}};
    ThalwegPartition *partition;
    IS(thalweg_create(log, name, &partition), OK);
    IS(thalweg_append(partition, records, 2, NULL), OK);
    IS(thalweg_trim(partition, start), OK);
    thalweg_partition_free(partition);
}

/* Waits on the descriptor for an event of this partition. */
static ThalwegPrefixEvent next(ThalwegPrefixReader *reader, const char *partition) {
    struct pollfd watched = {.events = POLLIN};
    ThalwegPrefixEvent event;
    ThalwegStatus status;
    IS(thalweg_prefix_fd(reader, &watched.fd), OK);
    while ((status = thalweg_prefix_next(reader, 0, &event)) == THALWEG_STATUS_AGAIN) assert(poll(&watched, 1, -1) == 1);
    assert(status == THALWEG_STATUS_OK && strcmp(event.partition, partition) == 0);
    return event;
}

int main(void) {
    ThalwegLog *log;
    ThalwegPrefixReader *reader, *second;
    ThalwegPrefixEvent event;
    IS(thalweg_open("data", THALWEG_SMALL, &log), OK);
    IS(resume(0, &reader), OK);
    FAILS(resume(0, &second), LOCKED, "another reader");
    FAILS(resume(4, &second), INVALID, "unknown flag");
    FAILS(thalweg_prefix_open("data", "", NULL, "all", 0, 0, &second), INVALID, "needs both");
    append(log, "b/1", 0);
    IS(thalweg_prefix_next(reader, 10, &event), AGAIN);
    append(log, "a/1", 0);
    event = next(reader, "a/1");
    assert(event.count == 2 && event.records[1].offset == 1 && *(const char *)event.records[1].value.data == 'y');
    assert(event.records[0].header_count == 1 && *(const char *)event.records[0].headers->value.data == 'v');
    IS(thalweg_delete(log, "a/1"), OK);
    assert(next(reader, "a/1").count == 0);
    IS(thalweg_prefix_store(reader), OK);
    IS(thalweg_prefix_sync(reader), OK);
    thalweg_prefix_free(reader);

    append(log, "a/2", 1);
    IS(resume(THALWEG_PREFIX_TO_END, &reader), OK);
    FAILS(thalweg_prefix_next(reader, -1, &event), OUT_OF_RANGE, "seek this partition");
    IS(thalweg_prefix_seek(reader, event.partition, THALWEG_EARLIEST), OK);
    assert(next(reader, "a/2").records->offset == 1);
    IS(thalweg_prefix_next(reader, -1, &event), END);
    IS(thalweg_prefix_store(reader), OK);

#ifndef __SANITIZE_ADDRESS__
    /* The child dies with one batch stored, and one read but not stored. */
    append(log, "a/2", 1);
    append(log, "a/2", 1);
    int status;
    if (fork() == 0) {
        FAILS(thalweg_prefix_next(reader, -1, &event), CLOSED, "fork");
        thalweg_prefix_free(reader);
        _exit(0);
    }
    assert(wait(&status) > 0 && status == 0);
    thalweg_prefix_free(reader);
    if (fork() == 0) {
        IS(resume(0, &reader), OK);
        next(reader, "a/2");
        IS(thalweg_prefix_store(reader), OK);
        next(reader, "a/2");
        raise(SIGKILL);
    }
    assert(wait(&status) > 0 && WIFSIGNALED(status) && WTERMSIG(status) == SIGKILL);
    IS(resume(0, &reader), OK);
    assert(next(reader, "a/2").records->offset == 4);
#endif
    thalweg_prefix_free(reader);
    IS(resume(THALWEG_PREFIX_RESET, &reader), OK);
    assert(next(reader, "a/2").records->offset == 1);
    thalweg_prefix_free(reader);
    return thalweg_close(log);
}
