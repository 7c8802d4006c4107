#!/usr/bin/env python3
"""Checks that the golden files still have every frame and record that a release had.

    tests/compat/frames.py [--release]

The Rust tests compare the code with those files, so they would pass if a change rewrote both. frames.txt has
a hash of each released line. With --release, a passing check adds the new lines.
"""

import hashlib
import sys
from collections.abc import Iterator
from pathlib import Path

import listing
from listing import Fact

LIST = Path(__file__).resolve().with_name("frames.txt")
ROOT = LIST.parents[2]
GOLDEN = """cluster/golden/* raft/tests/golden/*.txt remote/golden/* broker/tests/golden/*.jsonl
    broker/tests/golden/commands.txt broker/tests/golden/producer-snapshot*""".split()


def observe() -> Iterator[Fact]:
    for path in (path for pattern in GOLDEN for path in ROOT.glob(pattern)):
        is_text = path.suffix in (".txt", ".jsonl")
        for frame in path.read_bytes().splitlines() if is_text else [path.read_bytes()]:
            if not (is_text and frame.startswith(b"#")):
                yield str(path.relative_to(ROOT)), hashlib.sha256(frame).hexdigest()[:16]


if __name__ == "__main__":
    sys.exit(listing.check("golden frames", LIST, set(observe()), "--release" in sys.argv))
