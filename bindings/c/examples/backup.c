#include <inttypes.h>
#include <stdio.h>
#include <stdlib.h>
#include <thalweg.h>

static void check(ThalwegStatus status) {
    if (status < 0) {
        fprintf(stderr, "error: %s\n", thalweg_error_message());
        exit(1);
    }
}

static void warn(void *stream, ThalwegSeverity severity, const char *message) {
    fprintf(stream, "%s: %s\n", severity == THALWEG_SEVERITY_ERROR ? "error" : "warning", message);
}

static int show(void *stream, const ThalwegBackupProgress *progress) {
    uint64_t done = progress->copied_bytes + progress->linked_bytes + progress->reused_bytes;
    fprintf(stream, "%" PRIu64 " of %" PRIu64 " bytes\n", done, progress->total_bytes);
    return 0; /* anything else cancels */
}

static uint64_t pay(ThalwegLog *log) {
    ThalwegPartition *payments;
    uint64_t offset;
    check(thalweg_create(log, "payments", &payments));
    check(thalweg_append(payments, &(ThalwegRecord){.value = {"paid", 4}}, 1, &offset));
    thalweg_partition_free(payments);
    return offset;
}

int main(void) {
    ThalwegLog *log;
    check(thalweg_on_warning(warn, stderr));
    check(thalweg_open("ledger", 0, &log));
    pay(log);
    check(thalweg_backup(log, "ledger-backup", show, stderr));
    pay(log); /* not in the backup */
    check(thalweg_close(log));

    /* A restore needs an empty place, so that it destroys nothing. */
    if (rename("ledger", "ledger-damaged")) {
        perror("rename");
        return 1;
    }
    check(thalweg_restore("ledger-backup", "ledger", show, stderr));
    check(thalweg_open("ledger", 0, &log));
    printf("the restored log continues at offset %" PRIu64 "\n", pay(log));
    check(thalweg_close(log));
    return 0;
}
