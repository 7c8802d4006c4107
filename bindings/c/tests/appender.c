/* An appender: every kind of record past a restart, bad input, a waiting thread, fork, and its ends. */
#define _DEFAULT_SOURCE
#include <assert.h>
#include <pthread.h>
#include <string.h>
#include <sys/wait.h>
#include <thalweg.h>
#include <unistd.h>

#define FAILS(call, status, words) assert((call) == THALWEG_STATUS_##status && strstr(thalweg_error_message(), words))
#define IS(call, status) assert((call) == THALWEG_STATUS_##status)
#define COUNT 20000

static ThalwegLog *db;
static ThalwegPartition *ticks;
static ThalwegAppender *appender;
static const ThalwegHeader headers[] = {{{"venue", 5}, {"XPAR", 4}}, {{"h", 1}, {NULL, 0}}};
static const ThalwegRecord full = {{"k", 1}, {"full", 4}, headers, 2, 7, 0};

static void open_log(const char *directory) {
    IS(thalweg_open(directory, THALWEG_SMALL, &db), OK);
    IS(thalweg_create(db, "ticks", &ticks), OK);
}

static void use_partition(const char *name) {
    thalweg_partition_free(ticks);
    IS(thalweg_create(db, name, &ticks), OK);
    IS(thalweg_appender_open(ticks, 4096, &appender), OK);
}

static int equals(ThalwegBytes bytes, const char *text) {
    return bytes.data && bytes.len == strlen(text) && !memcmp(bytes.data, text, bytes.len);
}

static void *confirm(void *durability) {
    uint64_t end;
    IS(thalweg_durability_wait(durability, COUNT / 2, 120000, &end), OK);
    IS(thalweg_durability_wait(durability, COUNT - 1, -1, &end), OK);
    assert(end == COUNT && thalweg_durability_end(durability) == COUNT);
    FAILS(thalweg_durability_wait(durability, COUNT, -1, NULL), CLOSED, "appender was closed");
    return NULL;
}

static void write_all(void) {
    uint64_t offset;
    void *value;
    pthread_t thread;
    ThalwegDurability *durability;
    IS(thalweg_append(ticks, &full, 1, NULL), OK);
    IS(thalweg_appender_open(ticks, 4096, &appender), OK);
    assert(thalweg_appender_end(appender) == 1 && thalweg_appender_durable_end(appender) == 1);
    IS(thalweg_appender_durability(appender, &durability), OK);
    IS(thalweg_durability_wait(durability, 0, 0, NULL), OK);
    IS(thalweg_durability_wait(durability, 1, 1, NULL), AGAIN);
    assert(!pthread_create(&thread, NULL, confirm, durability));
    IS(thalweg_appender_append_record(appender, &full, NULL), OK);
    IS(thalweg_appender_try_append_record(appender, &full, NULL), OK);
    IS(thalweg_appender_claim(appender, &full, 200, &value), OK);
    memcpy(value, "full", 4);
    IS(thalweg_appender_publish(appender, 4, &offset), OK);
    assert(offset == 3);
    IS(thalweg_appender_try_claim(appender, NULL, 0, &value), OK);
    IS(thalweg_appender_publish(appender, 0, NULL), OK);
    IS(thalweg_appender_try_append(appender, NULL, 0, NULL), OK);
    for (uint64_t n = 6; n < COUNT; n++) {
        IS(thalweg_appender_append(appender, &n, sizeof n, &offset), OK);
        assert(offset == n);
    }
    IS(thalweg_appender_flush(appender, &offset), OK);
    assert(offset == COUNT && thalweg_appender_durable_end(appender) == COUNT);
    IS(thalweg_appender_close(appender, NULL), OK);
    assert(!pthread_join(thread, NULL));
    thalweg_durability_free(durability);
}

/* Closing the log stores the buffer, and ends the appender. */
static void restart(const char *directory) {
    uint64_t last = COUNT, end;
    IS(thalweg_appender_open(ticks, 0, &appender), OK);
    IS(thalweg_appender_append(appender, &last, sizeof last, NULL), OK);
    IS(thalweg_close(db), OK);
    FAILS(thalweg_appender_append(appender, "late", 4, NULL), CLOSED, "closed");
    IS(thalweg_appender_close(appender, &end), OK);
    assert(end == COUNT + 1);
    FAILS(thalweg_appender_open(ticks, 0, &appender), CLOSED, "closed");
    thalweg_partition_free(ticks);
    open_log(directory);
}

static void read_all(void) {
    ThalwegReader *reader;
    ThalwegRecord found;
    IS(thalweg_read(ticks, THALWEG_EARLIEST, &reader), OK);
    for (uint64_t n = 0; n <= COUNT; n++) {
        IS(thalweg_next(reader, -1, &found), OK);
        if (n < 4) {
            assert(equals(found.key, "k") && equals(found.value, "full") && found.timestamp_ms == 7);
            assert(found.header_count == 2 && equals(found.headers[0].value, "XPAR"));
            assert(equals(found.headers[1].name, "h") && !found.headers[1].value.data);
        } else {
            assert(!found.key.data && !found.header_count && found.timestamp_ms > 7);
            assert(n == 4 ? equals(found.value, "") : n == 5 ? !found.value.data : !memcmp(found.value.data, &n, 8));
        }
    }
    IS(thalweg_next(reader, -1, &found), END);
    thalweg_reader_free(reader);
}

static void bad_input(void) {
    static char large[3000];
    ThalwegAppender *second;
    void *value;
    use_partition("bad");
    FAILS(thalweg_appender_open(ticks, 0, &second), LOCKED, "has an appender");
    FAILS(thalweg_appender_open(ticks, 1, &second), INVALID, "4 KiB");
    FAILS(thalweg_appender_open(NULL, 0, &second), INVALID, "partition is null");
    FAILS(thalweg_append(ticks, &full, 1, NULL), LOCKED, "has an appender");
    FAILS(thalweg_appender_append(NULL, "x", 1, NULL), INVALID, "appender is null");
    FAILS(thalweg_appender_append(appender, NULL, 1, NULL), INVALID, "null pointer");
    FAILS(thalweg_appender_append(appender, large, sizeof large, NULL), INVALID, "\"bad\"");
    FAILS(thalweg_appender_append_record(appender, NULL, NULL), INVALID, "record is null");
    ThalwegRecord nameless = {.headers = &(ThalwegHeader){.value = {"x", 1}}, .header_count = 1};
    FAILS(thalweg_appender_append_record(appender, &nameless, NULL), INVALID, "name is null");
    FAILS(thalweg_appender_claim(appender, NULL, 1, NULL), INVALID, "value is null");
    FAILS(thalweg_appender_claim(appender, NULL, SIZE_MAX, &value), INVALID, "limit");
    assert(!second && !value);
    FAILS(thalweg_appender_publish(appender, 0, NULL), INVALID, "claim");
    IS(thalweg_configure(ticks, "compact=true"), OK);
    FAILS(thalweg_appender_append(appender, "x", 1, NULL), INVALID, "needs a key");
    FAILS(thalweg_durability_wait(NULL, 0, -1, NULL), INVALID, "null");
    assert(thalweg_appender_end(appender) == 0 && thalweg_appender_end(NULL) == 0);
    IS(thalweg_appender_close(NULL, NULL), OK);

    /* A freed appender's records come before later appends. */
    uint64_t offset;
    IS(thalweg_appender_append_record(appender, &full, NULL), OK);
    thalweg_appender_free(appender);
    IS(thalweg_append(ticks, &full, 1, &offset), OK);
    assert(offset == 1);
}

static void deletion(void) {
    use_partition("deleted");
    IS(thalweg_delete(db, "deleted"), OK);
    FAILS(thalweg_appender_append(appender, "x", 1, NULL), NOT_FOUND, "deleted");
    thalweg_appender_free(appender);
}

#ifdef __SANITIZE_ADDRESS__
int __sanitizer_install_malloc_and_free_hooks(void (*)(const volatile void *, size_t), void (*)(const volatile void *));
static _Thread_local size_t allocator_calls;

static void on_free(const volatile void *memory) {
    (void)memory;
    allocator_calls++;
}

static void on_malloc(const volatile void *memory, size_t size) {
    (void)size;
    on_free(memory);
}

static void no_allocation(void) {
    void *value;
    assert(__sanitizer_install_malloc_and_free_hooks(on_malloc, on_free));
    use_partition("counted");
    assert(allocator_calls > 0);
    allocator_calls = 0;
    while (thalweg_appender_try_append_record(appender, &full, NULL) == THALWEG_STATUS_OK) {}
    assert(strstr(thalweg_error_message(), "buffer is full"));
    ThalwegStatus status;
    while ((status = thalweg_appender_try_append(appender, "x", 1, NULL)) == THALWEG_STATUS_OK) {}
    IS(status, FULL);
    for (int n = 0; n < 1000; n++) {
        IS(thalweg_appender_append_record(appender, &full, NULL), OK);
        IS(thalweg_appender_claim(appender, &full, 8, &value), OK);
        IS(thalweg_appender_publish(appender, 0, NULL), OK);
    }
    assert(allocator_calls == 0);
    FAILS(thalweg_appender_flush(NULL, NULL), INVALID, "appender is null");
    IS(thalweg_appender_close(appender, NULL), OK);
}
#else
static void forked_child(void) {
    int status;
    uint64_t end;
    use_partition("forked");
    IS(thalweg_appender_append(appender, "before", 6, NULL), OK);
    if (fork() == 0) {
        FAILS(thalweg_appender_append(appender, "child", 5, NULL), CLOSED, "forked");
        FAILS(thalweg_appender_close(appender, NULL), CLOSED, "forked");
        _exit(0);
    }
    assert(wait(&status) > 0 && status == 0);
    IS(thalweg_appender_append(appender, "after", 5, NULL), OK);
    IS(thalweg_appender_close(appender, &end), OK);
    assert(end == 2);
}
#endif

int main(int argc, char **argv) {
    assert(argc == 2);
    open_log(argv[1]);
    write_all();
    restart(argv[1]);
    read_all();
    bad_input();
    deletion();
#ifdef __SANITIZE_ADDRESS__
    no_allocation();
#else
    forked_child();
#endif
    thalweg_partition_free(ticks);
    IS(thalweg_close(db), OK);
    return 0;
}
