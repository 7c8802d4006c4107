/* Appends with and without blocking, reads the records back, and follows the end of the partition.
 *
 *     cc orders.c $(pkg-config --cflags --libs thalweg) -o orders && ./orders DIRECTORY
 */
#include <inttypes.h>
#include <poll.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <thalweg.h>

#define ORDERS 1000

static ThalwegStatus check(ThalwegStatus status) {
    if (status < 0) {
        fprintf(stderr, "error %d: %s\n", status, thalweg_error_message());
        exit(1);
    }
    return status;
}

static ThalwegBytes text(const char *string) {
    return (ThalwegBytes){string, strlen(string)};
}

/* The appends that are in flight together share their syncs. */
static void append_many(const ThalwegPartition *orders) {
    ThalwegQueue *queue;
    check(thalweg_queue_new(&queue));
    for (int number = 0; number < ORDERS; number++) {
        char value[32];
        snprintf(value, sizeof value, "order %d", number);
        check(thalweg_submit(queue, orders, &(ThalwegRecord){.value = text(value)}, 1, number));
    }
    struct pollfd completions = {.fd = thalweg_queue_fd(queue), .events = POLLIN};
    for (int done = 0; done < ORDERS;) {
        poll(&completions, 1, -1);
        ThalwegCompletion completion;
        for (; check(thalweg_queue_next(queue, &completion)) == THALWEG_STATUS_OK; done++) {
            check(completion.status);
        }
    }
    thalweg_queue_free(queue);
}

int main(int argc, char **argv) {
    ThalwegLog *log;
    ThalwegPartition *orders;
    check(thalweg_open(argc > 1 ? argv[1] : "example-data", 0, &log));
    check(thalweg_create(log, "orders", &orders));
    append_many(orders);

    ThalwegReader *reader;
    ThalwegRecord record;
    int count = 0;
    check(thalweg_read(orders, THALWEG_EARLIEST, &reader));
    while (check(thalweg_next(reader, -1, &record)) == THALWEG_STATUS_OK) {
        count++;
    }
    thalweg_reader_free(reader);
    printf("read %d records\n", count);

    check(thalweg_tail(orders, THALWEG_LATEST, &reader));
    check(thalweg_append(orders, &(ThalwegRecord){.key = text("alice"), .value = text("paid")}, 1, NULL));
    if (check(thalweg_next(reader, 30000, &record)) == THALWEG_STATUS_OK) {
        printf("%" PRIu64 ": %.*s\n", record.offset, (int)record.value.len, (const char *)record.value.data);
    }
    thalweg_reader_free(reader);
    thalweg_partition_free(orders);
    check(thalweg_close(log));
    return 0;
}
