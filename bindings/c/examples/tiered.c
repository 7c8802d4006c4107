/* Keeps an hour of a partition on disk, and all of it in an object store. */
#include <stdio.h>
#include <thalweg.h>

int main(void) {
    ThalwegLog *log = NULL;
    ThalwegPartition *ticks = NULL;
    int failed = thalweg_open_with("data", 0, "store=bucket", &log)
        || thalweg_create_with(log, "ticks", "tiered=true retention.age_max_ms=3600000", &ticks)
        || thalweg_append(ticks, &(ThalwegRecord){.value = {"101.25", 6}}, 1, NULL);
    thalweg_partition_free(ticks);
    if (thalweg_close(log) || failed) {
        fprintf(stderr, "error: %s\n", thalweg_error_message());
        return 1;
    }
}
