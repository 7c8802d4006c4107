/* A shared log: a guest through its owner's kill, an early reader, and the list of positions. */
#define _DEFAULT_SOURCE
#include <assert.h>
#include <signal.h>
#include <string.h>
#include <sys/wait.h>
#include <thalweg.h>
#include <unistd.h>

#define IS(call, status) assert((call) == THALWEG_STATUS_##status)

static void add_lag(void *lag, const char *reader, const char *partition, uint64_t offset, uint64_t behind) {
    assert(!strcmp(reader, "billing") && !strcmp(partition, "events") && offset == 0);
    *(uint64_t *)lag += behind;
}

int main(void) {
    ThalwegLog *log;
    ThalwegPartition *events;
    ThalwegReader *reader, *named;
    ThalwegRecord record = {.value = {"x", 1}}, got;
    uint64_t number;
    int opened[2];
    assert(pipe(opened) == 0);
    pid_t owner = fork();
    if (owner == 0) {
        IS(thalweg_open("data", THALWEG_SMALL | THALWEG_SHARED, &log), OK);
        assert(!thalweg_is_guest(log) && write(opened[1], "", 1) == 1);
        pause();
    }
    assert(read(opened[0], &number, 1) == 1);
    IS(thalweg_open("data", THALWEG_READ_ONLY | THALWEG_SHARED, &log), INVALID);
    IS(thalweg_open_with("data", THALWEG_SMALL | THALWEG_SHARED, "commit.io_timeout_ms=2000", &log), OK);
    assert(thalweg_is_guest(log));
    IS(thalweg_create(log, "events", &events), OK);
    IS(thalweg_tail(events, THALWEG_EARLIEST, &reader), OK);
    IS(thalweg_reader_accepted(reader), OK);
    IS(thalweg_append(events, &record, 1, NULL), OK);
    IS(thalweg_next(reader, -1, &got), OK);
    IS(thalweg_reader_accepted(reader), INVALID);
    IS(thalweg_reader_durable_end(reader, &number), OK);
    assert(number == 1);
    thalweg_reader_free(reader);

    /* The stopped owner never reads this append, and the guest does not send it again. */
    int status;
    assert(kill(owner, SIGSTOP) == 0 && waitpid(owner, &status, WUNTRACED) == owner);
    IS(thalweg_append(events, &record, 1, NULL), OWNER_LOST);
    assert(kill(owner, SIGKILL) == 0 && waitpid(owner, &status, 0) == owner);
    while (thalweg_is_guest(log)) usleep(1000);
    IS(thalweg_append(events, &record, 1, &number), OK);
    assert(number == 1);

    IS(thalweg_reader_open_named("data", "events", "positions", "billing", THALWEG_EARLIEST, &named), OK);
    number = 0;
    IS(thalweg_positions("data", "positions", add_lag, &number), OK);
    assert(number == 2);
    thalweg_reader_free(named);
    thalweg_partition_free(events);
    IS(thalweg_close(log), OK);
}
