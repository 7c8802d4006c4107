/* An appender fills a small file system, and a second one goes on at the first missing offset. */
#define _GNU_SOURCE
#include <assert.h>
#include <sched.h>
#include <string.h>
#include <sys/mount.h>
#include <sys/stat.h>
#include <thalweg.h>

#define IS(call, status) assert((call) == THALWEG_STATUS_##status)

int main(int argc, char **argv) {
    assert(argc == 2);
    /* Only this process sees the mount. */
    assert(!unshare(CLONE_NEWNS) && !mount("none", "/", NULL, MS_REC | MS_PRIVATE, NULL));
    assert(!mkdir(argv[1], 0700) && !mount("tmpfs", argv[1], "tmpfs", 0, "size=8m"));
    ThalwegLog *log;
    ThalwegPartition *ticks;
    ThalwegAppender *appender;
    ThalwegStatus status;
    uint64_t value[128] = {0}, missing_from, end;
    IS(thalweg_open(argv[1], THALWEG_SMALL, &log), OK);
    IS(thalweg_create(log, "ticks", &ticks), OK);
    IS(thalweg_appender_open(ticks, 1 << 16, &appender), OK);
    while ((status = thalweg_appender_append(appender, value, sizeof value, &missing_from)) == THALWEG_STATUS_OK) {
        value[0]++;
    }
    IS(status, STOPPED);
    assert(strstr(thalweg_error_message(), "are not stored") && 0 < missing_from && missing_from < value[0]);
    IS(thalweg_appender_close(appender, &end), STOPPED);
    assert(end == missing_from);
    IS(thalweg_flush(ticks, &end), OK); /* the program knows of the loss */
    assert(end == missing_from);

    assert(!mount("tmpfs", argv[1], "tmpfs", MS_REMOUNT, "size=64m"));
    status = thalweg_close(log);
    assert(status == THALWEG_STATUS_OK || status == THALWEG_STATUS_STORAGE); /* a background job may have failed */
    thalweg_partition_free(ticks);
    IS(thalweg_open(argv[1], THALWEG_SMALL, &log), OK);
    IS(thalweg_create(log, "ticks", &ticks), OK);
    IS(thalweg_appender_open(ticks, 0, &appender), OK);
    value[0] = missing_from;
    IS(thalweg_appender_append(appender, value, sizeof value, NULL), OK);
    IS(thalweg_appender_close(appender, NULL), OK);

    ThalwegReader *reader;
    ThalwegRecord found;
    IS(thalweg_read(ticks, THALWEG_EARLIEST, &reader), OK);
    for (uint64_t n = 0; n <= missing_from; n++) {
        IS(thalweg_next(reader, -1, &found), OK);
        assert(!memcmp(found.value.data, &n, sizeof n));
    }
    IS(thalweg_next(reader, -1, &found), END);
    thalweg_reader_free(reader);
    thalweg_partition_free(ticks);
    IS(thalweg_close(log), OK);
    return 0;
}
