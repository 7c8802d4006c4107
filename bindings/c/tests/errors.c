/* Bad arguments, whole records, timeouts, attaching, and handles that outlive their log. */
#include <assert.h>
#include <stdlib.h>
#include <string.h>
#include <thalweg.h>

#define FAILS(call, status, words) assert((call) == THALWEG_STATUS_##status && strstr(thalweg_error_message(), words))
#define IS(call, status) assert((call) == THALWEG_STATUS_##status)

int main(int argc, char **argv) {
    assert(argc == 2);
    ThalwegLog *log;
    ThalwegPartition *orders;
    ThalwegReader *reader, *attached;
    ThalwegRecord found;
    FAILS(thalweg_open(NULL, 0, &log), INVALID, "directory is null");
    assert(log == NULL);
    FAILS(thalweg_open(argv[1], 64, &log), INVALID, "flags");
    FAILS(thalweg_open(argv[1], 0, NULL), INVALID, "null");
    IS(thalweg_open(argv[1], THALWEG_SMALL | THALWEG_SHARE_TAIL, &log), OK);
    FAILS(thalweg_partition_open(log, "orders", &orders), NOT_FOUND, "orders");
    FAILS(thalweg_create(log, "\xff", &orders), INVALID, "UTF-8");
    IS(thalweg_create(log, "orders", &orders), OK);

    ThalwegRecord large = {.value = {calloc(1, 1 << 20), 1 << 20}};
    FAILS(thalweg_append(orders, &large, 1, NULL), INVALID, "\"orders\"");
    free((void *)large.value.data);
    FAILS(thalweg_append(orders, &(ThalwegRecord){.key = {NULL, 3}}, 1, NULL), INVALID, "null pointer");
    FAILS(thalweg_append(orders, &large, 0, NULL), INVALID, "empty");
    FAILS(thalweg_append(NULL, &large, 1, NULL), INVALID, "partition is null");

    IS(thalweg_tail(orders, 0, &reader), OK);
    IS(thalweg_attach(argv[1], "orders", THALWEG_EARLIEST, &attached), OK);
    IS(thalweg_next(reader, 10, &found), AGAIN);
    IS(thalweg_next(attached, 10, &found), AGAIN);
    IS(thalweg_reader_fd(attached, &(int){0}), OK);
    ThalwegHeader header = {{"h", 1}, {NULL, 0}};
    ThalwegRecord two[] = {{.key = {"k", 1}, .headers = &header, .header_count = 1, .timestamp_ms = 7}, {.value = {"", 0}}};
    uint64_t offset = 9;
    IS(thalweg_append(orders, two, 2, &offset), OK);
    assert(offset == 0);
    for (ThalwegReader **each = (ThalwegReader *[]){reader, attached, NULL}; *each; each++) {
        IS(thalweg_next(*each, -1, &found), OK);
        assert(found.offset == 0 && found.timestamp_ms == 7 && !found.value.data && !memcmp(found.key.data, "k", 1));
        assert(found.header_count == 1 && found.headers[0].name.len == 1 && !found.headers[0].value.data);
        IS(thalweg_next(*each, 0, &found), OK);
        assert(found.offset == 1 && found.timestamp_ms > 7 && found.value.data && !found.key.data);
    }
    ThalwegReader *beyond;
    IS(thalweg_read(orders, 5, &beyond), OK);
    FAILS(thalweg_next(beyond, -1, &found), OUT_OF_RANGE, "beyond the end");
    FAILS(thalweg_next(beyond, -1, &found), OUT_OF_RANGE, "beyond the end"); /* and not the end */
    thalweg_reader_free(beyond);

    /* A refusal is seen only when its completion is taken. */
    ThalwegQueue *queue;
    ThalwegCompletion done;
    ThalwegBatch refused[] = {{orders, two, 1, NULL}, {orders, two, 0, NULL}};
    IS(thalweg_queue_new(&queue), OK);
    IS(thalweg_submit_atomic(queue, log, refused, 2, 1), OK);
    FAILS(thalweg_flush(orders, NULL), LOST, "empty");
    IS(thalweg_queue_next(queue, &done), OK);
    assert(done.status == THALWEG_STATUS_INVALID);
    IS(thalweg_flush(orders, &offset), OK);
    assert(offset == 2);
    IS(thalweg_submit_atomic(queue, log, refused, 2, 2), OK);
    thalweg_queue_free(queue);
    FAILS(thalweg_flush(orders, NULL), LOST, "resume");
    /* The opening fails permanently, and a new mark until the next loss. */
    ThalwegMark resumed, taken, unknown = {UINT64_MAX};
    IS(thalweg_resume_with_mark(orders, &resumed, &offset), OK);
    assert(offset == 2);
    IS(thalweg_flush_since(orders, resumed, NULL), OK);
    FAILS(thalweg_flush(orders, NULL), LOST, "thalweg_flush_since");
    IS(thalweg_queue_new(&queue), OK);
    IS(thalweg_submit_atomic(queue, log, refused, 2, 3), OK);
    thalweg_queue_free(queue);
    IS(thalweg_resume(orders, NULL), OK);
    FAILS(thalweg_flush_since(orders, resumed, NULL), LOST, "resume");
    IS(thalweg_mark(orders, &taken), OK);
    IS(thalweg_flush_since(orders, taken, &offset), OK);
    assert(offset == 2);
    FAILS(thalweg_flush_since(orders, unknown, NULL), INVALID, "mark");
    FAILS(thalweg_mark(orders, NULL), INVALID, "mark");

    IS(thalweg_close(log), OK);
    FAILS(thalweg_append(orders, two, 1, NULL), CLOSED, "closed");
    FAILS(thalweg_next(reader, -1, &found), CLOSED, "closed");
    FAILS(thalweg_next(attached, -1, &found), CLOSED, "stopped");
    thalweg_reader_free(reader);
    thalweg_reader_free(attached);
    thalweg_partition_free(orders);
    thalweg_queue_free(NULL);
    IS(thalweg_close(NULL), OK);
    return 0;
}
