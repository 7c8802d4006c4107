#!/usr/bin/env python3
"""Checks that the public Rust API in rust-api.txt is still there, with the same signatures.

    tests/compat/rust_api.py [--release] CARGO_ARGUMENTS...

Cargo's arguments select the test build (tests/runner/selection). Additions pass. An item may move if its old
path remains as a `pub use` or a type alias, also to another crate of the workspace. The items behind the
feature `etcd` are checked only with that feature. With --release, a passing check rewrites the list.

The list of the crates in CLOSED does not grow: their new types and functions must be private or hidden.
"""

import json
import os
import subprocess
import sys
import tempfile
from collections import defaultdict
from collections.abc import Iterator
from dataclasses import dataclass, replace
from functools import partial
from pathlib import Path

import listing
from listing import Fact
from signatures import Json, Renderer, tagged

HERE = Path(__file__).resolve().parent
LIST = HERE / "rust-api.txt"
#: The version of rustdoc's JSON that the toolchain in rust-toolchain.toml writes.
FORMAT_VERSION = 57
#: The test suites' own support code, which no program can depend on.
EXCLUDED = "thalweg_tests"
#: The statuses of the C API, which gains new ones. Its hidden module is public only for the Python module.
C_STATUS = "thalweg_c::status::Status"
CLOSED = ("thalweg_bench::", "thalweg_broker::", "thalweg_cluster::", "thalweg_tuning::")
TYPES = ("struct", "enum", "trait")
#: Compiler-internal traits, which stable Rust cannot name.
UNSTABLE = {"Freeze", "UnsafeUnpin", "StructuralPartialEq", "TrivialClone"}
#: openraft 0.10.0 gave `EntryPayload` one parameter for the membership, where its alpha had the two parts.
RAFT_TYPES = "thalweg_raft::openraft::TypeConfig"
PAYLOAD_PARAMETERS = f"::D, {RAFT_TYPES}::Membership>", f"::D, {RAFT_TYPES}::NodeId, {RAFT_TYPES}::Node>"

#: Identifies an item across crates: its kind and the path of its definition.
Key = tuple[str, ...]


@dataclass(frozen=True)
class Item:
    crate: Json
    data: Json

    @property
    def kind(self) -> str:
        return tagged(self.data["inner"])[0]

    @property
    def inner(self) -> Json:
        inner: Json = tagged(self.data["inner"])[1]
        return inner

    @property
    def name(self) -> str:
        return str(self.data["name"])

    @property
    def exhaustive(self) -> bool:
        return "non_exhaustive" not in self.data["attrs"]

    def children(self, ids: list[int | None]) -> list["Item"]:
        """The items with these ids, without the private ones, which rustdoc leaves out."""
        index = self.crate["index"]
        return [Item(self.crate, index[str(id)]) for id in ids if str(id) in index]


def key_of(crate: Json, id: int | None) -> Key:
    summary = crate["paths"].get(str(id))
    return (summary["kind"], *summary["path"]) if summary else ()


def is_planted(key: Key) -> bool:
    """Whether it is in a crate's module `planted`, which only this project's tests may use."""
    return key[2:3] == ("planted",)


def namespace(key: Key) -> str:
    """Rust resolves values, macros and types separately, so a function and a module can share a name."""
    kind = key[0] if key else ""
    return "value" if kind in ("function", "constant", "static") else "macro" if kind == "macro" else "type"


def foreign_name(key: Key) -> str:
    """The name of a dependency's type without its private modules, which change with its versions."""
    crate, name = key[1], key[-1]
    if crate in ("std", "core", "alloc"):
        return f"{key[2]}::{name}" if key[2] in ("io", "fmt") else name
    return f"{crate}::{name}"


class Api:
    """The public items of all crates. Types keep the names in `released`, wherever they are defined now."""

    def __init__(self, crates: list[Json], released: set[str]) -> None:
        self.released = released
        self.items = {
            key_of(crate, data["id"]): Item(crate, data)
            for crate in crates
            for data in crate["index"].values()
            if key_of(crate, data["id"]) and data["crate_id"] == 0
            if not is_planted(key_of(crate, data["id"]))
        }
        self.paths: dict[Key, set[str]] = defaultdict(set)
        self.aliases: set[str] = set()
        for crate in crates:
            root = Item(crate, crate["index"][str(crate["root"])])
            self.export(root.name, key_of(crate, crate["root"]), ())
        # A type without a public path can still be reached through a signature.
        for key, item in self.items.items():
            hidden = f"{key[1]}::_::{item.name}"
            if item.kind in TYPES and (not self.paths[key] or hidden in released):
                self.paths[key].add(hidden)

    def exports(self, module: Item) -> Iterator[tuple[str, Key]]:
        """The names in a module or enum. As in Rust, an explicit name shadows one from a glob import."""
        explicit: list[tuple[str, Key]] = []
        globbed: list[tuple[str, Key]] = []
        for child in module.children(module.inner["items" if module.kind == "module" else "variants"]):
            if child.kind != "use":
                explicit.append((child.name, key_of(module.crate, child.data["id"])))
            elif not child.inner["is_glob"]:
                explicit.append((child.inner["name"], key_of(module.crate, child.inner["id"])))
            elif local := module.children([child.inner["id"]]):
                globbed += self.exports(local[0])
            elif source := self.items.get(key_of(module.crate, child.inner["id"])):
                globbed += self.exports(source)
        taken = {(name, namespace(key)) for name, key in explicit}
        yield from explicit
        yield from ((name, key) for name, key in globbed if (name, namespace(key)) not in taken)

    def export(self, path: str, key: Key, parents: tuple[Key, ...]) -> None:
        if not key or key in parents or is_planted(key):
            return
        if (target := self.renamed(key)) != key:
            self.aliases.add(path)
        self.paths[target].add(path)
        if key[0] == "module" and key in self.items:
            for name, child in self.exports(self.items[key]):
                self.export(f"{path}::{name}", child, (*parents, key))

    def renamed(self, key: Key) -> Key:
        """For `type Old<T> = New<T>` with one of our types, the key of `New`. Otherwise the same key."""
        alias = self.items.get(key)
        if not alias or alias.kind != "type_alias" or "resolved_path" not in alias.inner["type"]:
            return key
        target = alias.inner["type"]["resolved_path"]
        parameters = [parameter["name"] for parameter in alias.inner["generics"]["params"]]
        arguments = Renderer(str).arguments(target["args"])
        same = arguments == (f"<{', '.join(parameters)}>" if parameters else "")
        target_key = key_of(alias.crate, target["id"])
        return self.renamed(target_key) if same and target_key in self.items else key

    def name(self, key: Key) -> str:
        paths = self.paths.get(key)
        if not paths or key not in self.items:
            return foreign_name(key)
        return min(paths, key=lambda path: (path not in self.released, path.count("::"), path))

    def name_of(self, crate: Json, id: int) -> str:
        return self.name(self.renamed(key_of(crate, id)))

    def facts(self) -> Iterator[Fact]:
        for key, paths in self.paths.items():
            item = self.items.get(key)
            if item is None:
                yield from ((path, f"re-export of {foreign_name(key)}") for path in paths)
                continue
            render = Renderer(partial(self.name_of, item.crate))
            if item.kind not in TYPES:
                yield from ((path, fact) for path in paths for fact in value_facts(item, "", render))
                continue
            name = self.name(key)
            yield from ((name, fact) for fact in type_facts(item, name, render))
            yield from ((name, f"also at {path}") for path in paths - {name})
            if item.kind == "struct" and "plain" not in item.inner["kind"] and is_literal(item):
                # `Old(1)` does not compile if `Old` is a type alias. `pub use New as Old` works.
                yield from ((name, f"constructor at {path}") for path in paths - self.aliases)


def value_facts(item: Item, name: str, render: Renderer) -> Iterator[str]:
    """The facts of a function, constant, alias, module or macro, or of an associated item."""
    if item.kind == "function":
        yield render.function(name, item.inner)
        if item.inner["header"]["is_const"]:
            yield f"const fn {name}".strip()
    elif item.kind in ("constant", "assoc_const", "static"):
        yield f"{'static' if item.kind == 'static' else 'const'} {name}: {render.type(item.inner['type'])}"
    elif item.kind in ("type_alias", "assoc_type"):
        parameters, clause = render.generics(item.inner["generics"])
        bounds = f": {render.bounds(item.inner['bounds'])}" if item.inner.get("bounds") else ""
        value = f" = {render.type(item.inner['type'])}" if item.inner["type"] else ""
        yield f"type {name}{parameters}{bounds}{value}{clause}"
    else:
        yield item.kind


def field_ids(item: Item) -> tuple[list[int | None], bool]:
    """The fields of a struct or variant, and whether it also has private ones."""
    inner = tagged(item.inner["kind"])[1] or []
    if isinstance(inner, list):
        return inner, None in inner
    return inner["fields"], inner["has_stripped_fields"]


def is_literal(item: Item) -> bool:
    """Whether a program can build it, or match it, by naming all its fields."""
    return item.exhaustive and not field_ids(item)[1]


def field_facts(item: Item, prefix: str, render: Renderer) -> Iterator[str]:
    fields = item.children(field_ids(item)[0])
    yield from (f"field {prefix}{field.name}: {render.type(field.inner)}" for field in fields)
    if is_literal(item):
        names = ", ".join(sorted(field.name for field in fields))
        layout = tagged(item.inner["kind"])[1]
        shape = "" if layout is None else f"({names})" if isinstance(layout, list) else f"{{{names}}}"
        yield f"exhaustive {prefix.rstrip('.')}{shape}".strip()


def type_facts(item: Item, name: str, render: Renderer) -> Iterator[str]:
    # A program can still name a parameter that has gained a default, so such a type has both forms.
    for with_defaults in True, False:
        parameters, clause = render.generics(item.inner["generics"], with_defaults)
        yield f"{'unsafe ' if item.inner.get('is_unsafe') else ''}{item.kind}{parameters}{clause}"
    if item.kind == "trait":
        yield from trait_facts(item, render)
    elif item.kind == "enum":
        variants = item.children(item.inner["variants"])
        if item.exhaustive and name != C_STATUS:
            yield f"exhaustive {' | '.join(sorted(variant.name for variant in variants))}"
        for variant in variants:
            yield f"variant {variant.name}"
            yield from field_facts(variant, f"{variant.name}.", render)
    else:
        yield from field_facts(item, "", render)
    for block in item.children(item.inner.get("impls") or item.inner.get("implementations") or []):
        if not block.inner["blanket_impl"] and not block.inner["is_negative"]:
            yield from impl_facts(block, name, render)


def trait_facts(item: Item, render: Renderer) -> Iterator[str]:
    yield f"supertraits: {render.bounds(item.inner['bounds']) or 'none'}"
    if item.inner["is_dyn_compatible"]:
        yield "dyn compatible"
    for member in item.children(item.inner["items"]):
        yield from value_facts(member, member.name, render)
        default = {"function": "has_body", "assoc_const": "value", "assoc_type": "type"}[member.kind]
        if not member.inner[default]:
            yield f"requires {member.name}"


def impl_facts(block: Item, name: str, render: Renderer) -> Iterator[str]:
    target = render.type(block.inner["for"])
    render = replace(render, self_type=target)
    parameters, clause = render.generics(block.inner["generics"])
    members = block.children(block.inner["items"])
    if block.inner["trait"] is None:
        context = "" if target == name else f" in impl{parameters} {target}{clause}"
        yield from (fact + context for member in members for fact in value_facts(member, member.name, render))
    elif (trait := render.path(block.inner["trait"])) not in UNSTABLE:
        head = f"impl {trait}" if target == name else f"impl{parameters} {trait} for {target}{clause}"
        yield head
        for member in members:
            if member.kind == "assoc_type":
                yield f"{head} with {member.name} = {render.type(member.inner['type'])}"


def document(cargo_arguments: list[str]) -> list[Json]:
    with tempfile.TemporaryDirectory() as folder:
        env = {**os.environ, "RUSTDOC": str(HERE / "rustdoc-json"), "THALWEG_API_JSON": folder}
        command = ["cargo", "test", "--doc", "--no-fail-fast", *cargo_arguments]
        if subprocess.run(command, env=env, cwd=HERE, check=False).returncode:
            sys.exit("rustdoc failed: see above")
        paths = [path for path in Path(folder).glob("*.json") if path.stem != EXCLUDED]
        crates = [json.loads(path.read_text()) for path in paths]
    if any(crate["format_version"] != FORMAT_VERSION for crate in crates):
        sys.exit(f"rustdoc's JSON is not version {FORMAT_VERSION}: adapt this check to the new toolchain")
    return crates


def feature_facts() -> Iterator[Fact]:
    command = ["cargo", "metadata", "--no-deps", "--format-version", "1"]
    for package in json.loads(subprocess.check_output(command, cwd=HERE))["packages"]:
        if package["publish"] != []:
            subject, features = f"package {package['name']}", package["features"]
            yield from ((subject, f"feature {name}") for name in features if name != "default")
            yield from ((subject, f"default feature {name}") for name in features.get("default", []))


def compare(listed: set[Fact], crates: list[Json], features: set[Fact]) -> list[str]:
    """What programs that rely on the listed facts would miss in these crates."""
    subjects = {subject for subject, _ in listed}
    current = {*Api(crates, subjects).facts(), *features}
    # A conversion from any reference covers that from a static one.
    current |= {(subject, fact.replace("impl From<&", "impl From<&'static ")) for subject, fact in current}
    current |= {(subject, fact.replace(*PAYLOAD_PARAMETERS)) for subject, fact in current}
    remaining = {subject for subject, _ in current}
    breaks = [f"{subject}: removed" for subject in subjects - remaining]
    for subject, fact in listed ^ current:
        # What a trait requires may only shrink. Everything else may only grow.
        if fact.startswith("requires "):
            if subject in subjects and (subject, fact) in current:
                breaks.append(f"{subject}: now {fact}, which existing implementations lack")
        elif subject in remaining and (subject, fact) in listed:
            breaks.append(f"{subject}: changed or removed: {fact}")
    return sorted(breaks)


def additions(listed: set[Fact], crates: list[Json], closed: tuple[str, ...]) -> tuple[set[Fact], set[Fact]]:
    """What the `closed` crates have gained: all facts, and those that the API reference shows."""
    def without_hidden(crate: Json) -> Json:
        shown = {id: data for id, data in crate["index"].items() if "doc(hidden)" not in str(data["attrs"])}
        root = str(crate["root"])
        return {**crate, "index": {**shown, root: crate["index"][root]}}

    subjects = {subject for subject, _ in listed}
    new = {fact for fact in Api(crates, subjects).facts() if fact[0].startswith(closed)} - listed
    shown = Api([without_hidden(crate) for crate in crates], subjects).facts()
    return new, {fact for fact in shown if fact in new and "::_::" not in fact[0]}


def must_hide(listed: set[Fact], shown: set[Fact]) -> list[str]:
    """A listed type may still gain the field of a setting, the variant of an error, or a trait."""
    subjects = {subject for subject, _ in listed}
    items = {subject for subject, _ in shown} - subjects
    items |= {f"{subject}: {fact}" for subject, fact in shown if subject in subjects and "fn " in fact[:9]}
    return [f"{item}: is new, so make it private or #[doc(hidden)]" for item in sorted(items)]


def main() -> int:
    arguments = [argument for argument in sys.argv[1:] if argument != "--release"]
    listed, features = listing.read(LIST), set(feature_facts())
    if not any("etcd" in argument for argument in arguments):
        if "--release" in sys.argv:
            sys.exit("--release needs the feature thalweg-cli/etcd")
        listed = {fact for fact in listed if not any("::Etcd" in text for text in fact)}
    crates = document(arguments)
    new, shown = additions(listed, crates, CLOSED)
    code = listing.report("Rust API", listed, compare(listed, crates, features) + must_hide(listed, shown))
    if code == 0 and "--release" in sys.argv:
        names = {subject for subject, _ in listed}
        listing.write(LIST, {*Api(crates, names).facts(), *features} - (new - shown))
    return code


if __name__ == "__main__":
    sys.exit(main())
