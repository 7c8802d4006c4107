"""The parts of `./tests/run full`, and the Rust tests of each. steps.py names the parts of other steps."""

import os
import subprocess
from pathlib import Path

from areas import RECOVERY

ROOT = Path(__file__).parents[2]
TARGET = Path(os.environ.get("CARGO_TARGET_DIR") or "target").resolve()
#: It has a folder for each part, with a file PASSED if the part's last run has passed.
FULL_RESULTS, PASSED = TARGET / "full-results", "passed"

#: These parts use the test build. A Rust test belongs to the first whose nextest filter matches it.
RUST_PARTS = {
    "planted": "package(thalweg-tests) & test(/^simulated::random_faults::planted::/)",
    "simulation": "package(thalweg-tests) & test(/^simulated::random_faults::/)",
    "aging": "package(thalweg-tests) & test(/^(simulated::year|model|fuzz)::/)",
    "recovery": f"package(thalweg-tests) & {RECOVERY}",
    "crash": "package(thalweg-tests) & test(/^(real_kernel::(power_cuts|kills)|scale|embedding)::/)",
    "replication": "package(thalweg-raft) | package(thalweg-cluster)",
    "seeds": "test(=campaign::seeds::clients_lose_nothing_under_faults)",
    "brokers": "package(thalweg-broker)",
    "workspace": "all()",
}
#: These test the release build, or the binary that --thalweg names.
BINARY_PARTS = [
    "clients", "operations", "failover", "modes", "transactions", "banks", "upgrade", "guest", "installed",
    "arm",
]
#: These have their own builds. They come last, because `features` and `packages` replace the debug binary.
BUILDING_PARTS = ["dependencies", "features", "packages"]
PARTS = ["lint", *RUST_PARTS, *BINARY_PARTS, *BUILDING_PARTS]
#: The building parts are due after a change to one of these files.
PACKAGING = [
    "*Cargo.toml", "Cargo.lock", "*/build.rs", "*pyproject.toml", "rust-toolchain.toml", "bindings/c/install",
    "raft/tests/outside", "tests/compat/unlocked.py", "tests/release/packages", "tests/release/advisories",
    ".cargo/audit.toml",
]
#: Our own version changes after every release. That of a dependency also changes a checksum in Cargo.lock.
VERSION_LINE = "^(thalweg[a-z-]* = .*)?version = "


def has_packaging_changed(root: Path = ROOT) -> bool:
    """Since the last release, whose stored data is named after its commit. True if git cannot tell."""
    def git(*arguments: str) -> str:
        return subprocess.check_output(["git", *arguments], cwd=root, stderr=subprocess.DEVNULL, text=True)

    releases = [path.name.removesuffix(".tar.xz") for path in root.glob("tests/golden/released/*.tar.xz")]
    try:
        last = git("rev-list", "--topo-order", "--max-count=1", *releases, "--").strip()
        return bool(git("diff", "--unified=0", f"-I{VERSION_LINE}", last, "--", *PACKAGING))
    except (OSError, subprocess.CalledProcessError):
        return True


def due_parts() -> list[str]:
    """The parts that `./tests/run full` runs, and that a release needs."""
    return PARTS if has_packaging_changed() else [part for part in PARTS if part not in BUILDING_PARTS]


def rust_tests(part: str) -> str:
    """The nextest filter of a part."""
    earlier = list(RUST_PARTS.values())[: list(RUST_PARTS).index(part)]
    return " & not ".join(f"({tests})" for tests in [RUST_PARTS[part], *earlier])
