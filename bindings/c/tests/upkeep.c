/* Settings, conditions, trimming, retention, deletion, metrics, descriptors and fork, past a restart. */
#define _DEFAULT_SOURCE
#include <assert.h>
#include <poll.h>
#include <string.h>
#include <sys/wait.h>
#include <thalweg.h>
#include <unistd.h>

#define FAILS(call, status, words) assert((call) == THALWEG_STATUS_##status && strstr(thalweg_error_message(), words))
#define IS(call, status) assert((call) == THALWEG_STATUS_##status)

static ThalwegLog *db;
static ThalwegPartition *a, *b;
static ThalwegQueue *queue;
static const ThalwegRecord one = {.value = {"x", 1}};

static void open_all(const char *directory) {
    IS(thalweg_open_with(directory, THALWEG_SMALL, "shards=2 segment.check_interval_ms=10", &db), OK);
    IS(thalweg_create(db, "a", &a), OK);
    IS(thalweg_create(db, "b", &b), OK);
}

static void close_all(void) {
    IS(thalweg_close(db), OK);
    FAILS(thalweg_describe(a, &(ThalwegPartitionInfo){0}), CLOSED, "closed");
    thalweg_partition_free(a);
    thalweg_partition_free(b);
}

static ThalwegPartitionInfo info(const ThalwegPartition *partition) {
    ThalwegPartitionInfo found;
    ThalwegSizeInfo size;
    IS(thalweg_describe(partition, &found), OK);
    IS(thalweg_describe_size(partition, &size), OK);
    assert(size.unpacked_bytes == size.bytes && size.store_bytes == 0 && size.store_unpacked_bytes == 0);
    return found;
}

static void join(void *all, const char *text) {
    strcat(strcat(all, text), " ");
}

typedef struct {
    const char *name;
    uint64_t sum;
} Metric;

static void add(void *context, const char *name, uint64_t value) {
    Metric *wanted = context;
    wanted->sum += strcmp(name, wanted->name) ? 0 : value;
}

static uint64_t metric(const char *name) {
    Metric wanted = {name, 0};
    for (size_t shard = 0; shard < thalweg_shards(db); shard++) {
        IS(thalweg_metrics(db, shard, add, &wanted), OK);
    }
    return wanted.sum;
}

static void await(int fd) {
    assert(poll(&(struct pollfd){.fd = fd, .events = POLLIN}, 1, 120000) == 1);
}

static void completes(uint64_t user_data, ThalwegStatus status, uint64_t offset) {
    ThalwegCompletion done;
    do {
        await(thalweg_queue_fd(queue));
    } while (thalweg_queue_next(queue, &done) == THALWEG_STATUS_AGAIN);
    assert(done.user_data == user_data && done.status == status && done.offset == offset);
    IS(thalweg_queue_next(queue, &done), AGAIN);
}

static void conditions_and_times(void) {
    ThalwegRecord timed[] = {{.timestamp_ms = 10}, {.timestamp_ms = 20}, {.timestamp_ms = 30}};
    IS(thalweg_append_if(a, 0, timed, 3), OK);
    FAILS(thalweg_append_if(a, 0, timed, 3), CONFLICT, "ends at 3");
    for (uint64_t want = 0, found; want <= 3; want++) {
        IS(thalweg_offset_at(a, 10 * want + 1, &found), OK);
        assert(found == want);
    }
    uint64_t expected = 3, offsets[2];
    ThalwegBatch both[] = {{a, &one, 1, &expected}, {b, &one, 1, NULL}};
    IS(thalweg_append_atomic(db, both, 2, offsets), OK);
    FAILS(thalweg_append_atomic(db, both, 2, NULL), CONFLICT, "ends at 4");
    assert(offsets[0] == 3 && offsets[1] == 0 && info(b).end_offset == 1 && metric("records") >= 5);
    FAILS(thalweg_append_atomic(db, &(ThalwegBatch){0}, 1, NULL), INVALID, "partition is null");

    IS(thalweg_submit_atomic(queue, db, both, 2, 1), OK);
    completes(1, THALWEG_STATUS_CONFLICT, 0);
    expected = 4;
    IS(thalweg_submit_atomic(queue, db, both, 2, 2), OK);
    completes(2, THALWEG_STATUS_OK, 4);
    FAILS(thalweg_submit_within(queue, a, 0, &one, 1, 3), TOO_SLOW, "deadline");
    IS(thalweg_submit_within(queue, a, UINT64_MAX, &one, 1, 4), OK);
    completes(4, THALWEG_STATUS_OK, 5);
    IS(thalweg_submit_trim(queue, a, 1, 5), OK);
    completes(5, THALWEG_STATUS_OK, 1);
    assert(info(a).start_offset == 1);
}

static void descriptors_beside_a_child(void) {
    ThalwegReader *reader;
    ThalwegRecord found;
    int fd, status;
    IS(thalweg_tail(a, THALWEG_LATEST, &reader), OK);
    IS(thalweg_reader_fd(reader, &fd), OK);
    await(fd);
    IS(thalweg_next(reader, 1, &found), AGAIN);
    IS(thalweg_submit(queue, a, &one, 1, 6), OK);
    await(thalweg_queue_fd(queue));
    await(fd);
    /* The sanitizer's allocator is not safe across a fork while other threads use it. */
#ifndef __SANITIZE_ADDRESS__
    if (fork() == 0) {
        FAILS(thalweg_queue_next(queue, &(ThalwegCompletion){0}), CLOSED, "forked");
        FAILS(thalweg_next(reader, -1, &found), CLOSED, "forked");
        FAILS(thalweg_get(a, 0, &(ThalwegRecord *){NULL}), CLOSED, "forked");
        FAILS(thalweg_last(a, 1, &(ThalwegReader *){NULL}), CLOSED, "forked");
        FAILS(thalweg_append(a, &one, 1, NULL), CLOSED, "forked");
        FAILS(thalweg_list(db, join, NULL), CLOSED, "forked");
        FAILS(thalweg_close(db), CLOSED, "forked");
        thalweg_queue_free(queue);
        _exit(0);
    }
    assert(wait(&status) > 0 && status == 0);
#endif
    completes(6, THALWEG_STATUS_OK, 6);
    do {
        await(fd);
    } while ((status = thalweg_next(reader, 0, &found)) == THALWEG_STATUS_AGAIN);
    assert(status == THALWEG_STATUS_OK && found.offset == 6);
    thalweg_reader_free(reader);
}

int main(int argc, char **argv) {
    assert(argc == 2);
    alarm(600);
    FAILS(thalweg_open_with(argv[1], 0, "shard=2", &db), INVALID, "shard=2: there is no such setting");
    FAILS(thalweg_open_with(argv[1], 0, "shards", &db), INVALID, "NAME=VALUE");
    FAILS(thalweg_open_with(argv[1], 0, "shards=0", &db), INVALID, "1 to 1024");
    FAILS(thalweg_open_with(argv[1], 0, "threads.backend=fast", &db), INVALID, "`uring`");
    open_all(argv[1]);
    IS(thalweg_queue_new(&queue), OK);
    conditions_and_times();
    descriptors_beside_a_child();
    thalweg_queue_free(queue);
    FAILS(thalweg_trim(a, 8), OUT_OF_RANGE, "ends at 7");
    IS(thalweg_trim(a, 2), OK);
    IS(thalweg_configure(b, "retention.bytes_max=100000 retention.age_max_ms=999999999"), OK);
    IS(thalweg_configure(b, "retention.age_max_ms=null"), OK);
    FAILS(thalweg_configure(b, "retention.bytes_max=1 compact=7"), INVALID, "compact=7");
    FAILS(thalweg_metrics(db, 2, add, NULL), INVALID, "has 2");
    FAILS(thalweg_list(db, NULL, NULL), INVALID, "callback is null");
    close_all();

    open_all(argv[1]);
    static char settings[1000], names[100], large[200000];
    IS(thalweg_settings(b, join, settings), OK);
    assert(strstr(settings, "retention.bytes_max=100000 ") && strstr(settings, "retention.age_max_ms=null "));
    assert(info(a).start_offset == 2 && info(a).end_offset == 7);
    for (int count = 0; count < 30; count++) {
        IS(thalweg_append(b, &(ThalwegRecord){.value = {large, sizeof large}}, 1, NULL), OK);
    }
    while (info(b).bytes > 20 * sizeof large || !metric("groups_by_callers")) {
        IS(thalweg_append(a, &one, 1, NULL), OK);
        usleep(10000);
    }
    assert(info(b).start_offset > 2 && metric("device.p50_ns") > 0);
    IS(thalweg_list(db, join, names), OK);
    IS(thalweg_delete(db, "b"), OK);
    IS(thalweg_list(db, join, names), OK);
    assert(!strcmp(names, "a b a "));
    FAILS(thalweg_delete(db, "b"), NOT_FOUND, "\"b\"");
    FAILS(thalweg_configure(b, ""), NOT_FOUND, "\"b\"");
    close_all();

    open_all(argv[1]);
    assert(info(b).end_offset == 0);
    close_all();
    return 0;
}
