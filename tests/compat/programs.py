#!/usr/bin/env python3
"""Checks that the examples and guides of the last release still compile and run, in Rust, C and Python.

    bindings/python/tests/with-module target/debug tests/compat/programs.py CARGO_ARGUMENTS...
    tests/compat/programs.py --release COMMIT

Cargo's arguments select the test build (tests/runner/selection), whose libraries the programs use. With
--release, the examples and guides of that commit replace the stored ones.
"""

import importlib.util
import json
import lzma
import os
import re
import subprocess
import sys
import tempfile
from pathlib import Path

ROOT = Path(__file__).resolve().parents[2]
ARCHIVE = Path(__file__).resolve().with_name("programs.tar.xz")
WITH_EXAMPLES = "engine", "raft", "remote", "bindings/c", "bindings/python"
SOURCES = ["README.md", "docs/embed", *(f"{folder}/examples" for folder in WITH_EXAMPLES)]
CRATES = """bytes futures_util openraft postcard rmp_serde serde serde_json tempfile thalweg thalweg_io
    thalweg_raft thalweg_remote tokio""".split()
#: Each Rust example in the order in which they run, with its input and a part of its output. Those without an
#: entry are only type-checked, because they are benchmarks or need fixed ports.
RUST_RUNS = {
    "hello": ("", '0: Some(b"hello")'),
    "engine": ("", ""),
    "turn": ("", ""),
    "glommio": ("", ""),
    "tokio_uring": ("", ""),
    "journal": ("buy 7 apples\nbackup\n", ""),
    "key_value": ("set colour blue\nget colour\n", "blue"),
    "backup": ("", ""),
    "restore": ("", ""),
    "diskless": ("", ""),
    "mirrored": ("", ""),
    "tiered": ("", ""),
    "outbox": ("", "127.0.0.1:"),
    "save": ("", 'entry 1 is b"hello"'),
    "ledger": ("", "198 transfers"),
}
C_RUNS = {
    "hello": "0: hello",
    "orders": "1000: paid",
    "backup": "the restored log continues at offset 1",
    "tiered": "",
}
#: The changelog's upgrade steps that these programs need: a file, its former text, and the new text.
UPGRADE_STEPS: list[tuple[str, str, str]] = []
#: The outbox ends with its input, maybe before it listens. This keeps the input open until its first line.
UNTIL_A_LINE = ["bash", "-c", 'coproc "$@" 2>&1; head -n 1 <&"${COPROC[0]}"; exec {COPROC[1]}>&-; wait $!']
RESULT = "Result<(), Box<dyn std::error::Error>>"
RAFT_LOG = """let engine = thalweg::Engine::open(thalweg::Config::small("data"))?;
let log = thalweg_raft::RaftStore::open(engine.log())?.group(0)?;
"""


def blocks(page: Path, language: str) -> list[str]:
    return re.findall(f"^```{language}\n(.*?)^```", page.read_text(), re.S | re.M)


def libraries(cargo_arguments: list[str]) -> list[tuple[str, Path]]:
    """The files of the test build's libraries, with their crates. Of a crate's copies, the last counts."""
    command = ["cargo", "test", "--no-run", "--quiet", "--message-format=json", *cargo_arguments]
    messages = map(json.loads, subprocess.check_output(command, cwd=ROOT, text=True).splitlines())
    # Build scripts and macros may have their own copy of a crate, with other features.
    command = ["cargo", "tree", "--edges=normal,dev,no-proc-macro", "--prefix=none", "--format={lib} {f}"]
    tree = subprocess.check_output([*command, *cargo_arguments], cwd=ROOT, text=True)
    linked = {line.removesuffix(" (*)") for line in tree.splitlines()}
    built = sorted((it for it in messages if "filenames" in it),
                   key=lambda it: f"{it['target']['name']} {','.join(it['features'])}" in linked)
    files = ((it["target"]["name"], Path(file)) for it in built for file in it["filenames"])
    return [(name, file) for name, file in files if file.suffix in (".rlib", ".so")]


class Check:
    def __init__(self, release: Path, files: list[tuple[str, Path]]) -> None:
        built = {name: file for name, file in files if file.suffix == ".rlib"}
        self.release, self.c_folder, self.failed, self.passed = release, built["thalweg_c"].parent, 0, 0
        self.rustc = ["rustc", "--edition=2024", "--cap-lints=allow"]
        self.rustc += sorted({f"-Ldependency={file.parent}" for _, file in files})
        self.rustc += [f"--extern={name}={built[name]}" for name in CRATES]

    def run(self, name: str, commands: list[list[str]], given: str = "", expected: str = "") -> None:
        """Runs the commands in turn. All but the last are compilers, which need the project's toolchain."""
        # The example `restore` continues the example `backup`.
        folder = self.release / "runs" / name.replace("restore.rs", "backup.rs").replace("/", "-")
        folder.mkdir(parents=True, exist_ok=True)
        environment = {**os.environ, "LD_LIBRARY_PATH": str(self.c_folder)}
        for command in commands:
            ran = subprocess.run(command, cwd=ROOT if command[0] == "rustc" else folder, env=environment,
                                 input=given, capture_output=True, text=True, timeout=600, check=False)
            if ran.returncode:
                break
        if ran.returncode or expected not in ran.stdout + ran.stderr:
            self.failed += 1
            print(f"BROKEN {name}: status {ran.returncode}, expected {expected!r}\n{ran.stdout}{ran.stderr}")
        else:
            self.passed += 1

    def rust(self, source: Path, run: tuple[str, str] | None) -> None:
        name, binary = str(source.relative_to(self.release)), str(source.with_suffix(""))
        compiler = [*self.rustc, str(source), "-o", binary]
        if run is None:
            self.run(name, [[*compiler, "--emit=metadata"]])
        else:
            wrapper = [*UNTIL_A_LINE, "bash"] if source.stem == "outbox" else []
            self.run(name, [compiler, [*wrapper, binary, "data"]], *run)

    def rust_examples(self) -> None:
        sources = {it.stem: it for it in self.release.glob("**/examples/*.rs")}
        sources |= {it.parent.name: it for it in self.release.glob("*/examples/*/main.rs")}
        for name in [*RUST_RUNS, *sorted(sources.keys() - RUST_RUNS.keys())]:
            self.rust(sources[name], RUST_RUNS.get(name))

    def rust_guides(self) -> None:
        """The blocks that are whole programs, or parts of one, are among the examples."""
        pages = ["README.md", "docs/embed/rust.md", "docs/embed/raft.md"]
        readme, rust, raft = (blocks(self.release / page, "rust") for page in pages)
        # These two open the log themselves.
        imports = "use thalweg::{Config, Engine, PartitionConfig};\n"
        shared, linger = imports + rust.pop(6), imports + rust.pop(3)
        for name, main, code, expected in [
            ("readme", "fn", "".join(readme), "hello"),
            ("rust_guide", "fn", "".join(rust[1:]), "another process has read offset 201"),
            ("shared", "fn", shared, ""),
            ("linger", "fn", linger, ""),
            ("raft_guide", "#[tokio::main] async fn", RAFT_LOG + raft[-1], ""),
        ]:
            source = self.release / f"{name}.rs"
            source.write_text(f"{main} main() -> {RESULT} {{\n{code}Ok(())\n}}\n")
            self.rust(source, ("", expected))

    def c(self) -> None:
        for program in sorted(self.release.glob("bindings/c/examples/*.c")):
            compiler = ["cc", "-Werror", str(program), f"-I{ROOT}/bindings/c/include"]
            compiler += [f"-L{self.c_folder}", "-lthalweg_c", "-o", "program"]
            self.run(program.name, [compiler, ["./program", "data"]], expected=C_RUNS[program.stem])

    def python(self) -> None:
        hello, write, lookups, appender, read, consumer, web, trim, service, frames, backup = blocks(
            self.release / "docs/embed/python.md", "python"
        )
        tiering = "".join(blocks(self.release / "docs/embed/tiering.md", "python"))
        producer = (self.release / "bindings/python/examples/producer.py").read_text()
        # Neither the producer nor the consumer ends by itself.
        consumer = f"{consumer}        break\nimport os; os._exit(0)"
        request = 'import sys; print(application({"wsgi.input": sys.stdin.buffer}, print))\n'
        positions = "import os; os.mkdir('positions')\n"
        programs = [
            ("hello", hello, "0 b'hello'"),
            ("shop", f"import thalweg\n{write}{read}{service}", "billed b'order 99'"),
            ("lookups", lookups, "[0, 1] [2, 1, 0]"),
            ("appender", appender, "100001"),
            ("tiering", tiering, "b'101.25'\nb'101.25'\n1\nFalse []\n2\n[LostRange("),
            ("shared", web + request + positions + trim, "200 OK []\n[b'0']"),
            ("queue", producer + consumer, "0 b'job 0 of producer"),
            ("backup", backup, "[b'before', b'restored']"),
        ]
        if importlib.util.find_spec("duckdb"):
            programs.append(("frames", frames, "1000 100 1000"))
        for name, program, expected in programs:
            self.run(f"python.md: {name}", [[sys.executable, "-c", program]], expected=expected)


def main() -> int:
    if sys.argv[1:2] == ["--release"]:
        sources = subprocess.check_output(["git", "archive", sys.argv[2], *SOURCES], cwd=ROOT)
        ARCHIVE.write_bytes(lzma.compress(sources))
        return 0
    with tempfile.TemporaryDirectory() as folder:
        subprocess.run(["tar", "-xJf", ARCHIVE], cwd=folder, check=True)
        for name, former, new in UPGRADE_STEPS:
            source = Path(folder, name)
            assert former in source.read_text(), f"{name} does not need the step from {former!r}"
            source.write_text(source.read_text().replace(former, new))
        check = Check(Path(folder), libraries(sys.argv[1:]))
        for part in check.rust_examples, check.rust_guides, check.c, check.python:
            part()
    print(f"released programs: {check.passed} work, {check.failed} are broken")
    return int(check.failed > 0)


if __name__ == "__main__":
    sys.exit(main())
