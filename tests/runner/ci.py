"""The Rust tests of `./tests/run ci`, as nextest filters. steps.py marks its other steps."""

import re
import subprocess
from pathlib import Path

import contract

#: Clippy compiles the workspace's crates in place of rustc, so one pass gives the lints and the binaries.
#: A lint does not stop the build: a later step fails on the warnings that Cargo has recorded.
ENVIRONMENT = {"RUSTC_WORKSPACE_WRAPPER": "clippy-driver", "CLIPPY_ARGS": "--cap-lints=warn"}
#: What its Rust tests start.
USES = "kcat minio mkfs.ext4 openssl pkg-config strace xz"
SLOW_TESTS = re.findall(r"^\w\S*", (Path(__file__).parent / "slow-tests").read_text(), re.M)
#: Only their area and the full tier run these.
LEFT_OUT = [
    "test(planted)",
    "test(/^scale::|^scenarios::(weeks|busy_bucket)::/)",
    f"test(/^({'|'.join(SLOW_TESTS)})$/)",
    "test(/^campaign::/)",  # apart from the seeds of the quick tier, it tests the simulator
    "test(/^real_kernel::power_cuts::.*(_xfs_|live_power_cut)/)",  # both need XFS
    "binary(cli) & test(/^(bench|crowd|experiment|probe|soak)::/)",  # they generate load
    "binary_id(thalweg-remote::suites) & test(/azurite|gcs/)",
]


def broker_seed() -> str:
    """Each change to the broker gets new seeds of whole brokers, and a commit always gets the same."""
    tree = subprocess.run(["git", "rev-parse", "HEAD:broker"], capture_output=True, text=True)
    return str(int(tree.stdout[:7], 16)) if tree.returncode == 0 else "7"


def quick_tests() -> str:
    """The tests that `./tests/run` selects."""
    words = re.findall(r"^[^#\s]+", (Path(__file__).parent / "quick-filters").read_text(), re.M)
    wanted = " | ".join(f"test({word})" for word in words if not word.startswith("--skip="))
    skips = [f"not test({word.removeprefix('--skip=')})" for word in words if word.startswith("--skip=")]
    binaries = "(package(thalweg-tests) | package(thalweg-broker)) & kind(test)"
    return " & ".join([binaries, f"({wanted})", *skips])


def other_tests() -> str:
    return " & not ".join([contract.IN_CI, *(f"({tests})" for tests in [quick_tests(), *LEFT_OUT])])
