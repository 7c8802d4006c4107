"""The areas of `./tests/run AREA`, and the Rust tests of each. steps.py names the areas of other steps."""

from dataclasses import dataclass


@dataclass(frozen=True)
class Area:
    packages: str = ""
    #: Cargo's arguments for the test binaries. An area without them has no Rust tests.
    targets: str = ""
    #: A nextest filter, where areas share a binary.
    tests: str = "all()"
    #: What its Rust tests start. Each reports itself as not run if its tool is missing.
    uses: str = ""

    def selection(self, with_etcd: bool) -> list[str]:
        """Cargo's arguments for the packages, with the features of the whole test build."""
        features = ["--features=thalweg-cli/etcd"] if with_etcd else []
        if self is WHOLE:
            return ["--workspace", *features]
        packages = ["thalweg-cli", "thalweg-test-features", *self.packages.split()]
        return [*(f"--package={name}" for name in packages), *features]


SIMULATION = "binary(suites) & test(/^(simulated::random_faults|model|fuzz)::/)"
RECOVERY = (
    "binary(suites) & test(/^(simulated::(power_cuts|corruption|scenarios)|real_kernel::directories)::/)"
)
CRASH = "binary(suites) & test(/^(real_kernel::(power_cuts|kills)|scale)::/)"
AREAS = {
    "io": Area("thalweg-io", "--lib --test suites"),
    "engine": Area(
        "thalweg thalweg-tests", "--lib --test suites", f"not ({SIMULATION} | {RECOVERY} | {CRASH})", "strace"
    ),
    "simulation": Area("thalweg-tests", "--test suites", SIMULATION),
    "recovery": Area("thalweg-tests", "--test suites", RECOVERY),
    "crash": Area("thalweg-tests", "--test suites", CRASH, "mkfs.ext4 mkfs.xfs"),
    "raft": Area("thalweg-raft", "--lib --test raft", uses="xz"),
    "remote": Area("thalweg-remote", "--lib --test suites --test device", uses="etcd stores strace xz"),
    "cluster": Area("thalweg-cluster", "--lib --test replication"),
    "broker": Area("thalweg-broker", "--lib --test suites --test simulation"),
    "cli": Area("", "--bin thalweg --test cli", uses="etcd kcat openssl strace xz"),
    "tuning": Area("thalweg-tuning", "--lib"),
    "bindings": Area("thalweg-c thalweg-python", "--test programs", uses="pkg-config"),
    "bench": Area("thalweg-bench", "--lib --test cli", "not binary(cli) | test(/^bench::/)"),
    "clients": Area(),
    "transactions": Area(),
    "operations": Area(),
    "groups": Area(),
    "failover": Area(),
    "modes": Area(),
    "deploy": Area(),
    "compat": Area("thalweg-python"),
}
WHOLE = Area(targets="--tests", uses=" ".join(area.uses for area in AREAS.values()))
