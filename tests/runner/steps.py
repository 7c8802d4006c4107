"""Every step of ./tests/run."""

import os
import shlex
import shutil
from collections.abc import Iterator, Sequence
from dataclasses import replace
from pathlib import Path

import contract
from areas import AREAS, WHOLE, Area
from parts import BANKS, BINARY_PARTS, BROKER_SEEDS, RUST_PARTS, TARGET, rust_tests
from schedule import Step

THALWEG = TARGET / "debug/thalweg"
NEXTEST_CONFIG = Path(__file__).parents[2] / ".config/nextest.toml"
#: The one that has the Kafka clients.
PYTHON = f"{TARGET}/clients/venv/bin/python3"
WITH_MODULE = ("bindings/python/tests/with-module", f"{TARGET}/debug")
BANK = "transfers_are_booked_once_through_kills_and_pauses"
#: Name, area, part, and script with its arguments. Each of these runs several deployments or clients at once.
HEAVY_CLIENT_SUITES = [
    ("storage modes", "modes", "modes", "modes.py"),
    ("transactions", "transactions", "transactions", "transactions.py"),
    ("operating a cluster", "operations", "operations", "cluster_operations.py"),
    ("Kafka clients [cluster]", "failover", "clients", "certify.py --cluster"),
    ("Kafka clients", "clients", "clients", "certify.py"),
]
#: The same, followed by the tools that the whole script needs.
CLIENT_SUITES = [
    ("a cluster under faults", "failover", "failover", "cluster.py"),
    ("the consumer group protocol", "groups", "operations", "consumer_protocol.py"),
    ("tiered topics", "modes", "modes", "tiered.py"),
    ("kill -9 under Kafka clients", "failover", "modes", "kills.py"),
    ("tokens and client certificates", "clients", "operations", "authentication.py", "openssl"),
    ("quotas and __consumer_offsets", "groups", "operations", "quotas_and_offsets.py"),
    ("the admin page in a browser", "broker", "operations", "page.py", "chromium", "kcat"),
    ("container manifests", "deploy", "operations", "manifests.py", "bwrap", "curl", "kcat", "openssl"),
    ("alerts and the dashboard", "deploy", "operations", "monitoring.py", "prometheus", "promtool"),
]
#: Rust tests that cannot skip themselves without a tool: their description, nextest filter and areas.
TESTS_WITH_TOOLS = {
    "protoc": ("the tests of etcd", "none()", ["remote", "cli"]),  # they are not compiled
    "pkg-config": ("the C programs", "binary(programs)", ["bindings"]),
    "openssl": ("the manual's examples with TLS", "test(/^manual::(cluster|security)_examples$/)", ["cli"]),
}
BENCHMARKS = AREAS["bench"]
OPTIONAL_FEATURES = "--features=thalweg-cli/peers,thalweg-cli/librdkafka"


class Steps:
    def __init__(self, tier: str, area: Area, scratch: Path, part: str | None = None,
                 binary: Path | None = None, previous: Path | None = None) -> None:
        self.tier, self.area, self.scratch, self.part, self.previous = tier, area, scratch, part, previous
        self.full = ["--full"] if tier == "full" else []
        self.is_prebuilt = binary is not None and part in BINARY_PARTS
        #: The binary that real clients test.
        self.binary = binary or (TARGET / "release/thalweg" if self.full else THALWEG)

    def cargo(self, command: str, *arguments: str) -> list[str]:
        return ["cargo", *command.split(), *self.area.selection(), *arguments]

    def builds(self, with_binary: bool) -> list[Step]:
        """The build that precedes all steps, if they need one."""
        if self.part in BINARY_PARTS and not self.is_prebuilt:
            return [Step("build", ["cargo", "build", "--release", "--locked"])]
        if self.part not in (None, "features", *RUST_PARTS):
            return []
        area, features = (BENCHMARKS, [OPTIONAL_FEATURES]) if self.part == "features" else (self.area, [])
        if area is WHOLE:
            return [Step("build", self.cargo("test", "--no-run"))]
        selection = [*area.selection(), *features]
        # `--examples` also gives the binary the features of the test build.
        commands = [["cargo", "build", *selection, "--examples", *["--bin=thalweg"] * with_binary]]
        if area.targets:
            commands.insert(0, ["cargo", "test", *selection, "--no-run", *area.targets.split()])
        return [Step("build", ["sh", "-c", " && ".join(map(shlex.join, commands))])]

    def installs(self) -> dict[str, Step]:
        def step(name: str, script: str, home: str, *arguments: str) -> Step:
            # Another part may be installing the same.
            return Step(name, ["flock", TARGET / f"{home}.lock", script, TARGET / home, *arguments])

        more = ["--java" if self.is_prebuilt else "--full"] if self.part == "clients" else []
        return {
            "arrow": step("install Arrow libraries", "bindings/python/tests/install", "arrow"),
            "clients": step("install clients", "tests/clients/install", "clients", *more),
            "stores": step("install object stores", "tests/stores/install", "stores"),
        }

    def side_by_side(self) -> Iterator[Step]:
        """The long steps come first, so that none is left to run alone at the end."""
        yield from self.rust_tests()
        yield from self.client_suites()
        yield from self.benchmarks()
        yield self.contract_on_xfs()
        yield from self.compatibility()
        module_tests = [f"{TARGET}/arrow/bin/python3", "bindings/python/tests/run", f"{TARGET}/debug"]
        yield Step("the Python module", [*WITH_MODULE, *module_tests], ["bindings"], needs=["arrow"])
        yield from self.documentation()

    def last(self) -> Iterator[Step]:
        """These run one at a time, after all others. Only the full tier has them."""
        def step(name: str, part: str, command: Sequence[str | Path], *needs: str) -> Step:
            return Step(name, command, tier="full", needs=needs, part=part)

        guest = 'tests/guest/install "$1" && python3 tests/guest/doctor.py --home "$1" --thalweg "$2"'
        if os.uname().machine != "x86_64" or not shutil.which("apt-get"):
            guest = "echo '!! NOT RUN: doctor in a QEMU guest (it needs x86-64 and apt-get)'"
        yield step("doctor in a QEMU guest", "guest", ["sh", "-c", guest, "-", TARGET / "guest", self.binary],
                   "qemu-system-x86_64", "sysctl")
        yield step("the installed release", "installed", ["tests/installed", "--binary", self.binary],
                   "dpkg-shlibdeps", "ip", "kcat")
        # openraft 0.9 changes the features of serde and tokio, so the engine is compiled again.
        old = "-p thalweg-raft --no-default-features --features openraft-0-9 --test=openraft_0_9".split()
        yield replace(self.nextest("openraft 0.9", "full", "all()", old), tier="full", part="dependencies")
        yield step("all features without the lock file", "dependencies",
                   ["tests/compat/unlocked.py", "--full"])
        optional = [*BENCHMARKS.selection(), OPTIONAL_FEATURES, BENCHMARKS.targets]
        with_features = [
            self.nextest("Rust tests [optional features]", "full", "package(thalweg-bench)", optional),
            *(self.bench(name, "--rounds=1") for name in ("peers", "waiting", "raft", "kafka")),
            self.bench("side-by-side", "--duration=0.5"),
        ]
        yield from (replace(each, areas=(), tier="full", part="features") for each in with_features)
        yield step("packages", "packages", ["tests/packages"], "kcat", "pkg-config", "venv")

    def nextest(self, name: str, profile: str, tests: str, selection: Sequence[str] = ()) -> Step:
        # Parts run at the same time, and only its configuration can give nextest another name for the report.
        report, config = f"{self.part or 'junit'}.xml", self.scratch / "nextest.toml"
        config.write_text(NEXTEST_CONFIG.read_text().replace('"junit.xml"', f'"{report}"'))
        selection = selection or [*self.area.selection(), *self.area.targets.split()]
        command = ["cargo", "nextest", "run", *selection, f"--config-file={config}", f"--profile={profile}"]
        return Step(name, [*command, "-E", tests], report=Path("target/nextest", profile, report))

    def rust_tests(self) -> Iterator[Step]:
        runnable = ""
        for tool, (what, tests, areas) in TESTS_WITH_TOOLS.items():
            if not shutil.which(tool):
                runnable += f" & not {tests}"
                yield Step(what, ["echo", f"!! NOT RUN: {what} ({tool} is missing)"], areas, "quick")
        if self.full:
            for part in RUST_PARTS:
                profile, tests = "seeds" if part == "seeds" else "full", rust_tests(part) + runnable
                yield replace(self.nextest(f"Rust tests of {part}", profile, tests), part=part)
        elif self.area.targets:
            tests = f"({self.area.tests}) & {contract.DEFAULT} & not {BROKER_SEEDS}{runnable}"
            yield replace(self.nextest("Rust tests", self.tier, tests), areas=list(AREAS), tier="quick")
            seeds = self.nextest("seeds of whole brokers", "seeds", BROKER_SEEDS)
            yield replace(seeds, areas=["broker"], tier="quick")

    def contract_on_xfs(self) -> Step:
        step = self.nextest("the contract [XFS]", "xfs", "all()" if self.full else contract.ON_XFS)
        command = ["tests/runner/on-xfs", *step.command]
        return replace(step, command=command, areas=["crash"], needs=["mkfs.xfs"], part="crash")

    def client_suites(self) -> Iterator[Step]:
        def step(name: str, area: str, part: str, script: str, *tools: str) -> Step:
            command = [PYTHON, *shlex.split(f"tests/clients/{script}"), *self.full]
            command += [f"--thalweg={self.binary}", f"--home={TARGET}/clients", f"--stores={TARGET}/stores"]
            command += ["--no-banks"] if self.full and part == "transactions" else []
            command += [f"--previous={self.previous}"] if self.previous and part == "upgrade" else []
            return Step(name, command, [area], needs=["thalweg", "clients", "stores", *tools], part=part)

        yield from (replace(step(*suite), is_heavy=True) for suite in HEAVY_CLIENT_SUITES)
        yield from (step(*suite) for suite in CLIENT_SUITES)
        yield replace(step("a rolling upgrade", "operations", "upgrade", "upgrade.py"), tier="full")
        for part, kind in BANKS.items() if self.full else ():
            script = f"transactions.py --only='{BANK} [{kind}'"
            yield step(f"transactions [{part}]", "transactions", part, script)

    def bench(self, name: str, *arguments: str) -> Step:
        command = [str(THALWEG), "bench", name, "--quick", f"--on={self.scratch}", *arguments]
        return Step(f"thalweg bench {name}", command, ["bench"], needs=["thalweg"])

    def benchmarks(self) -> Iterator[Step]:
        """This only shows that they run: the figures of a debug build mean nothing."""
        yield self.bench("--all", "--rounds=1", "--seconds=0.05", "--duration=0.2")
        yield from (self.bench("cluster"), self.bench("modes"))
        yield self.bench("aging", "--rounds=1")
        yield Step("function benchmarks", self.cargo("test", "--bench=functions"), ["bench"])

    def compatibility(self) -> Iterator[Step]:
        def step(name: str, *command: str | Path, needs: str = "") -> Step:
            return Step(name, command, ["compat"], needs=["thalweg", *needs.split()])

        yield step("released Rust API", "tests/compat/rust_api.py", *WHOLE.selection(), needs="protoc")
        yield step("released commands, settings and metrics", "tests/compat/interface.py", THALWEG,
                   needs="kcat protoc")
        for archive in sorted(Path("tests/golden/released").glob("*.tar.xz")):
            release = archive.name.removesuffix(".tar.xz")
            yield step(f"released data [{release}]", "tests/golden/released/check", THALWEG, archive,
                       needs="kcat xz")
        yield step("released C API", "tests/compat/c_api.py", TARGET / "debug/deps/libthalweg_c.so")
        yield step("released Python API", *WITH_MODULE, "tests/compat/python_api.py")
        yield step("released frames", "tests/compat/frames.py")
        yield step("released logs", *WITH_MODULE, "tests/golden/released/logs.py", THALWEG, needs="xz")
        yield step("released clusters", PYTHON, "-B", "tests/golden/released/cluster.py", THALWEG,
                   needs="clients xz")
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
