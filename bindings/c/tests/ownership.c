/* Two directories and one store: a recovery, and both ways out for the directory that has lost the store. */
#include <assert.h>
#include <inttypes.h>
#include <stdio.h>
#include <string.h>
#include <thalweg.h>
#include <unistd.h>

#define FAILS(call, status, words) assert((call) == THALWEG_STATUS_##status && strstr(thalweg_error_message(), words))
#define IS(call, status) assert((call) == THALWEG_STATUS_##status)

static const char *store;
static char lost[100];

static ThalwegStatus open_log(const char *directory, const char *more, ThalwegLog **log) {
    char settings[1000];
    snprintf(settings, sizeof settings, "store=%s tier.upload_age_max_ms=3600000 %s", store, more);
    return thalweg_open_with(directory, THALWEG_SMALL, settings, log);
}

static ThalwegStatus append_at(ThalwegLog *log, uint64_t expected) {
    ThalwegPartition *events;
    uint64_t offset;
    IS(thalweg_create(log, "events", &events), OK);
    ThalwegStatus status = thalweg_append(events, &(ThalwegRecord){.value = {"event", 5}}, 1, &offset);
    assert(status != THALWEG_STATUS_OK || offset == expected);
    thalweg_partition_free(events);
    return status;
}

static void add_loss(void *text, const char *partition, uint64_t start, uint64_t end) {
    sprintf(strchr(text, 0), "%s %" PRIu64 "..%" PRIu64 ";", partition, start, end);
}

static void find_not_owner(void *found, const char *field) {
    *(int *)found |= !strcmp(field, "is_owner=false");
}

static void check_not_owner(ThalwegLog *log) {
    int found = 0;
    FAILS(thalweg_upload(log), NOT_OWNER, "take_over");
    FAILS(append_at(log, 0), NOT_OWNER, "give_up");
    IS(thalweg_store_status(log, find_not_owner, &found), OK);
    assert(found);
}

int main(int argc, char **argv) {
    ThalwegLog *first, *second;
    store = argc > 2 ? argv[2] : "bucket";
    FAILS(thalweg_open_with("second", THALWEG_SMALL, "recover=true", &second), INVALID, "store");
    FAILS(thalweg_open_with("second", THALWEG_READ_ONLY, "store=a recover=true", &second), INVALID, "read-only");

    IS(open_log(argv[1], "", &first), OK);
    IS(append_at(first, 0), OK);
    IS(thalweg_upload(first), OK);
    IS(append_at(first, 1), OK);
    FAILS(open_log("second", "", &second), INVALID, "recover");
    assert(access("second", F_OK) != 0);

    IS(open_log("second", "recover=true tier.recovery_wait_ms=0", &second), OK);
    IS(append_at(second, 1), OK);
    IS(append_at(second, 2), OK);
    IS(thalweg_close(second), OK);

    check_not_owner(first);
    FAILS(thalweg_take_over_store(first, NULL, NULL), INVALID, "callback is null");
    FAILS(thalweg_take_over_store(first, add_loss, lost), NOT_OWNER, "offsets 1..2 of \"events\"");
    IS(thalweg_take_over_store_accepting_loss(first, add_loss, lost), OK);
    assert(!strcmp(lost, "events 1..2;"));
    IS(append_at(first, 3), OK);
    IS(thalweg_close(first), OK);

    IS(open_log("second", "recover=true", &second), OK);
    check_not_owner(second);
    IS(thalweg_give_up_store(second, add_loss, lost), OK);
    assert(!strcmp(lost, "events 1..2;events 0..1;"));
    IS(append_at(second, 3), OK);
    FAILS(thalweg_upload(second), INVALID, "no object store");
    return thalweg_close(second);
}
