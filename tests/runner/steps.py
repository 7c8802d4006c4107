"""Every step of the areas, of CI and of the full tier."""

import os
import shlex
import shutil
from collections.abc import Iterator, Sequence
from dataclasses import replace
from pathlib import Path

import ci
import contract
from areas import AREAS, WHOLE, Area
from parts import BINARY_PARTS, RUST_PARTS, TARGET, rust_tests
from results import QUICK_STEP
from schedule import Step

THALWEG = TARGET / "debug/thalweg"
NEXTEST_CONFIG = Path(__file__).parents[2] / ".config/nextest.toml"
#: The one that has the Kafka clients.
PYTHON = f"{TARGET}/clients/venv/bin/python3"
#: The Python packages that the tested recipes use.
RECIPES = ["polars", "gunicorn"]
WITH_MODULE = ("bindings/python/tests/with-module", f"{TARGET}/debug")
BANK = "transfers_are_booked_once_through_kills_and_pauses"
#: Name, area, part, and script with its arguments. Each of these runs several deployments or clients at once.
HEAVY_CLIENT_SUITES = [
    ("storage modes", "modes", "modes", "modes"),
    ("transactions", "transactions", "transactions", "transactions"),
    ("operating a cluster", "operations", "operations", "operations"),
    ("Kafka clients [cluster]", "failover", "clients", "certify --cluster"),
    ("Kafka clients", "clients", "clients", "certify"),
]
#: The same, followed by the tools that the whole script needs.
CLIENT_SUITES = [
    ("a cluster under faults", "failover", "failover", "failover/processes"),
    ("the consumer group protocol", "groups", "operations", "groups/consumer_protocol"),
    ("tiered topics", "modes", "modes", "tiered"),
    ("kill -9 under Kafka clients", "failover", "modes", "kills"),
    ("producing, consuming and forwarding", "clients", "operations", "pipelines/commands"),
    ("tokens and client certificates", "clients", "operations", "authentication", "openssl"),
    ("quotas and __consumer_offsets", "groups", "operations", "groups/quotas_and_offsets"),
    ("the status page in a browser", "broker", "operations", "page", "chromium", "kcat"),
    ("container manifests", "deploy", "operations", "deployment/manifests",
     "bwrap", "curl", "kcat", "openssl"),
    ("a container's limits", "deploy", "operations", "deployment/container"),
    ("a crowd under a memory limit", "deploy", "operations", "memory"),
    ("alerts and the dashboard", "deploy", "operations", "deployment/monitoring", "prometheus", "promtool"),
]
#: CI has these in place of all the above.
CLIENT_SUITES_IN_CI = [
    ("transactions [one bank]", f"transactions --only={BANK}"),
    ("Kafka clients [librdkafka, cluster]", "certify --only=confluent-kafka --cluster"),
    ("operating a cluster [commands]", "operations --only=[commands]"),
    ("Kafka clients [librdkafka]", "certify --only=confluent-kafka"),
    ("a container's limits [a kill]", "deployment/container --only=through_a_kill"),
    ("producing, consuming and forwarding [single]", "pipelines/commands --only=[single]"),
]
#: `cargo test --no-run` would leave out the benchmarks, which CI has to lint.
EVERY_TARGET = ["--lib", "--bins", "--tests", "--examples", "--bench=*"]
BENCHMARKS = AREAS["bench"]
OPTIONAL_FEATURES = "--features=thalweg-cli/peers,thalweg-cli/librdkafka"


class Steps:
    def __init__(self, what: str, scratch: Path, part: str | None = None,
                 binary: Path | None = None, previous: Path | None = None) -> None:
        """`what` is "ci", "full" or the name of an area."""
        self.what, self.scratch, self.part, self.previous = what, scratch, part, previous
        self.tier, self.area = "area" if what in AREAS else what, AREAS.get(what, WHOLE)
        self.full = ["--full"] if what == "full" else []
        self.is_prebuilt = binary is not None and part in BINARY_PARTS
        #: The binary that real clients test.
        self.binary = binary or (TARGET / "release/thalweg" if self.full else THALWEG)

    def includes(self, step: Step) -> bool:
        if self.full:
            return step.part == self.part
        return step.in_ci if self.tier == "ci" else self.what in step.areas

    def selected(self) -> list[Step]:
        return list(filter(self.includes, [*self.beside_the_build(), *self.side_by_side(), *self.last()]))

    def has_etcd(self) -> bool:
        return self.tier != "ci" and bool(shutil.which("protoc"))

    def selection(self, area: Area | None = None) -> list[str]:
        return (area or self.area).selection(self.has_etcd())

    def cargo(self, command: str, *arguments: str) -> list[str]:
        return ["cargo", command, *self.selection(), *arguments]

    def builds(self, with_binary: bool) -> list[Step]:
        """The build that precedes all steps, if they need one."""
        if self.tier == "ci":
            return [Step("build", self.cargo("build", "--locked", *EVERY_TARGET))]
        if self.part in BINARY_PARTS and not self.is_prebuilt:
            return [Step("build", ["cargo", "build", "--release", "--locked"])]
        if self.part not in (None, "features", *RUST_PARTS):
            return []
        area, features = (BENCHMARKS, [OPTIONAL_FEATURES]) if self.part == "features" else (self.area, [])
        if area is WHOLE:
            return [Step("build", self.cargo("test", "--no-run"))]
        selection = [*self.selection(area), *features]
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
        more += ["--python"] if self.tier == "ci" else []
        return {
            "arrow": step("install Arrow libraries", "bindings/python/tests/install", "arrow"),
            "polars": step("install for recipes", "bindings/python/tests/install", "polars", *RECIPES),
            "clients": step("install clients", "tests/clients/install", "clients", *more),
            "minio": step("install MinIO", "tests/install/stores", "stores", "minio"),
            "stores": step("install object stores", "tests/install/stores", "stores"),
        }

    def beside_the_build(self) -> Iterator[Step]:
        """These need no build, and use the cores that it leaves idle."""
        yield Step("lint [sources]", ["tests/lint", "sources"], needs=["venv"], part="lint", in_ci=True)
        tidy = ["python3", "tests/tidy.py"]
        if not Path(".git").exists():
            tidy = ["echo", "!! NOT RUN: tidy (this is not a git checkout)"]
        yield Step("tidy", tidy, list(AREAS), part="lint", in_ci=True)
        for folder in "tests/compat", "tests/runner":
            command = ["python3", "-B", "-m", "unittest", "discover", "-s", folder]
            yield Step(f"the scripts in {folder}", command, ["compat"], in_ci=True)

    def side_by_side(self) -> Iterator[Step]:
        """The long steps come first, so that none is left to run alone at the end."""
        yield from self.rust_tests()
        yield from self.client_suites()
        yield self.contract_on_xfs()
        yield from self.documentation()
        yield from self.clippy()
        yield from self.compatibility()
        yield from self.python_module()

    def last(self) -> Iterator[Step]:
        """These run one at a time, after all others. Only the full tier has them."""
        def step(name: str, part: str, command: Sequence[str | Path], *needs: str) -> Step:
            return Step(name, command, needs=needs, part=part)

        guest = 'tests/guest/install "$1" && python3 tests/guest/doctor.py --home "$1" --thalweg "$2"'
        if os.uname().machine != "x86_64" or not shutil.which("apt-get"):
            guest = "echo '!! NOT RUN: doctor in a QEMU guest (it needs x86-64 and apt-get)'"
        yield step("doctor in a QEMU guest", "guest", ["sh", "-c", guest, "-", TARGET / "guest", self.binary],
                   "qemu-system-x86_64", "sysctl")
        yield step("the installed release", "installed", ["tests/release/installed", "--binary", self.binary],
                   "dpkg-shlibdeps", "ip", "kcat")
        yield step("aarch64 under emulation", "arm", ["tests/release/arm/run", self.binary],
                   "aarch64-linux-gnu-gcc", "qemu-aarch64", "qemu-system-aarch64", "dpkg-shlibdeps", "kcat",
                   "mkfs.ext4")
        yield step("security advisories", "dependencies", ["tests/release/advisories"])
        # openraft 0.9 changes the features of serde and tokio, so the engine is compiled again.
        old = "-p thalweg-raft --no-default-features --features openraft-0-9 --test=openraft_0_9".split()
        yield replace(self.nextest("openraft 0.9", "full", "all()", old), part="dependencies")
        yield step("all features without the lock file", "dependencies",
                   ["tests/compat/unlocked.py", "--full"])
        optional = [*self.selection(BENCHMARKS), OPTIONAL_FEATURES, *BENCHMARKS.targets.split()]
        with_features = [
            self.nextest("Rust tests [optional features]", "full", "package(thalweg-bench)", optional),
            *(self.bench(name, "--rounds=1") for name in ("peers", "waiting", "raft", "kafka", "features")),
            self.bench("compression", "--loads=append.batch.json,scan.store.json,size.singles,p99"),
            self.bench("side-by-side", "--duration=0.5"),
            self.bench("latency", "--duration=0.5", "--loads=growing.20000,retaining.20000"),
        ]
        yield from (replace(each, part="features") for each in with_features)
        for name, size in ("features", "--records=1000"), ("compression", "--loads=append.batch,get.cached"):
            it = self.bench(name, "--interfaces=python", size)
            yield replace(it, name=f"{it.name} in Python", command=[*WITH_MODULE, *it.command])
        # CI runs it on the workspace's build, whose dependencies have more features.
        yield step("the quick tier on its own build", "lint", ["./tests/run"])
        yield step("packages", "packages", ["tests/release/packages"], "kcat", "pkg-config", "venv")

    def nextest(self, name: str, profile: str, tests: str, selection: Sequence[str] = ()) -> Step:
        # Parts run at the same time, and only its configuration can give nextest another name for the report.
        report, config = f"{self.part or 'junit'}.xml", self.scratch / "nextest.toml"
        config.write_text(NEXTEST_CONFIG.read_text().replace('"junit.xml"', f'"{report}"'))
        selection = selection or [*self.selection(), *self.area.targets.split()]
        command = ["cargo", "nextest", "run", *selection, f"--config-file={config}", f"--profile={profile}"]
        return Step(name, [*command, "-E", tests], report=Path("target/nextest", profile, report))

    def rust_tests(self) -> Iterator[Step]:
        if self.full:
            for part in RUST_PARTS:
                profile = "seeds" if part == "seeds" else "full"
                yield replace(self.nextest(f"Rust tests of {part}", profile, rust_tests(part)), part=part)
        elif self.tier == "ci":
            yield replace(self.nextest("Rust tests", "default", ci.other_tests()), in_ci=True)
            yield Step(QUICK_STEP, ["env", "THALWEG_WORKSPACE_BUILD=1", "./tests/run"], in_ci=True)
        elif self.area.targets:
            yield replace(self.nextest("Rust tests", "default", self.area.tests), areas=[self.what])
        if not self.has_etcd():  # these tests are not compiled, so they cannot report that themselves
            notice = ["echo", "!! NOT RUN: the tests of etcd (protoc is missing)"]
            yield Step("the tests of etcd", notice, ["remote", "cli"])

    def contract_on_xfs(self) -> Step:
        step = self.nextest("the contract [XFS]", "xfs", "all()" if self.full else contract.ON_XFS)
        command = ["tests/runner/on-xfs", *step.command]
        return replace(step, command=command, areas=["crash"], needs=["mkfs.xfs"], part="crash")

    def client_suites(self) -> Iterator[Step]:
        def step(name: str, area: str | None, part: str | None, script: str, *tools: str) -> Step:
            command = [PYTHON, "tests/clients", *script.split(), *self.full]
            command += [f"--thalweg={self.binary}", f"--home={TARGET}/clients", f"--stores={TARGET}/stores"]
            command += ["--no-banks"] if self.full and part == "transactions" else []
            command += [f"--previous={self.previous}"] if self.previous and part == "upgrade" else []
            needs = ["thalweg", "clients", "minio", *tools]
            return Step(name, command, [area] if area else [], needs, part=part)

        for name, script in CLIENT_SUITES_IN_CI:
            yield replace(step(name, None, None, script), in_ci=True)
        hosts = step("separate hosts", "failover", "failover", "failover/hosts", "ip", "nft", "ss", "tc")
        yield replace(hosts, in_ci=True)
        yield from (replace(step(*suite), is_heavy=True) for suite in HEAVY_CLIENT_SUITES)
        yield from (step(*suite) for suite in CLIENT_SUITES)
        yield step("Kafka Connect", None, "clients", "pipelines/connect")
        yield step("a rolling upgrade", None, "upgrade", "mixed_builds/upgrade")
        yield step("transactions [banks]", None, "banks", f"transactions --only={BANK}")

    def bench(self, name: str, *arguments: str) -> Step:
        command = [str(THALWEG), "bench", name, "--quick", f"--on={self.scratch}", *arguments]
        return Step(f"thalweg bench {name}", command, needs=["thalweg"])

    def documentation(self) -> Iterator[Step]:
        libraries = ["io", "engine", "raft", "remote", "cluster", "broker", "tuning", "bench"]
        yield Step("doctests", self.cargo("test", "--doc", "--no-fail-fast"), libraries, in_ci=True)
        for name in "hello", "engine", "turn", "glommio", "tokio_uring", "diskless":
            (self.scratch / name).mkdir(exist_ok=True)
            command = [TARGET / "debug/examples" / name, self.scratch / name]
            area = "remote" if name == "diskless" else "engine"
            yield Step(f"the {name} example", command, [area], in_ci=True)
        (self.scratch / "tiered").mkdir(exist_ok=True)
        tiered = "env", "-C", self.scratch / "tiered", TARGET / "debug/examples/tiered"
        yield Step("the tiered example", tiered, ["remote"], in_ci=True)
        levers = TARGET / "debug/examples/levers", self.scratch, "stream,reader,prepare", "wait,workers"
        yield Step("the levers example", levers, ["engine"])
        references = ["python3", "-B", "tests/reference/generate.py", str(THALWEG)]
        yield Step("the generated references", references, ["cli", "compat"], ["thalweg"], in_ci=True)
        script = '"$0/backup" "$1" && "$0/restore" "$1"'
        folders = TARGET / "debug/examples", self.scratch / "backup"
        yield Step("the backup and restore examples", ["sh", "-c", script, *folders], ["engine"], in_ci=True)
        # These come before clippy, which keeps Cargo's lock for minutes.
        rustdoc = ["env", f"RUSTDOC={Path(__file__).resolve().with_name('rustdoc-lint')}"]
        yield Step("lint [rustdoc]", [*rustdoc, *self.cargo("test", "--doc", "--no-fail-fast")], libraries,
                   in_ci=True)
        programs = [*WITH_MODULE, "tests/compat/programs.py", *self.selection(WHOLE)]
        yield Step("released examples and guides", programs, ["compat"], ["thalweg", "xz"], in_ci=True)

    def clippy(self) -> Iterator[Step]:
        # Cargo repeats the warnings of a finished build, and with --quiet prints nothing else.
        warnings = f"! {shlex.join(self.cargo('build', '--quiet', *EVERY_TARGET))} 2>&1 | grep ."
        yield Step("lint [test build]", ["sh", "-c", warnings], part=None, in_ci=True)
        yield Step("lint [shipped]", ["tests/lint", "shipped"], part="lint", in_ci=True)
        yield Step("lint [all features]", ["tests/lint", "all-features"], needs=["pkg-config"], part="lint")

    def compatibility_needs(self, *tools: str) -> list[str]:
        """Only CI may leave out what is behind the feature `etcd`."""
        return ["thalweg", *tools, *["protoc"] * (self.tier != "ci")]

    def compatibility(self) -> Iterator[Step]:
        def step(name: str, *command: str | Path, needs: str = "") -> Step:
            return Step(name, command, ["compat"], ["thalweg", *needs.split()], in_ci=True)

        interface = ["tests/compat/interface.py", str(THALWEG), *["--without-etcd"] * (self.tier == "ci")]
        yield Step("released commands, settings and metrics", interface, ["compat"],
                   self.compatibility_needs("kcat"), in_ci=True)
        yield step("released clusters", PYTHON, "-B", "tests/golden/released/cluster.py", THALWEG,
                   needs="clients xz")
        for archive in sorted(Path("tests/golden/released").glob("*.tar.xz")):
            release = archive.name.removesuffix(".tar.xz")
            yield step(f"released data [{release}]", "tests/golden/released/check", THALWEG, archive,
                       needs="kcat xz")
        yield step("released C API", "tests/compat/c_api.py", TARGET / "debug")
        yield step("released Python API", *WITH_MODULE, "tests/compat/python_api.py")
        yield step("released frames", "tests/compat/frames.py")
        yield step("released logs", *WITH_MODULE, "tests/golden/released/logs.py", THALWEG, needs="xz")

    def python_module(self) -> Iterator[Step]:
        run = ["bindings/python/tests/run", f"{TARGET}/debug"]
        need_libraries = ["test_arrow", "test_buffers", "test_gevent"]
        tests = sorted({path.stem for path in Path(run[0]).parent.glob("test_*.py")} - {*need_libraries})
        tests.remove("test_shared")
        yield Step("the Python module", [*WITH_MODULE, "python3", *run, *tests], ["bindings"], in_ci=True)
        with_arrow = [*WITH_MODULE, f"{TARGET}/arrow/bin/python3", *run, *need_libraries]
        yield Step("the Python module with Arrow libraries", with_arrow, ["bindings"], ["arrow"])
        shared = [*WITH_MODULE, f"{TARGET}/polars/bin/python3", *run, "test_shared"]
        yield Step("a shared log under gunicorn", shared, ["bindings"], ["polars"], in_ci=True)
        recipes = [*WITH_MODULE, f"{TARGET}/polars/bin/python3", "tests/clients", "recipes"]
        paths = [f"--thalweg={THALWEG}", f"--stores={TARGET}/stores"]
        yield Step("the recipes for tiering", recipes + paths, ["bindings"], ["minio", "polars"], in_ci=True)
        device = [*WITH_MODULE, "python3", "tests/clients", "device", *paths]
        yield Step("a device with a store", device, ["bindings"], ["thalweg", "minio"], in_ci=True)
