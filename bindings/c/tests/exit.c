/* An exit stores what was appended, also by the exit handlers, and a forked child leaves it to its parent. */
#define _GNU_SOURCE
#include <assert.h>
#include <stdlib.h>
#include <sys/wait.h>
#include <thalweg.h>
#include <unistd.h>

#define OK(call) assert((call) == THALWEG_STATUS_OK)

static ThalwegLog *db;
static ThalwegPartition *ticks;
static ThalwegAppender *appender;

static void start(void) {
    OK(thalweg_open("data", THALWEG_SMALL, &db));
    OK(thalweg_create(db, "ticks", &ticks));
}

static void append(void) {
    for (uint64_t n = 0; n < 5000 && appender; n++) OK(thalweg_appender_append(appender, &n, sizeof n, NULL));
}

static void await_child(void) {
    int status;
    assert(wait(&status) > 0 && status == 0);
}

int main(void) {
    if (fork() == 0) {
        /* Before the opening, so that it would run after a handler of the library. */
        assert(!atexit(append));
        start();
        OK(thalweg_appender_open(ticks, 0, &appender));
        append();
        if (fork() == 0) {
            appender = NULL;
            exit(0);
        }
        await_child();
        append();
        exit(0);
    }
    await_child();
    uint64_t end;
    start();
    OK(thalweg_flush(ticks, &end));
    assert(end == 15000);

    OK(thalweg_appender_open(ticks, 0, &appender));
    append();
    OK(thalweg_close_timeout(db, 0));
    OK(thalweg_appender_close(appender, &end));
    assert(end == 20000);
    OK(thalweg_close_timeout(NULL, -1));
    thalweg_partition_free(ticks);
    return 0;
}
