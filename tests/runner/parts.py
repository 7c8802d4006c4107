"""The parts of `./tests/run full`, and the Rust tests of each. steps.py names the parts of other steps."""

import os
from pathlib import Path

TARGET = Path(os.environ.get("CARGO_TARGET_DIR") or "target").resolve()
#: It has a folder for each part, with a file PASSED if the part's last run has passed.
FULL_RESULTS, PASSED = TARGET / "full-results", "passed"

BROKER_SEEDS = "test(=campaign::seeds::clients_lose_nothing_under_faults)"
#: These parts use the test build. A Rust test belongs to the first whose nextest filter matches it.
RUST_PARTS = {
    "planted": "package(thalweg-tests) & test(/^sim::planted::/)",
    "simulation": "package(thalweg-tests) & test(/^sim::/)",
    "aging": "package(thalweg-tests) & test(/^(year|model|fuzz)::/)",
    "recovery": "package(thalweg-tests) & test(/^(recovery|failures)::/)",
    "crash": "package(thalweg-tests) & test(/^(crash|kills|scale|embedding)::/)",
    "replication": "package(thalweg-raft) | package(thalweg-cluster)",
    "seeds": BROKER_SEEDS,
    "brokers": "package(thalweg-broker)",
    "workspace": "all()",
}
BANKS = {f"bank-{kind}": kind for kind in ("cluster", "single", "stateless")}
#: These test the release build, or the binary that --thalweg names.
BINARY_PARTS = [
    "clients", "operations", "failover", "modes", "transactions", *BANKS, "upgrade", "guest", "installed",
]
#: These have their own builds. They come last, because `features` and `packages` replace the debug binary.
BUILDING_PARTS = ["dependencies", "features", "packages"]
PARTS = [*RUST_PARTS, *BINARY_PARTS, *BUILDING_PARTS]


def rust_tests(part: str) -> str:
    """The nextest filter of a part."""
    earlier = list(RUST_PARTS.values())[: list(RUST_PARTS).index(part)]
    return " & not ".join(f"({tests})" for tests in [RUST_PARTS[part], *earlier])
