"""Compares one append at a time from Python with `append_blocking` from Rust, in alternating rounds."""

import argparse
import json
import subprocess
import tempfile
import time
from statistics import median

import thalweg

TARGET = 1.2


def from_python(directory: str, count: int) -> list[int]:
    value, times = b"x" * 1024, []
    with thalweg.open(directory, settings={"commit.strategy": "dsync"}) as log:
        events = log.partition("events", create=True)
        for _ in range(count):
            start = time.perf_counter_ns()
            events.append(value)
            times.append(time.perf_counter_ns() - start)
    return times


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("rust", help="the binary of the example lone_append")
    parser.add_argument("--on", default=".", help="a folder on the device to measure")
    parser.add_argument("--rounds", type=int, default=9)
    parser.add_argument("--appends", type=int, default=5000, help="in each round")
    arguments = parser.parse_args()
    if min(arguments.rounds, arguments.appends) < 1:
        parser.error("--rounds and --appends must be at least 1")
    ratios = []
    for _ in range(arguments.rounds):
        with tempfile.TemporaryDirectory(dir=arguments.on) as directory:
            output = subprocess.check_output([arguments.rust, directory, str(arguments.appends)])
        with tempfile.TemporaryDirectory(dir=arguments.on) as directory:
            python = median(from_python(directory, arguments.appends))
        rust = median(json.loads(output))
        ratios.append(python / rust)
        print(f"p50: Rust {rust / 1000:.1f} µs, Python {python / 1000:.1f} µs")
    spread = f"{min(ratios):.2f} to {max(ratios):.2f}"
    print(f"Python / Rust: {median(ratios):.2f} ({spread}); target: at most {TARGET}")


if __name__ == "__main__":
    main()
