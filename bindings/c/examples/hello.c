#include <inttypes.h>
#include <stdio.h>
#include <stdlib.h>
#include <thalweg.h>

static ThalwegStatus check(ThalwegStatus status) {
    if (status < 0) {
        fprintf(stderr, "error: %s\n", thalweg_error_message());
        exit(1);
    }
    return status;
}

int main(int argc, char **argv) {
    ThalwegLog *log;
    ThalwegPartition *events;
    check(thalweg_open(argc > 1 ? argv[1] : "example-data", 0, &log));
    check(thalweg_create(log, "events", &events));
    check(thalweg_configure(events, "retention.bytes_max=1000000000"));

    ThalwegRecord record = {.value = {"hello", 5}};
    check(thalweg_append(events, &record, 1, NULL)); /* durable when it returns */

    ThalwegReader *reader;
    check(thalweg_read(events, THALWEG_EARLIEST, &reader));
    while (check(thalweg_next(reader, -1, &record)) == THALWEG_STATUS_OK) {
        printf("%" PRIu64 ": %.*s\n", record.offset, (int)record.value.len, (const char *)record.value.data);
    }
    thalweg_reader_free(reader);
    thalweg_partition_free(events);
    return check(thalweg_close(log));
}
