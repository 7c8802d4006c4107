#!/usr/bin/env python3
"""Measures how much of what a program sends over a slow uplink ends up in the store.

    unshare -n slow_link.py MINIO MBIT_PER_S [--backlog-mib N] [--runs N] [--run-s S] [--close-s S]

It needs root, `tc`, the Python module, and a network namespace of its own. It adds namespaces for a router
and for MinIO. The router limits both directions with `tbf`, and queues up to `--queue-ms`, as a modem does.
"Sent" counts every frame that leaves the program's host, with headers and retransmissions.
"""

import argparse
import os
import subprocess
import sys
import tempfile
import time
from contextlib import ExitStack, suppress
from pathlib import Path

import thalweg

ENDPOINT = "198.51.100.2:9000"
URL = f"s3://bucket/log?endpoint=http://{ENDPOINT}"


def start(stack: ExitStack, *command: str) -> int:
    process = stack.enter_context(subprocess.Popen(command, stdout=subprocess.DEVNULL))
    stack.callback(process.kill)
    return process.pid


def shell(pid: int, script: str) -> None:
    subprocess.run(["nsenter", "-n", "-t", str(pid), "sh", "-ec", script], check=True)


def connect(stack: ExitStack, mbit_per_s: float, queue_ms: int) -> int:
    """Returns a process in the store's namespace."""
    router, store = (start(stack, "unshare", "-n", "sleep", "infinity") for _ in range(2))
    time.sleep(0.5)
    for link, net, pid in ("near", "192.0.2", os.getpid()), ("far", "198.51.100", store):
        shell(router, f"ip link add name {link} type veth peer name eth0 netns {pid}")
        shell(router, f"ip address add {net}.1/24 dev {link}; ip link set {link} up")
        limit = f"rate {mbit_per_s}mbit burst 16k latency {queue_ms}ms"
        shell(router, f"tc qdisc add dev {link} root tbf {limit}")
        shell(pid, f"ip address add {net}.2/24 dev eth0; ip link set eth0 gso_max_segs 1 up")
        shell(pid, f"ip link set lo up; ip route add default via {net}.1")
    shell(router, "echo 1 > /proc/sys/net/ipv4/ip_forward")
    return store


def sent_bytes() -> int:
    return int(Path("/proc/self/net/dev").read_text().split("eth0:")[1].split()[8])


def run(directory: str, args: argparse.Namespace, backlog_mib: int) -> None:
    """Runs in a process of its own, whose exit ends its transfers."""
    log = thalweg.open(directory, store=URL)
    partition = log.partition("p", create=True, settings={"tiered": True})
    for _ in range(backlog_mib * 64):
        partition.append(os.urandom(16 << 10))
    time.sleep(args.run_s)
    with suppress(thalweg.UnavailableError):
        log.close(args.close_s)


def stored_bytes() -> int:
    with thalweg.open_archive(URL) as archive:
        return archive.partition("p").describe().end_offset * (16 << 10) if archive.partitions() else 0


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("minio")
    parser.add_argument("mbit_per_s", type=float)
    parser.add_argument("--backlog-mib", type=int, default=96)
    parser.add_argument("--runs", type=int, default=1)
    parser.add_argument("--run-s", type=float, default=0)
    parser.add_argument("--close-s", type=float)
    parser.add_argument("--queue-ms", type=int, default=500)
    parser.add_argument("--read", action="store_true", help="then read all records from the store")
    parser.add_argument("--child", nargs=2, help=argparse.SUPPRESS)
    args = parser.parse_args()
    if args.child:
        return run(args.child[0], args, int(args.child[1]))
    if Path("/proc/self/net/route").read_text().count("\n") > 1:
        sys.exit("run this in a new network namespace, with `unshare -n`")
    for name in [name for name in os.environ if name.upper().endswith("_PROXY") or name.startswith("AWS_")]:
        del os.environ[name]
    os.environ.update(AWS_ACCESS_KEY_ID="minioadmin", AWS_SECRET_ACCESS_KEY="minioadmin", MINIO_UPDATE="off")
    with ExitStack() as stack:
        folder = stack.enter_context(tempfile.TemporaryDirectory())
        os.makedirs(f"{folder}/store/bucket")
        enter = ("nsenter", "-n", "-t", str(connect(stack, args.mbit_per_s, args.queue_ms)))
        start(stack, *enter, args.minio, "server", "--quiet", "--address", ENDPOINT, f"{folder}/store")
        time.sleep(5)
        stored = 0
        for number in range(args.runs):
            began, before = time.monotonic(), sent_bytes()
            child = ["--child", f"{folder}/log", str(args.backlog_mib * (number == 0))]
            subprocess.run([sys.executable, *sys.argv, *child], check=True)
            seconds = time.monotonic() - began
            time.sleep(3)  # the kernel still sends what the sockets hold
            sent, new = sent_bytes() - before, stored_bytes() - stored
            stored += new
            print(f"{seconds:.1f} s: {new / 1e6:.2f} MB stored of {sent / 1e6:.2f} MB sent, {new / sent:.0%}")
        if args.read:
            began = time.monotonic()
            with thalweg.open_archive(URL) as archive:
                count = sum(1 for _ in archive.partition("p").read())
            print(f"{time.monotonic() - began:.1f} s: {count * (16 << 10) / 1e6:.2f} MB read")


if __name__ == "__main__":
    main()
