"""Every step of ./tests/run."""

import os
import shlex
import shutil
from collections.abc import Iterator
from dataclasses import replace
from pathlib import Path

import contract
from areas import AREAS, WHOLE, Area
from schedule import Step

TARGET = Path(os.environ.get("CARGO_TARGET_DIR") or "target").resolve()
THALWEG = TARGET / "debug/thalweg"
#: The one that has the Kafka clients.
PYTHON = f"{TARGET}/clients/venv/bin/python3"
WITH_MODULE = ("bindings/python/tests/with-module", f"{TARGET}/debug")
BROKER_SEEDS = "test(=campaign::seeds::clients_lose_nothing_under_faults)"
#: Name, area, and script with its arguments. Each of these runs several deployments or clients at once.
HEAVY_CLIENT_SUITES = [
    ("storage modes", "modes", "modes.py"),
    ("transactions", "transactions", "transactions.py"),
    ("operating a cluster", "operations", "cluster_operations.py"),
    ("Kafka clients [cluster]", "failover", "certify.py --cluster"),
    ("Kafka clients", "clients", "certify.py"),
]
CLIENT_SUITES = [
    ("a cluster under faults", "failover", "cluster.py"),
    ("the consumer group protocol", "groups", "consumer_protocol.py"),
    ("tiered topics", "modes", "tiered.py"),
    ("kill -9 under Kafka clients", "failover", "kills.py"),
    ("tokens and client certificates", "clients", "authentication.py"),
    ("quotas and __consumer_offsets", "groups", "quotas_and_offsets.py"),
]


class Steps:
    def __init__(self, tier: str, area: Area, scratch: Path) -> None:
        self.tier, self.area, self.scratch = tier, area, scratch
        self.full = ["--full"] if tier == "full" else []

    def cargo(self, command: str, *arguments: str) -> list[str]:
        return ["cargo", *command.split(), *self.area.selection(), *arguments]

    def build(self, with_binary: bool) -> Step:
        if self.area is WHOLE:
            return Step("build", self.cargo("test", "--no-run"))
        # `--examples` also gives the binary the features of the test build.
        commands = [self.cargo("build", "--examples", *["--bin=thalweg"] * with_binary)]
        if self.area.targets:
            commands.insert(0, self.cargo("test", "--no-run", *self.area.targets.split()))
        return Step("build", ["sh", "-c", " && ".join(map(shlex.join, commands))])

    def installs(self) -> dict[str, Step]:
        return {
            "arrow": Step("install Arrow libraries", ["bindings/python/tests/install", TARGET / "arrow"]),
            "clients": Step("install clients", ["tests/clients/install", TARGET / "clients", *self.full]),
            "stores": Step("install object stores", ["tests/stores/install", TARGET / "stores"]),
        }

    def side_by_side(self) -> Iterator[Step]:
        """The long steps come first, so that none is left to run alone at the end."""
        if self.area.targets:
            tests = self.area.tests if self.full else f"({self.area.tests}) & {contract.DEFAULT}"
            tests = f"({tests}) & not {BROKER_SEEDS}"
            yield replace(self.nextest("Rust tests", self.tier, tests), areas=list(AREAS), tier="quick")
        if not shutil.which("protoc"):
            notice = ["echo", "!! NOT RUN: the tests of etcd (protoc is missing)"]
            yield Step("etcd", notice, ["remote", "cli"])
        yield from self.client_suites()
        yield from self.benchmarks()
        yield self.contract_on_xfs()
        yield from self.compatibility()
        module_tests = [f"{TARGET}/arrow/bin/python3", "bindings/python/tests/run", f"{TARGET}/debug"]
        yield Step("the Python module", [*WITH_MODULE, *module_tests], ["bindings"], needs=["arrow"])
        yield from self.documentation()
        # It runs for a fixed time, and gets through more seeds once the client suites have ended.
        seeds = self.nextest("seeds of whole brokers", "seeds", BROKER_SEEDS)
        yield replace(seeds, areas=["broker"], tier="quick")

    def last(self) -> Iterator[Step]:
        """These run one at a time, after all others."""
        guest = 'tests/guest/install "$1" && python3 tests/guest/doctor.py --home "$1" --thalweg "$2"'
        if os.uname().machine != "x86_64":
            guest = "echo '!! NOT RUN: doctor in a QEMU guest (it needs x86-64)'"
        yield Step("doctor in a QEMU guest", ["sh", "-c", guest, "-", TARGET / "guest", THALWEG],
                   tier="full", needs=["qemu-system-x86_64", "sysctl"])
        # From here on, each build replaces the binary.
        optional = "cargo nextest run --profile full -p thalweg-bench -p thalweg-cli --all-features"
        yield Step("Rust tests [optional features]", [*optional.split(), "-E", "package(thalweg-bench)"],
                   tier="full", report=report_of("full"))
        for name in "peers", "waiting", "raft", "kafka":
            yield replace(self.bench(name, "--rounds=1"), areas=(), tier="full")
        yield replace(self.bench("side-by-side", "--duration=0.5"), areas=(), tier="full")
        # openraft 0.9 changes the features of serde and tokio, so most crates are compiled again.
        old = "cargo nextest run --profile full -p thalweg-raft --no-default-features --features openraft-0-9"
        yield Step("openraft 0.9", [*old.split(), "--test=openraft_0_9"],
                   tier="full", report=report_of("full"))
        yield Step("all features without the lock file", ["tests/compat/unlocked.py", "--full"], tier="full")
        yield Step("packages", ["tests/packages"], tier="full", needs=["kcat", "pkg-config", "venv"])
        yield Step("the installed release", ["tests/installed"],
                   tier="full", needs=["dpkg-shlibdeps", "ip", "kcat"])
        scoreboard = os.environ["THALWEG_SCOREBOARD"]
        yield Step("the scoreboard", ["python3", "tests/scoreboard.py", scoreboard, "--check"])

    def nextest(self, name: str, profile: str, tests: str) -> Step:
        command = self.cargo("nextest run", *self.area.targets.split(), "--profile", profile, "-E", tests)
        return Step(name, command, report=report_of(profile))

    def contract_on_xfs(self) -> Step:
        step = self.nextest("the contract [XFS]", "xfs", "all()" if self.full else contract.ON_XFS)
        command = ["tests/runner/on-xfs", *step.command]
        return replace(step, command=command, areas=["crash"], needs=["mkfs.xfs"])

    def client_suites(self) -> Iterator[Step]:
        def step(name: str, area: str, script: str, *tools: str) -> Step:
            command = [PYTHON, *f"tests/clients/{script}".split(), *self.full]
            command += [f"--thalweg={THALWEG}", f"--home={TARGET}/clients", f"--stores={TARGET}/stores"]
            return Step(name, command, [area], needs=["thalweg", "clients", "stores", *tools])

        yield from (replace(step(*suite), is_heavy=True) for suite in HEAVY_CLIENT_SUITES)
        yield from (step(*suite) for suite in CLIENT_SUITES)
        yield replace(step("a rolling upgrade", "operations", "upgrade.py"), tier="full", is_heavy=True)
        yield step("the admin page in a browser", "broker", "page.py", "chromium")
        yield step("container manifests", "deploy", "manifests.py", "bwrap", "curl", "openssl")
        yield step("alerts and the dashboard", "deploy", "monitoring.py", "prometheus", "promtool")

    def bench(self, name: str, *arguments: str) -> Step:
        command = [str(THALWEG), "bench", name, "--quick", f"--on={self.scratch}", *arguments]
        return Step(f"thalweg bench {name}", command, ["bench"], needs=["thalweg"])

    def benchmarks(self) -> Iterator[Step]:
        """This only shows that they run: the figures of a debug build mean nothing."""
        yield from (self.bench("--all", "--rounds=1"), self.bench("cluster"), self.bench("modes"))
        yield self.bench("aging", "--rounds=1")
        yield Step("function benchmarks", self.cargo("test", "--bench=functions"), ["bench"])

    def compatibility(self) -> Iterator[Step]:
        def step(name: str, *command: str | Path) -> Step:
            return Step(name, command, ["compat"], needs=["thalweg", "kcat", "protoc", "xz"])

        yield step("released Rust API", "tests/compat/rust_api.py", *WHOLE.selection())
        yield step("released commands, settings and metrics", "tests/compat/interface.py", THALWEG)
        for archive in sorted(Path("tests/golden/released").glob("*.tar.xz")):
            release = archive.name.removesuffix(".tar.xz")
            yield step(f"released data [{release}]", "tests/golden/released/check", THALWEG, archive)
        yield step("released C API", "tests/compat/c_api.py", TARGET / "debug/deps/libthalweg_c.so")
        yield step("released Python API", *WITH_MODULE, "tests/compat/python_api.py")
        yield step("released frames", "tests/compat/frames.py")
        yield step("released logs", *WITH_MODULE, "tests/golden/released/logs.py", THALWEG)
        clusters = step("released clusters", PYTHON, "-B", "tests/golden/released/cluster.py", THALWEG)
        yield replace(clusters, needs=[*clusters.needs, "clients"])
        for folder in "tests/compat", "tests/runner":
            command = ["python3", "-B", "-m", "unittest", "discover", "-s", folder]
            yield Step(f"the scripts in {folder}", command, ["compat"], "quick")

    def documentation(self) -> Iterator[Step]:
        libraries = ["io", "engine", "raft", "remote", "cluster", "broker", "tuning", "bench"]
        yield Step("doctests", self.cargo("test", "--doc", "--no-fail-fast"), libraries, "quick")
        for name in "hello", "engine", "turn", "glommio", "tokio_uring", "diskless":
            (self.scratch / name).mkdir(exist_ok=True)
            command = [TARGET / "debug/examples" / name, self.scratch / name]
            area = "remote" if name == "diskless" else "engine"
            yield Step(f"the {name} example", command, [area], "quick")
        script = '"$0/backup" "$1" && "$0/restore" "$1"'
        folders = TARGET / "debug/examples", self.scratch / "backup"
        yield Step("the backup and restore examples", ["sh", "-c", script, *folders], ["engine"], "quick")
        tidy = ["python3", "tests/tidy.py"]
        if not Path(".git").exists():
            tidy = ["echo", "!! NOT RUN: tidy (this is not a git checkout)"]
        yield Step("tidy", tidy, list(AREAS), "quick")


def report_of(profile: str) -> Path:
    return Path("target/nextest", profile, "junit.xml")
