#!/usr/bin/env python3
"""Checks that each library compiles as a dependency, where Cargo ignores this project's lock file.

    tests/compat/unlocked.py [--full]

A new package depends on one library, with its default features and then with all of them. If Cargo chooses
only versions that Cargo.lock has, the locked build has covered them. Otherwise each other version is
type-checked with everything that depends on it, in as few builds as cover them, in the project's target
directory. `cargo update` makes the check quick again.

Only `--full` includes the features that add other systems to the benchmarks, which take a second build.
"""

import json
import os
import re
import subprocess
import sys
import tempfile
from collections import defaultdict
from collections.abc import Iterator
from dataclasses import dataclass
from functools import cache
from pathlib import Path
from typing import Any

ROOT = Path(__file__).resolve().parents[2]
#: A type check links nothing, so the build scripts that compile these C libraries are skipped.
C_LIBRARIES = ("rdkafka", "z", "zstd")
BENCHMARK_PEERS = {"peers", "librdkafka"}


@dataclass(frozen=True)
class Resolved:
    name: str
    manifest: Path
    packages: int
    #: Each version that Cargo.lock lacks, paired with each package that depends on it, also indirectly.
    uses: set[tuple[str, str]]


def output(*command: str | Path) -> str:
    """Runs in the project's root, for its toolchain and its Cargo configuration."""
    return subprocess.check_output(command, cwd=ROOT, text=True)


def selections(packages: list[Any]) -> Iterator[tuple[str, str]]:
    """A name and the dependencies of each new package."""
    everything = ""
    left_out = {"default", "planted"} | (set() if "--full" in sys.argv else BENCHMARK_PEERS)
    for package in packages:
        kinds = {kind for target in package["targets"] for kind in target["kind"]}
        if package["publish"] == [] or not kinds & {"lib", "rlib"}:
            continue
        name, features = package["name"], sorted(set(package["features"]) - left_out)
        default = f"{name}.path = {json.dumps(str(Path(package['manifest_path']).parent))}\n"
        optional = f"{default}{name}.features = {json.dumps(features)}\n"
        everything += optional
        yield name, default
        if features:
            yield f"{name} with {', '.join(features)}", optional
    # When many versions differ, this one build covers most of them.
    yield "all libraries with all features", everything


def write_package(folder: Path, dependencies: str) -> Path:
    # With the project's profile, Cargo can reuse what it has compiled for the project.
    profile = re.findall(r"^\[profile\.dev\b.*?(?=^\[|\Z)", (ROOT / "Cargo.toml").read_text(), re.M | re.S)
    head = '[workspace]\n[package]\nname = "dependent"\nedition = "2024"\n[dependencies]\n'
    (folder / "src").mkdir(parents=True)
    (folder / "src/lib.rs").touch()
    (folder / "Cargo.toml").write_text(head + dependencies + "".join(profile))
    return folder / "Cargo.toml"


def resolve(name: str, manifest: Path, locked: set[str]) -> Resolved:
    tree = output("cargo", "tree", "--quiet", "--prefix=depth", "--manifest-path", manifest)
    parents: dict[str, set[str]] = defaultdict(set)
    path: list[str] = []
    for depth, package in re.findall(r"^(\d+)(\S+ \S+)", tree, re.M)[1:]:
        path[int(depth) - 1 :] = [package]
        parents[package].update(path[-2:-1])

    @cache
    def users(package: str) -> set[str]:
        return parents[package].union(*map(users, parents[package]))

    uses = {(new, user) for new in parents.keys() - locked for user in users(new)}
    return Resolved(name, manifest, len(parents), uses)


def compiles(manifest: Path, target: str) -> bool:
    host = output("rustc", "--print", "host-tuple").strip()
    skipped = [f"--config=target.{host}.{library}.rustc-link-lib=[]" for library in C_LIBRARIES]
    command = ["cargo", "check", "--quiet", "--locked", f"--manifest-path={manifest}", *skipped]
    env = {**os.environ, "CARGO_TARGET_DIR": target}
    return subprocess.run(command, cwd=ROOT, env=env, check=False).returncode == 0


def main() -> int:
    workspace = json.loads(output("cargo", "metadata", "--no-deps", "--format-version=1"))
    pairs = re.findall(r'^name = "(.*)"\nversion = "(.*)"', (ROOT / "Cargo.lock").read_text(), re.M)
    locked = {f"{name} v{version}" for name, version in pairs}
    with tempfile.TemporaryDirectory() as folder:
        resolved = [
            resolve(name, write_package(Path(folder, str(number)), dependencies), locked)
            for number, (name, dependencies) in enumerate(selections(workspace["packages"]))
        ]
        left = {use for each in resolved for use in each.uses}
        versions = ", ".join(sorted({new for new, _ in left})) or "none"
        print(f"{len(resolved)} new packages resolved; versions that Cargo.lock lacks: {versions}")
        while left:
            best = max(resolved, key=lambda each: (len(each.uses & left), -each.packages))
            print(f"checking {best.name}", flush=True)
            if not compiles(best.manifest, workspace["target_directory"]):
                print(f"BROKEN {best.name}: does not compile without Cargo.lock")
                return 1
            left -= best.uses
    return 0


if __name__ == "__main__":
    sys.exit(main())
