#!/usr/bin/env python3
"""Checks the house rules that a machine can check, over every file git tracks or would track.

Prints `path:line: what is wrong and what to do` for each finding; ends with 1 if there are any.
With --self-test it writes a small workspace that breaks every rule, and checks what is found in it.
"""

import fnmatch
import json
import os
import re
import subprocess
import sys
import tempfile
from collections import Counter
from collections.abc import Iterator
from pathlib import Path
from posixpath import dirname, join, normpath

SELF = "tests/tidy.py"  # names what it looks for
NAMES = {"utils", "common", "helpers", "impls", "misc", "v2"}
TOP = set("""Cargo.toml Cargo.lock README.md ARCHITECTURE.md LICENSE rust-toolchain.toml rustfmt.toml
    clippy.toml deny.toml io engine raft remote cluster broker cli tuning bindings bench tests docs deploy
    CHANGELOG.md""".split())
MAY_IMPORT = {  # a folder, and the folders whose crates its crates may depend on
    "io": {"io"}, "engine": {"io"}, "raft": {"engine", "io"}, "remote": {"engine", "io"},
    "cluster": {"raft", "remote", "engine", "io"},
    "broker": {"cluster", "remote", "engine", "io"},
    "tuning": {"engine", "io"}, "bindings": {"bindings", "remote", "engine", "io"},
    "bench": {"bindings", "broker", "cluster", "raft", "remote", "engine", "io"},
    "cli": {"bench", "broker", "cluster", "remote", "engine", "io", "tuning"}, "tests": TOP,
}
ENGINE_LAYERS = [  # the modules of engine/src, lowest first: each may import only those before it
    "ids", "wire", "planted", "record", "clock", "files", "scheduler", "config", "superblock", "manifest", "segment",
    "wal", "metrics", "mailbox", "state", "paging", "read", "maintain", "append", "recovery", "inspect", "backup",
    "shard", "probe", "api", "stages", "detail", "internal",
]
BROKER_LAYERS = [  # the same for broker/src
    "fixture", "planted", "clock", "re2", "space",
    "session", "batch", "protocol", "settings", "config", "metrics", "producers", "log_format",
    "refusal", "metadata", "errors", "security", "client", "quotas", "topology", "tiering", "partition", "transport",
    "fetch_sessions", "groups", "catalog", "spreading", "transactions", "backups", "services", "requests", "server",
    "admin", "recovery", "node",
]
CLUSTER_LAYERS = [  # the same for cluster/src
    "golden", "planted", "net", "image", "ids", "error", "controller", "replication", "config", "records", "messages",
    "peer", "quorum", "local", "health", "calls", "metadata_log", "membership", "node",
]
REMOTE_LAYERS = [  # and for remote/src
    "backoff", "memory", "text_file", "pem", "redact", "reservation", "stretches", "threads", "throttle",
    "names", "tls", "store", "leases", "tier", "opening", "archive", "tiered", "wal", "subscriptions", "modes", "internal",
]
TIER_LAYERS = [  # and for remote/src/tier
    "config", "error", "panics", "lifetime", "roles", "commands", "requests", "claim", "starts", "manifest",
    "restored", "owner", "names", "state", "cursors", "read", "ranges", "read_only", "health", "pace", "status", "committer",
    "context", "follow", "upload", "maintenance", "recovery", "handle",
]
CLI_LAYERS = [  # and for cli/src, below main.rs
    "global", "terminal", "values", "ratio", "records", "config", "open", "broker", "arguments", "commands",
]
COMMAND_LAYERS = [  # and for cli/src/commands
    "acl", "backup", "config", "group", "quota", "restore", "shell", "soak", "txn", "user", "topic", "log", "serve",
    "probe", "verify", "dump", "repair", "tier", "doctor", "recover", "cluster", "meta", "bench",
]
C_LAYERS = [  # and for bindings/c/src: first what the Python module shares, then the functions of the header
    "last_error", "status", "settings", "events", "wait", "operations", "open", "read_only", "columns", "stream",
    "handles", "pointers", "record", "warnings", "log", "manage", "erase", "backup", "append", "appender", "queue",
    "reader", "prefix", "lookup", "store", "round_trip",
]
ROOT_ITEMS_MAX = 60
UNSAFE = ("io/", "bindings/")  # the folders that may have it
STD = "(?:fs|net|process|env|thread)"
ENGINE_BANS = "|".join([  # what passes by the simulator, or makes a seed's second run another one
    r"\b(?:Instant|SystemTime|UNIX_EPOCH)\b(?:::\w+)?", r"\bHash(?:Map|Set)\b|\bRandomState\b",
    r"\b(?:fast|get)?rand(?:om)?::\w+", rf"\bstd::{STD}\b(?:::\w+)*|\bstd::\{{[^;]*?\b{STD}\b",
    r"\.(?:(?:try_)?exists|is_file|is_dir|canonicalize|read_dir)\(\)",
])
ENGINE_MAY = {  # file: what it may use, and why
    "engine/src/api/engine.rs": (
        "std::thread::Builder::new std::thread::JoinHandle std::thread::scope", "the pinned threads"),
    "engine/src/api/exit.rs": ("std::thread::Builder::new", "the exiting thread may hold a lock"),
    "engine/src/api/guests/opening.rs": ("std::thread::Builder::new", "a shared log's thread waits for sockets"),
    "engine/src/api/owned.rs": ("std::thread::panicking", "a shard that panicked is not turned again"),
    "engine/src/api/backup.rs": ("std::thread::Builder::new", "a slow target must not block a shard"),
    "engine/src/inspect/mod.rs": (".try_exists()", "no lock file may be made in a folder that is not ours"),
    "engine/src/maintain/keys.rs": ("RandomState", "no producer may predict a hash, and no result depends on one"),
    "engine/src/probe/sampler.rs": ("std::thread::scope", "measuring where a shard would run"),
    "engine/src/probe/scratch.rs": ("std::thread::yield_now", "it waits as a shard's thread does"),
    "engine/src/shard/turn.rs": ("std::thread::panicking", "who waits hears why the shard is gone"),
    "engine/src/append/handover.rs": ("std::thread::panicking", "the shard fails a dead caller's requests"),
    "engine/src/mailbox/slot.rs": (
        "std::thread::ThreadId std::thread::current", "a caller waits"),
    "engine/src/api/archive.rs": ("std::thread::Builder::new", "starts the shard of a log without files"),
    "engine/src/api/shared/running.rs": (
        "std::thread::Builder::new std::thread::JoinHandle std::thread::current", "it reads files"),
    "engine/src/api/shared/attachment.rs": ("std::thread::sleep", "it waits for a ring to start"),
    "engine/src/api/ticket.rs": ("std::thread::yield_now", "a spinning caller yields its core"),
    "engine/src/api/reader/fetcher.rs": ("std::thread::yield_now", "a spinning reader yields its core"),
}
EXAMPLE_PATHS = {"quarantine/", "FORMATTING/", "broker/metadata", "broker/producers"}  # in a data directory
MACHINE = "|".join([  # paths, addresses and registries of one place
    r"(?<![\w.~-])/root/|/home/[a-z]|/Users/[A-Za-z]", r"\bindex-url\b|\breplace-with\b",
    r"\[(?:source|registries)\b|\bregistry\+(?!https://github\.com/rust-lang/crates\.io-index\b)|\bsparse\+http",
    r"\b(?:10\.\d{1,3}|192\.168)(?:\.\d{1,3}){2}\b",
])

class Tree:
    """The files of a work tree, read once; all paths begin at its root."""
    def __init__(self, root):
        listed = output("git", "-c", "safe.directory=*", "-C", root, "ls-files", "-z", "--cached", "--others", "--exclude-standard")
        self.paths = sorted({path for path in listed.split("\0") if path and Path(root, path).is_file()})
        self.known = {*self.paths, *(f"{folder}/" for path in self.paths for folder in Path(path).parents)}
        read = {path: Path(root, path).read_bytes() for path in self.paths}
        self.text = {path: data.decode(errors="replace") for path, data in read.items() if b"\0" not in data}
        self.code = {path: blank(text) for path, text in self.text.items() if path.endswith(".rs")}
        command = "cargo metadata --no-deps --offline --format-version 1 --manifest-path"
        data = output(*command.split(), f"{root}/Cargo.toml").replace(f"{root}/", "")
        self.packages = json.loads(data)["packages"]
        self.roots = [os.path.normpath(target["src_path"]) for package in self.packages for target in package["targets"]]

    def of(self, ending, but=None):
        return [(path, text) for path, text in self.text.items() if path.endswith(ending)
                and not (but and f"/{path}".endswith(f"/{but}"))]

def output(*command):
    env = {key: value for key, value in os.environ.items() if not key.startswith("GIT_")}
    here = Path(__file__).parent  # for the toolchain, wherever the tree is
    return subprocess.run(command, check=True, stdout=subprocess.PIPE, text=True, cwd=here, env=env).stdout

def blank(source):
    """Rust with spaces for what is in comments, strings and characters; positions stay."""
    token = r"""//[^\n]*|(/\*)|\b[bc]?r(#*)".*?"\2|"(?:\\.|[^"\\])*"|'(?:\\[^\n]+?|[^'\\\n])'"""
    token, out, at = re.compile(token, re.S), "", 0
    while match := token.search(source, at):
        end, depth = match.end(), 1 if match.group(1) else 0
        while depth and (mark := re.compile(r"/\*|\*/").search(source, end)):  # these nest
            depth, end = depth + (1 if mark.group() == "/*" else -1), mark.end()
        out += source[at:match.start()] + spaces(source[match.start():end])
        at = end
    return out + source[at:]

def spaces(text):
    return re.sub(r"[^\n]", " ", text)

def item_end(code, at):
    """Where the item around `at` ends: behind its `;`, or behind the brace that closes its body."""
    depth = 0
    for match in re.compile(r"[()\[\]{};]").finditer(code, at):
        depth += (match.group() in "([{") - (match.group() in ")]}")
        if depth < 0 or (depth == 0 and match.group() in "};"):
            return match.end()
    return len(code)

def shipped(tree, *folders):
    """The code below `folders` without what only tests compile."""
    for path, code in tree.code.items():
        if path.startswith(folders) and not re.search(r"/tests(/|\.rs$)", path):
            for match in re.finditer(r"#\[(?:cfg\((?:all\()?)?test\b[^\]]*\]", code):
                end = item_end(code, match.end())
                code = code[:match.start()] + spaces(code[match.start():end]) + code[end:]
            yield path, code

def find(texts, pattern, message=""):
    """Each match as path, line, message (`{}` is what matched), match."""
    for path, text in texts:
        for match in re.finditer(pattern, text, re.M):
            yield path, text.count("\n", 0, match.start()) + 1, message.format(match.group()), match

def function_lines(tree):
    for path, line, _, match in find(tree.code.items(), r"\bfn\s+(\$?\w+)"):
        count = tree.code[path].count("\n", match.start(), item_end(tree.code[path], match.end())) + 1
        if count > 70:
            yield path, line, f"`{match.group(1)}` has {count} lines, at most 70: take a step out"

def names(tree):
    return ((path, 1, f"the name `{part}` says nothing: name the idea") for path in tree.paths
            for part in path.split("/") if part.split(".")[0] in NAMES)

def imports(tree):
    for package in tree.packages:
        manifest, folder = package["manifest_path"], package["manifest_path"].split("/")[0]
        for needed in package["dependencies"]:
            if "path" in needed and (to := needed["path"].split("/")[0]) not in MAY_IMPORT.get(folder, set()):
                name = rf"^\[?(?:\S*\.)?{needed['rename'] or needed['name']}(?![\w-])"
                line = next((line for _, line, *_ in find(tree.of(manifest), name)), 1)
                yield manifest, line, f"{folder} must not depend on {to or needed['path']}: imports point down"

def planted(tree):
    """Bugs on purpose are for the tests alone: no other crate may have them switched on."""
    for package in tree.packages:
        manifest = package["manifest_path"]
        if manifest.startswith("tests/"):
            continue
        enabled = [name for name, on in package["features"].items() if name != "planted"
                   and any(re.fullmatch(r"(?:.*/)?planted", each) for each in on)]
        enabled += [needed["name"] for needed in package["dependencies"] if "planted" in needed["features"]]
        if "planted" in package["features"] and not manifest.startswith(("io/", "engine/", "raft/", "cluster/", "broker/")):
            enabled.append("planted")
        for name in enabled:
            line = next((line for _, line, *_ in find(tree.of(manifest), rf"\b{re.escape(name)}\b.*planted|^planted")), 1)
            yield manifest, line, f"`{name}` switches planted bugs on: only tests/ may"

def unsafe_explained(tree):
    for path, line, _, match in find(tree.code.items(), r"(?<!#\[)\bunsafe\b(\s+(?:extern\s+)?fn\s+\w)?"):
        lines, above = list(zip(tree.text[path].split("\n"), tree.code[path].split("\n"))), ""
        for text, rust in reversed(lines[:line - 1]):  # up to the statement before
            if not text.strip() or re.search(r"[;}]\s*$|\bfn\b", rust):
                break
            above += text[len(rust.rstrip()):]
        wanted = "# Safety" if match.group(1) else "SAFETY:"
        if path.startswith(UNSAFE) and wanted not in above:
            yield path, line, f"`unsafe` without `{wanted}` right above: say why it holds"

def engine_bans(tree):
    used = set()
    banned = find(shipped(tree, "engine/src/"), ENGINE_BANS, "`{}` in the engine: ask io for it")
    for path, line, message, match in banned:
        used.add((path, match.group()))
        if match.group() not in ENGINE_MAY.get(path, ("",))[0].split():
            yield path, line, message
    for path, what in {(path, what) for path in ENGINE_MAY for what in ENGINE_MAY[path][0].split()} - used:
        if path in tree.known:
            yield path, 1, f"`{what}` is allowed and not used: take it off the list in {SELF}"

def layers(tree: Tree, root: str, order: list[str]) -> Iterator[tuple[str, int, str]]:
    """The modules below `root` import downwards only, so that no two form a cycle."""
    rank = {name: at for at, name in enumerate(order)}
    module = "crate::" + root.partition("/src/")[2].replace("/", "::")
    for path, code in shipped(tree, root):
        parts = path.removeprefix(root).removesuffix(".rs").removesuffix("/mod").split("/")
        if parts in (["lib"], ["main"], ["mod"]):
            continue
        if parts[0] not in rank:
            yield path, 1, f"`{parts[0]}` is in no layer: add it to its crate's list in {SELF}"
            continue
        for _, line, _, match in find([(path, code)], rf"\b(?:{module}|(?:super::){{{len(parts)}}})(\w+|\{{[\w, ]+\}}|[{{*])"):
            names = match.group(1).strip("{}").split(", ")
            if not rank.keys() >= set(names):
                yield path, line, f"`{match.group()}` hides the layer: name the module that defines the item"
            elif above := [name for name in names if rank[name] > rank[parts[0]]]:
                yield path, line, f"{parts[0]} must not import {above[0]}: move the shared item down"

def impls(tree: Tree, root: str) -> Iterator[tuple[str, int, str]]:
    """A type's methods are in the module that defines it; other modules write functions that take it."""
    files = list(shipped(tree, root))
    defined = {(path.split("/")[2].removesuffix(".rs"), match.group(1))
               for path, _, _, match in find(files, r"(?:\b(?:struct|enum) |^number!\(\s*)(\w+)")}
    for path, line, _, match in find(files, r"^impl(?:<[^{]*?>)? (?:\w+::)*(\w+)(?:<[^{]*>)? \{"):
        if " for " not in match.group() and (path.split("/")[2].removesuffix(".rs"), match.group(1)) not in defined:
            yield path, line, f"`{match.group(1)}` is defined in another module: write a function that takes it"

def root_items(tree: Tree) -> Iterator[tuple[str, int, str]]:
    """The root of `thalweg` stays small enough to read."""
    path = "engine/src/lib.rs"
    exports = re.findall(r"(?m)^pub (?:use ([^;]+))?", tree.code[path])
    count = sum(len(re.findall(r"\w+\s*(?:[,}]|$)", names)) or 1 for names in exports)
    if count > ROOT_ITEMS_MAX:
        yield path, 1, f"{count} items at the root, at most {ROOT_ITEMS_MAX}: move one to `detail` or `internal`"

def named_paths(tree):
    spans = list(find(tree.of(".md"), r"`([^`\n]+)`"))
    spans += find(tree.of("ARCHITECTURE.md"), r"^ {4}([\w-]+/)\s|([\w./-]+\.rs)\b")
    for path, line, _, match in spans:
        name = match.group(1) or match.group(2)
        looks = re.fullmatch(r"(?:[\w.*-]+/)+(?:[\w.*-]*\.\w+)?|[\w*-]+\.rs|\.ci/\w+", name)
        looks = looks or (name.split("/")[0] in TOP and re.fullmatch(r"[\w.-]+(?:/[\w-]+)+", name))
        bases = {"", dirname(path), *map(dirname, tree.roots)}
        places = [normpath(join(base, name)) + "/" * name.endswith("/") for base in bases]
        if looks and name not in EXAMPLE_PATHS and not any(fnmatch.filter(tree.known, place) for place in places):
            yield path, line, f"`{name}` is not in the tree: correct the name, or remove it"

def named_tests(tree):
    """Long names in the documentation are those of tests, but for metrics."""
    functions = {match.group(1) for *_, match in find(tree.text.items(), r"\b(?:fn|def)\s+(\w+)")}
    for path, line, _, match in find(tree.of(".md"), r"`(?!thalweg_)([a-z0-9]+(?:_[a-z0-9]+){4,})`"):
        if match.group(1) not in functions:
            yield path, line, f"there is no test `{match.group(1)}`: correct the name, or remove it"

def links(tree):
    for path, line, _, match in find(tree.of(".md"), r"\]\((?![a-z]+:|#)([^)\s#]+)"):
        if not tree.known & {(place := normpath(join(dirname(path), match.group(1)))), f"{place}/"}:
            yield path, line, f"the link to `{match.group(1)}` leads nowhere: correct or remove it"

def without_fences(page: str) -> str:
    """Markdown with spaces for its fenced code blocks; positions stay."""
    return re.sub(r"(?ms)^ *(`{3,}|~{3,})[^`\n]*\n.*?^ *\1", lambda block: spaces(block.group()), page)

def heading_anchors(page: str) -> set[str]:
    """The anchors that GitHub gives to a page's headings. A repeated one gets `-1`, `-2` and so on."""
    titles = (re.sub(r"\]\([^)]*\)", "", title) for title in re.findall(r"(?m)^#{1,6} +(.*)", page))
    counts = Counter(re.sub(r"[^\w -]", "", title.lower()).replace(" ", "-") for title in titles)
    return {f"{anchor}-{n}" if n else anchor for anchor, count in counts.items() for n in range(count)}

def anchors(tree: Tree) -> Iterator[tuple[str, int, str]]:
    """A link into a Markdown page names one of its headings. `links` reports a missing page."""
    pages = {path: without_fences(text) for path, text in tree.of(".md")}
    for path, line, _, match in find(pages.items(), r"\]\((?![a-z]+:)([^)\s#]*)#([^)\s]+)"):
        target = normpath(join(dirname(path), match.group(1))) if match.group(1) else path
        if target in pages and match.group(2) not in heading_anchors(pages[target]):
            yield path, line, f"{target} has no heading for `#{match.group(2)}`: correct or remove the link"

def quoted_messages(tree: Tree) -> Iterator[tuple[str, int, str]]:
    """The messages that begin the rows of the troubleshooting page are in the source; `...` is any text."""
    source = "".join(text for path, text in tree.of(".rs") if "/src/" in path and "tests" not in path)
    lines = (line for line in re.sub(r"\\\n *", "", source).split("\n") if '"' in line)
    strings = "\n".join(line for line in lines if not line.lstrip().startswith("//"))
    for path, line, _, cell in find(tree.of("docs/operate/troubleshooting.md"), r"^\| `[^|]*"):
        for message in re.findall(r"`([^`]+)`", cell.group()):
            if " " in message and not re.search(".*".join(map(re.escape, message.split(" ..."))), strings):
                yield path, line, f"the source has no message `{message}`: quote its present wording"

RULES = {  # each gives path, line, and what is wrong and what to do
    "columns": lambda tree: find(tree.of(".rs"), r"^.{111,}$", "over 110 columns: wrap the line"),
    "blanks": lambda tree: find(tree.of("", but="LICENSE"), r"\t|[ \r]+$", "a tab or trailing blanks: use spaces"),
    "last_newline": lambda tree: find(tree.of(""), r"[^\n]\Z", "the last line has no end: add a newline"),
    "file_lines": lambda tree: find(tree.of(".rs"), r"\A(?:.*\n){501,}", "over 500 lines: part its two ideas"),
    "function_lines": function_lines,
    "names": names,
    "top_level": lambda tree: ((path, 1, "has no place at the top: move it into a folder")
                               for path in tree.paths if path.split("/")[0] not in TOP and path[0] != "."),
    "imports": imports,
    "planted": planted,
    "unsafe_place": lambda tree: find((file for file in tree.code.items() if not file[0].startswith(UNSAFE)),
                                      r"\bunsafe\b", "`unsafe` outside io/: move it behind a safe function there"),
    "unsafe_forbidden": lambda tree: ((root, 1, "lacks `#![forbid(unsafe_code)]`: add it") for root in tree.roots
                                      if not root.startswith(UNSAFE) and "#![forbid(unsafe_code)]" not in tree.code.get(root, "")),
    "unsafe_explained": unsafe_explained,
    "engine_bans": engine_bans,
    "engine_layers": lambda tree: layers(tree, "engine/src/", ENGINE_LAYERS),
    "broker_layers": lambda tree: layers(tree, "broker/src/", BROKER_LAYERS),
    "cluster_layers": lambda tree: layers(tree, "cluster/src/", CLUSTER_LAYERS),
    "remote_layers": lambda tree: layers(tree, "remote/src/", REMOTE_LAYERS),
    "tier_layers": lambda tree: layers(tree, "remote/src/tier/", TIER_LAYERS),
    "cli_layers": lambda tree: layers(tree, "cli/src/", CLI_LAYERS),
    "command_layers": lambda tree: layers(tree, "cli/src/commands/", COMMAND_LAYERS),
    "c_layers": lambda tree: layers(tree, "bindings/c/src/", C_LAYERS),
    "engine_impls": lambda tree: impls(tree, "engine/src/"),
    "cluster_impls": lambda tree: impls(tree, "cluster/src/"),
    "leftovers": lambda tree: find(tree.of("", but=SELF), r"\b(?:TODO|FIXME|XXX)\b|\b(?:todo|unimplemented|dbg)!",
                                   "`{}`: do it, or leave it out"),
    "unwraps": lambda tree: find(shipped(tree, "io/src/", "engine/src/", "cli/src/"), r"\.\s*unwrap\s*\(\s*\)",
                                 "`unwrap` outside tests: return an error, or `expect` with a reason"),
    "deprecated": lambda tree: find(tree.code.items(), r"#!?\[deprecated\b", "a deprecated item: delete it"),
    "hidden": lambda tree: find(tree.code.items(), r"\bdoc\(hidden\)(?!\]\s*pub mod internal\b)",
                                "a hidden item: make it private, or move it to the module `internal`"),
    "root_items": root_items,
    "named_paths": named_paths,
    "named_tests": named_tests,
    "links": links,
    "anchors": anchors,
    "quoted_messages": quoted_messages,
    "machine": lambda tree: find(tree.of("", but=SELF), MACHINE, "`{}` is about one machine"
                                 ": leave it out"),
}

# A workspace that breaks every rule: `~rule*3` in a line means that the rule finds three things there.
SIGNS = {"<tab>": "\t", "<blank>": " ", "<100>": "x" * 100, "<cut>\n": "",
         "<59 names>": "A," * 29 + "\n" + "B," * 30,
         "<68 lines>\n": "\n" * 68, "<500 lines>\n": "\n" * 500, "<forbid>": "#![forbid(unsafe_code)]"}
PLANTED = r'''
== Cargo.toml: workspace = { resolver = "3", members = ["io", "engine", "cli"] }
== ../elsewhere/Cargo.toml: package = { name = "elsewhere", edition = "2024" }
== ../elsewhere/src/lib.rs: // empty
== cli/Cargo.toml: package = { name = "thalweg-cli", edition = "2024" }
dependencies.thalweg-io = { path = "../io", features = ["planted"] } # ~planted
== io/Cargo.toml: package = { name = "thalweg-io", edition = "2024" }
features.planted = []
features.default = ["planted"] # ~planted
dependencies.elsewhere-too = "1"
dependencies.elsewhere.path = "../../elsewhere" # ~imports
== engine/Cargo.toml: package = { name = "thalweg", edition = "2024" }
dependencies.thalweg-io.path = "../io"
dev-dependencies.thalweg-cli.path = "../cli" # ~imports
== cli/src/main.rs: // #![forbid(unsafe_code)] ~unsafe_forbidden
== cli/src/values/utils.rs: use crate::Cli; use crate::commands::log; // ~names ~cli_layers*2
== cli/src/commands/topic/list.rs: use crate::records::A; use crate::commands::log::B; // ~command_layers
== bindings/c/src/open.rs: use crate::status::Failure; use crate::handles::LogHandle; // ~c_layers
== broker/src/metadata/view.rs: use crate::refusal::Refusal; use crate::node::Running; // ~broker_layers
== cluster/src/health/peers.rs: use crate::local::Local; use crate::node::Node; // ~cluster_layers
impl Node {} // ~cluster_impls
== remote/src/tier/handle.rs: use crate::{memory, store}; use crate::{modes, store}; // ~remote_layers
== remote/src/tier/read/cache.rs: use crate::tier::error::A; use crate::tier::upload::B; // ~tier_layers
use crate::tier::Tier; // ~tier_layers
== engine/src/v2/offsets.rs: // ~names ~engine_layers
== engine/src/wal/ring.rs: use crate::ids::Offset; use super::group::Placed; pub struct Ring;
use crate::shard::Shard; use super::super::api::Log; // ~engine_layers*2
use crate::{Config, Log}; // ~engine_layers
#[cfg(test)] use crate::api::Log;
impl Ring {}
impl<B: Backend> Turn<B> for Shard<B> {}
impl<B: Backend> Shard<B> {} // ~engine_impls
== engine/src/api/ticket.rs: // does not need what the list allows ~engine_bans
== engine/src/inspect/mod.rs: fn a() { b.try_exists(); std::thread::sleep(a) } // ~engine_bans
== engine/src/api/log.rs: // empty
== engine/src/wal/long.rs: // ~file_lines
<500 lines>
== engine/src/wal/not_long.rs: <500 lines>
== engine/src/log/tests.rs: fn a_test_of_this_name_is_there() { std::fs::read(b).unwrap(); }
== engine/examples/root.rs: fn main() { a.unwrap() } // ~unsafe_forbidden
== engine/src/lib.rs: <forbid> //! not code: unsafe { std::fs::read(a).unwrap() } ~root_items
pub use a::{<59 names>};
pub use b::C;
#[doc(hidden)]
pub mod internal;
#[doc(hidden)] #[deprecated] fn old() {} // ~hidden ~deprecated
const A: (&str, char, &str) = (r#"" unsafe { std::fs"#, '"', "\" unsafe {"); fn f<'a>(b: &'a u8, c: &'a u8) {}
fn long(a: [u8; 2]) -> [u8; 2] { // ~function_lines
    let b = ('}', "}", '\'', '\"'); /* } /* } */ } */ a.unwrap(); // ~unwraps
<68 lines>
}
fn not_long() { let b = ('{', "{", '\u{7b}', r"{");
<68 lines>
}
use std::{io, fs}; fn g() { std::net::bind(); std::thread::sleep(); SystemTime::now() } // ~engine_bans*4
fn h() { let a: HashMap = rand::random(); Instant::now(); path.exists() } // ~engine_bans*4
fn i<'a>() { FxHashMap::new(); a.unwrap_or(b); a.unwrap() } fn j(a: &'a u8) {} // ~unwraps
#[cfg(test)]
mod tests { fn a() { std::fs::read(a).unwrap(); } }
fn k() { a // the tests have ended
    .unwrap(); unsafe { todo!() } } // TODO ~unwraps ~unsafe_place ~leftovers*2
struct L { #[cfg(test)] a: u8 } fn l() { a.unwrap() } // ~unwraps
#[cfg(test)] use a::b; fn m() { a.unwrap() } // ~unwraps
== io/src/lib.rs: // SAFETY: it has no data.
unsafe impl Send for A {}
unsafe impl Sync for A {} // SAFETY: too late. ~unsafe_explained
/// # Safety
/// `at` is valid.
#[inline]
pub unsafe fn read(at: *const u8) -> u8 {
    // SAFETY: as promised.
    let a =
        unsafe { *at };
    unsafe { *at } // ~unsafe_explained
}
// SAFETY: no heading, as a function has, and too far from the block.
pub unsafe fn write() { // ~unsafe_explained
    unsafe { read() } // ~unsafe_explained
}
== io/src/form.rs: // ~blanks<tab>
// ~blanks<blank>
<100>0123456789
<100>// ~columns
== docs/end.txt: ~last_newline<cut>
== notes.txt: ~top_level
== .ci/run: /tmp/x project/root/x registry+https://github.com/rust-lang/crates.io-index
pip --index-url x; cd /root/x /home/me http://10.0.0.1 registry+https://x [source.x] # ~machine*6
== README.md: `engine/src/api/log.rs` `wal/long.rs` `engine/*/lo*.rs` `io/` `quarantine/` `/proc/stat` [a](https://b.c) [a](#b)
`engine/src/gone.rs` `gone.rs` `gone/` `engine/gone` `engine/*.py` ~named_paths*5
[here](docs/end.txt#a) [gone](gone.md) ~links
`not_long` `thalweg_background_errors_of_a_disk` `a_test_of_this_name_is_there` `a_test_that_is_gone` ~named_tests
## B
[a](docs/page.md#the-io_uring-ring-and-its-map) [a](docs/page.md#limits-1) [a](https://b.c/page.md#gone)
[a](docs/page.md#gone) [a](docs/page.md#limits-2) [a](docs/page.md#comment) [a](#limits) ~anchors*4
[a](gone.md#a) ~links
== docs/page.md: # The `io_uring` ring, and [its map](../ARCHITECTURE.md#map)
## Limits
```sh
# comment
[a](#example)
```
### Limits
[a](#limits) [a](#Limits) [a](../README.md#gone) ~anchors*2
== cli/src/terminal/messages.rs: const A: &str = "shard {shard} has \
    stopped";
// "only a comment"
== docs/operate/troubleshooting.md: | `shard ... has stopped`, `ERROR_CODE` | `any command` |
| `shard ... has halted`, `only a comment` | ~quoted_messages*2
== ARCHITECTURE.md: # Map
    engine/   lib.rs
    gone/     log/gone.rs ~named_paths*2'''

def self_test():
    with tempfile.TemporaryDirectory() as place:
        root, wanted = Path(place, "tree"), Counter()
        for part in PLANTED.split("\n== ")[1:]:
            path, text = f"{part}\n".split(": ", 1)
            for sign, meant in SIGNS.items():
                text = text.replace(sign, meant)
            Path(root, path).parent.mkdir(parents=True, exist_ok=True)
            Path(root, path).write_text(text)
            for line, text in enumerate(text.split("\n"), 1):
                for rule, count in re.findall(r"~(\w+)(?:\*(\d))?", text):
                    wanted[path, line, rule] = int(count or 1)
        output("git", "init", "--quiet", root)
        _, findings = check(root)
    found = Counter((path, line, rule) for path, line, _, rule in findings)
    bad = [f"missed: {lost}" for lost in wanted - found] + [f"not wanted: {extra}" for extra in found - wanted]
    bad += [f"never planted: {rule}" for rule in RULES.keys() - {rule for _, _, rule in wanted}]
    print(*bad, f"tidy: self-test, {sum(wanted.values())} violations planted, {len(bad)} mistakes", sep="\n")
    return bool(bad)

def check(root):
    tree = Tree(os.path.realpath(root))
    return tree, sorted({(*found[:3], name) for name, rule in RULES.items() for found in rule(tree)})

def main():
    tree, findings = check(Path(__file__).parent.parent)
    for path, line, message, _ in findings:
        print(f"{path}:{line}: {message}")
    print(f"tidy: {len(tree.paths)} files, {len(RULES)} rules, {len(findings)} findings")
    return bool(findings)

if __name__ == "__main__":
    sys.exit(self_test() if "--self-test" in sys.argv else main())
