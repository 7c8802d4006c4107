// A disk in memory with a chosen latency and limits. It is one file, mounted through FUSE, for a loop device.
//
//   volume FILE GIB LATENCY_US FLUSH_US IOPS MB_PER_S BURST_US SPREAD
//
// A transfer first takes its tokens from two buckets, one of operations and one of bytes, and completes
// LATENCY_US later, so transfers overlap. Flushes complete one after the other. Both times are medians of
// log-normal distributions whose sigma is SPREAD, so a transfer may overtake an earlier one.
// One thread does it all: it moves the data at once, and delays only the reply.
#define _GNU_SOURCE
#define FUSE_USE_VERSION 34
#include <errno.h>
#include <fuse_lowlevel.h>
#include <math.h>
#include <poll.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/mman.h>
#include <sys/prctl.h>
#include <time.h>

// Cloud volumes count one operation for each so many bytes of a request.
#define OPERATION_BYTES (256 << 10)
// More than the kernel sends at once.
#define QUEUE_LENGTH 4096

enum kind { READ, WRITE, FLUSH };

struct reply {
    fuse_req_t request;
    enum kind kind;
    off_t offset;
    size_t length;
    double due;
};

// Sorted by `due`.
struct queue {
    struct reply replies[QUEUE_LENGTH];
    size_t first, end;
};

// A token bucket, whose level is negative while requests wait for it.
struct bucket {
    double per_second, level, updated;
};

static char *memory;
static off_t size;
static double latency, flush_time, burst, spread, last_flush_due;
static struct bucket operations, bytes;
static struct queue transfers, flushes;

static double seconds(void) {
    struct timespec now;
    clock_gettime(CLOCK_MONOTONIC, &now);
    return now.tv_sec + now.tv_nsec / 1e9;
}

// Returns how long the request has to wait for its tokens.
static double take(struct bucket *bucket, double tokens, double now) {
    double refilled = bucket->level + (now - bucket->updated) * bucket->per_second;
    bucket->level = fmin(refilled, burst * bucket->per_second) - tokens;
    bucket->updated = now;
    return fmax(0, -bucket->level) / bucket->per_second;
}

// The seed is fixed, so each run draws the same sequence. This is Marsaglia's polar method.
static double standard_normal(void) {
    static unsigned short state[3] = {0x7468, 0x616c, 0x7765};
    for (;;) {
        double x = 2 * erand48(state) - 1, y = 2 * erand48(state) - 1, square = x * x + y * y;
        if (square > 0 && square < 1) return x * sqrt(-2 * log(square) / square);
    }
}

static double around(double median) {
    return median * exp(spread * standard_normal());
}

static void push(struct queue *queue, struct reply reply) {
    if (queue->end - queue->first == QUEUE_LENGTH) {
        fuse_reply_err(reply.request, EIO);
        return;
    }
    size_t at = queue->end++;
    for (; at > queue->first && queue->replies[(at - 1) % QUEUE_LENGTH].due > reply.due; at--)
        queue->replies[at % QUEUE_LENGTH] = queue->replies[(at - 1) % QUEUE_LENGTH];
    queue->replies[at % QUEUE_LENGTH] = reply;
}

static void delay_transfer(fuse_req_t request, enum kind kind, off_t offset, size_t length) {
    double now = seconds();
    double wait = fmax(take(&operations, ceil((double)length / OPERATION_BYTES), now), take(&bytes, length, now));
    push(&transfers, (struct reply){request, kind, offset, length, now + wait + around(latency)});
}

// Sends the replies that are due, and returns when the next one is.
static double send_due(struct queue *queue) {
    for (; queue->first < queue->end; queue->first++) {
        struct reply *reply = &queue->replies[queue->first % QUEUE_LENGTH];
        if (reply->due > seconds()) return reply->due;
        if (reply->kind == READ) fuse_reply_buf(reply->request, memory + reply->offset, reply->length);
        else if (reply->kind == WRITE) fuse_reply_write(reply->request, reply->length);
        else fuse_reply_err(reply->request, 0);
    }
    return INFINITY;
}

static size_t within_disk(off_t offset, size_t length) {
    if (offset >= size) return 0;
    return length < (size_t)(size - offset) ? length : (size_t)(size - offset);
}

static void start(void *unused, struct fuse_conn_info *connection) {
    connection->max_background = connection->congestion_threshold = 512;
}

static void describe(fuse_req_t request, fuse_ino_t inode, struct fuse_file_info *file) {
    fuse_reply_attr(request, &(struct stat){.st_mode = S_IFREG | 0600, .st_nlink = 1, .st_size = size}, 1e6);
}

static void read_blocks(fuse_req_t request, fuse_ino_t inode, size_t length, off_t offset,
                        struct fuse_file_info *file) {
    delay_transfer(request, READ, offset, within_disk(offset, length));
}

static void write_blocks(fuse_req_t request, fuse_ino_t inode, const char *data, size_t length, off_t offset,
                         struct fuse_file_info *file) {
    length = within_disk(offset, length);
    delay_transfer(request, WRITE, offset, length);
    memcpy(memory + offset, data, length);
}

static void flush_cache(fuse_req_t request, fuse_ino_t inode, int data_only, struct fuse_file_info *file) {
    last_flush_due = fmax(last_flush_due, seconds()) + around(flush_time);
    push(&flushes, (struct reply){.request = request, .kind = FLUSH, .due = last_flush_due});
}

static void serve(struct fuse_session *session) {
    struct fuse_buf buffer = {0};
    struct pollfd device = {.fd = fuse_session_fd(session), .events = POLLIN};
    while (!fuse_session_exited(session)) {
        double wait = fmin(fmin(send_due(&transfers), send_due(&flushes)) - seconds(), 0.5);
        if (ppoll(&device, 1, &(struct timespec){.tv_nsec = fmax(wait, 0) * 1e9}, NULL) <= 0) continue;
        int received = fuse_session_receive_buf(session, &buffer);
        if (received > 0) fuse_session_process_buf(session, &buffer);
        else if (received != -EINTR && received != -EAGAIN) return;
    }
}

int main(int count, char **arguments) {
    if (count != 9) {
        fputs("usage: volume FILE GIB LATENCY_US FLUSH_US IOPS MB_PER_S BURST_US SPREAD\n", stderr);
        return 2;
    }
    size = atoll(arguments[2]) << 30;
    latency = atof(arguments[3]) / 1e6;
    flush_time = atof(arguments[4]) / 1e6;
    operations.per_second = atof(arguments[5]);
    bytes.per_second = atof(arguments[6]) * 1e6;
    burst = atof(arguments[7]) / 1e6;
    spread = atof(arguments[8]);
    // A page fault must not add to a transfer's time.
    memory = mmap(NULL, size, PROT_READ | PROT_WRITE, MAP_PRIVATE | MAP_ANONYMOUS | MAP_POPULATE, -1, 0);
    if (memory == MAP_FAILED) {
        perror("volume: the disk's memory");
        return 1;
    }
    prctl(PR_SET_TIMERSLACK, 1);
    struct fuse_lowlevel_ops handlers = {
        .init = start, .getattr = describe, .read = read_blocks, .write = write_blocks, .fsync = flush_cache};
    struct fuse_args options = FUSE_ARGS_INIT(1, arguments);
    struct fuse_session *session = fuse_session_new(&options, &handlers, sizeof handlers, NULL);
    if (session == NULL || fuse_session_mount(session, arguments[1]) != 0) return 1;
    serve(session);
    return 0;
}
