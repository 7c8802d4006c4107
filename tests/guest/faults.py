"""What can be wrong with a host, in the words of its shell. Each is what one check of doctor is about."""

from typing import NamedTuple

CONFIG = "commit.strategy = \"dsync\"\nwal.file_bytes = 4194304\n"
#: The default cache shrinks to fit a memory limit.
LARGE_CACHE = "cache.bytes = 67108864"
QUEUE = "/sys/block/nvme0n1/queue"
#: Of the two cores that doctor may use, the shard takes this one, which the disk interrupts.
CORE = "/sys/devices/system/cpu/cpu3"
HUGE = "/sys/kernel/mm/transparent_hugepage"
CLOCK = "/sys/devices/system/clocksource/clocksource0/current_clocksource"

#: What `doctor --fix` mends: the check, its file, a value that is right and one that is not, and what is found then.
SETTINGS = [
    ("scheduler", f"{QUEUE}/scheduler", "none", "mq-deadline", "nvme0n1: mq-deadline"),
    ("write-back-throttling", f"{QUEUE}/wbt_lat_usec", "2000", "0", "off"),
    ("completion-core", f"{QUEUE}/rq_affinity", "1", "0", "wherever the interrupt is"),
    ("io-timeout", f"{QUEUE}/io_timeout", "3600000", "30000", "nvme0n1: 30 s"),
    ("frequency", f"{CORE}/cpufreq/scaling_governor", "performance", "schedutil", "schedutil on 3"),
    ("idle-states", f"{CORE}/cpuidle/state2/disable", "1", "0", "C2 allowed"),
    ("huge-pages", f"{HUGE}/enabled", "madvise", "never", "never"),
    ("huge-page-defrag", f"{HUGE}/defrag", "madvise", "always", "always"),
    ("swappiness", "/proc/sys/vm/swappiness", "1", "60", "60"),
    ("dirty-pages", "/proc/sys/vm/dirty_background_ratio", "1", "90", " GiB"),
    ("zone-reclaim", "/proc/sys/vm/zone_reclaim_mode", "0", "1", "avoided"),
    ("numa-balancing", "/proc/sys/kernel/numa_balancing", "0", "1", "on"),
    # A file of the host's says 100, and nobody else looks at this one.
    ("kept-settings", "/proc/sys/vm/vfs_cache_pressure", "100", "50", "vm.vfs_cache_pressure is 50"),
    # Last: the guest is slower with it.
    ("clock-source", CLOCK, "tsc", "hpet", "hpet"),
]

#: Makes a host of which all is well: a log, on a disk that says it is Amazon's, and swap.
PREPARE = f"""set -e
mount -t cgroup2 cgroup /sys/fs/cgroup
echo "+cpu +memory +io" > /sys/fs/cgroup/cgroup.subtree_control
mkdir -p /nvme /virtio /etc/tmpfiles.d /etc/udev/rules.d
mount -t ext4 /dev/nvme0n1 /nvme
mount -t ext4 /dev/vda /virtio
mount --bind /etc/model {QUEUE}/../device/model
fallocate -l 16M /nvme/swap
mkswap /nvme/swap
swapon /nvme/swap
for core in /sys/devices/system/cpu/cpu?; do
    echo performance > $core/cpufreq/scaling_governor
    echo 1 > $core/cpuidle/state2/disable
done
{{ cat /etc/thalweg.toml; echo 'prepare_log = true'; }} > /run/prepared.toml
THALWEG_DATA_DIR=/nvme/log THALWEG_CONFIG=/run/prepared.toml thalweg log create a
"""


def put(values):
    """Writes a value into each file."""
    return "".join(f"echo '{value}' > {path}\n" for path, value in values)


RIGHT = put((path, right) for _, path, right, _, _ in SETTINGS)
WRONG = put((path, wrong) for _, path, _, wrong, _ in SETTINGS)


class Fault(NamedTuple):
    """Something that `doctor --fix` leaves to a person."""

    #: The checks that are not content, and what the first of them has found.
    checks: str
    found: str
    #: Run in the shell that doctor is started from: what is of the process ends with that.
    script: str
    #: Takes back what does not.
    back: str = ""
    verdict: str = "warn"


def in_group(file, value):
    """A control group with one limit, and the shell in it."""
    group = f"/sys/fs/cgroup/log-{file}"
    return f"mkdir -p {group}; echo {value} > {group}/{file}; echo $$ > {group}/cgroup.procs"


def polling(queues):
    """Sets queues of the NVMe disk aside for who polls it."""
    return f"echo {queues} > /sys/module/nvme/parameters/poll_queues; echo 1 > /sys/class/nvme/nvme0/reset_controller"


FAULTS = [
    Fault("io-uring", "can't be used", "sysctl -w kernel.io_uring_disabled=2", "sysctl -w kernel.io_uring_disabled=0"),
    Fault("memlock", "64 KiB", """ulimit -l 64
        thalweg() { setpriv --bounding-set=-ipc_lock --inh-caps=-ipc_lock /usr/bin/thalweg "$@"; }"""),
    Fault("open-files", "1024", "ulimit -Sn 1024"),
    Fault("cpu-quota", "1.0 cores", in_group("cpu.max", "100000 100000")),
    Fault("memory-limit", "32 MiB", f"""echo '{LARGE_CACHE}' > /run/large.toml
        export THALWEG_CONFIG=/run/large.toml; {in_group("memory.max", 32 << 20)}""", verdict="fail"),
    Fault("io-limit", "wbps=1073741824", in_group("io.max", "$(cat /sys/block/nvme0n1/dev) wbps=1073741824")),
    # Behind the file system. Busybox has a command of that name, which can do less.
    Fault("neighbours", "written per second", """setsid taskset -c 0 sh -c '
        while /usr/bin/blkdiscard --force --zeroout --offset 2G /dev/nvme0n1; do :; done' 2> /dev/null &
        echo $! > /run/neighbour""", "kill -- -$(cat /run/neighbour)"),
    Fault("poll-queues", "1 of 2, for 2 cores", polling(1), polling(0)),
    Fault("file-system", "tmpfs on /memory", """mkdir -p /memory; mount -t tmpfs tmpfs /memory
        export THALWEG_DATA_DIR=/memory/log""", "umount /memory", "fail"),
    Fault("mount-options", "nobarrier", "mount -o remount,nobarrier /nvme", "mount -o remount,barrier=1 /nvme", "fail"),
    Fault("free-space", "MiB of 1.9 GiB", """free=$(df -m /nvme | awk 'NR == 2 {print $4}')
        fallocate -l $((free - 30))M /nvme/full""", "rm /nvme/full", "fail"),
    Fault("pre-written", "missing", """export THALWEG_DATA_DIR=/nvme/sparse; cp -r /nvme/log /nvme/sparse
        for file in $(find /nvme/sparse/shard-0 -size +4095k); do truncate -s 0 $file; truncate -s 4M $file; done""",
          "rm -r /nvme/sparse"),
    Fault("siblings", "2, 3 share a physical core", """echo 'shards = 2' > /run/two.toml
        export THALWEG_CONFIG=/run/two.toml THALWEG_DATA_DIR=/nvme/another"""),
    Fault("isolation disk-node", "2, 3", "taskset -pc 0,1 $$"),
    Fault("time-sync", "on its own", "adjtimex --status 65"),
    Fault("unit", "forbids io_uring", """mkdir /etc/systemd/system/thalweg.service.d
        echo 'SystemCallFilter=~@aio' > /etc/systemd/system/thalweg.service.d/safe.conf""",
          "rm -r /etc/systemd/system/thalweg.service.d"),
]
