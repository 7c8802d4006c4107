"""Finds each setting's default and range by asking `thalweg config show`, and its meaning in the rustdoc."""

import re
from collections.abc import Iterator
from pathlib import Path
from typing import NamedTuple

from rig import Cluster

#: For each source file, the structs that define tables of settings.
STRUCTS = {
    "broker/src/config.rs": {
        "BrokerConfig": "", "ListenerConfig": "listeners.0", "TlsConfig": "listeners.0.tls",
        "AdminConfig": "admin", "LimitsConfig": "limits", "TopicDefaults": "topics", "GroupsConfig": "groups",
        "StoreConfig": "store",
    },
    "broker/src/config/consumer_groups.rs": {"ConsumerGroupsConfig": "consumer_groups"},
    "broker/src/config/security.rs": {
        "SecurityConfig": "security", "FirstUser": "security.first_user", "OAuthConfig": "security.oauth",
    },
    "broker/src/config/transactions.rs": {"TransactionsConfig": "transactions"},
    "cluster/src/config.rs": {"ClusterConfig": "cluster", "PeerTlsConfig": "cluster.tls"},
    "engine/src/config.rs": {
        "Config": "engine", "ThreadConfig": "engine.threads", "WalConfig": "engine.wal",
        "GroupConfig": "engine.group", "CacheConfig": "engine.cache", "LimitsConfig": "engine.limits",
        "SegmentConfig": "engine.segment", "ReadConfig": "engine.read",
    },
    "engine/src/config/commit.rs": {"CommitConfig": "engine.commit"},
    "engine/src/config/maintenance.rs": {"MaintenanceConfig": "maintenance"},
    "remote/src/store/retrying/config.rs": {"RetryConfig": "store.requests"},
    "remote/src/tier/config.rs": {"TierConfig": "tier"},
}
#: The engine's settings that stand at the top of a broker's file.
AT_TOP = ("io_policy", "prefault_cache", "prepare_log")
#: The settings that the reference leaves out, because nobody should need them. Tests set them.
WITHDRAWN = re.compile(
    r"""engine\.(segment\.(?!seal_age_max_ms)\w+ | read\.(?!open_files_max)\w+ | wal\.idle_marker_delay_us
                | limits\.(name_bytes_max|queue_requests_max))
      | tier\.(check_interval_ms|merge_fan_in)
      | store\.requests\.(backoff_ms|backoff_max_ms)""",
    re.X,
)
#: `config show` lists the settings of an optional table only if the required ones are set.
REQUIRED = """listeners.0.tls.certificate listeners.0.tls.key security.first_user.name
    security.first_user.password_file cluster.tls.ca cluster.tls.certificate cluster.tls.key""".split()
KINDS = {"bool": "boolean", "PathBuf": "a path", "SocketAddr": "an address", "String": "text"}
LARGEST = {"u16": 2**16 - 1, "i32": 2**31 - 1, "u32": 2**32 - 1, "u64": 2**64 - 1}
SIZES = {"GiB": 1 << 30, "MiB": 1 << 20, "KiB": 1 << 10}
DURATIONS_MS = {"d": 86_400_000, "h": 3_600_000, "min": 60_000}


class Row(NamedTuple):
    default: str
    range: str
    meaning: str


def fields(root: Path) -> Iterator[tuple[str, tuple[str, str]]]:
    """The key of each field, with its type and the first paragraph of its rustdoc."""
    field = re.compile(r'((?: *///.*\n)+)(?: *#\[.*\n)? *pub (\w+): (.*),')
    for path, structs in STRUCTS.items():
        for name, body in re.findall(r"(?ms)^pub struct (\w+) \{\n(.*?)^\}", (root / path).read_text()):
            for comment, own_name, kind in field.findall(body) if name in structs else []:
                text = " ".join(re.sub(r"(?m)^ *///", "", comment).split("\n\n")[0].split())
                text = re.sub(r"\[(`[^`]+`)\](?:\([^)]*\))?", r"\1", text)  # links to Rust items
                kind = re.sub(r"^Option<(.*)>$", r"\1", kind)
                table = "" if name == "Config" and own_name in AT_TOP else structs[name]
                yield f"{table}.{own_name}".lstrip("."), (kind, text)


def defaults(rig: Cluster) -> dict[str, str]:
    """Each setting with its default as TOML, or with "unset". Topic settings have a page of their own."""
    ran = rig.attempt("config", "show", *(f"--set={key}=x" for key in REQUIRED))
    ran.check_returncode()
    found, table = {}, ""
    for line in ran.stdout.splitlines():
        if line.startswith("["):
            table = line.strip("[]").replace("listeners", "listeners.0") + "."
        elif setting := re.fullmatch(r"(?:# (\w+) is unset|(\w+) = (.*?)) +# .*", line):
            key = table + (setting[1] or setting[2])
            found[key] = "unset" if setting[1] or key in REQUIRED else setting[3]
    return {key: value for key, value in found.items() if not key.startswith("topic_defaults.")}


def shown_default(key: str, value: str) -> str:
    if value.isdigit() and (number := int(value)):
        for unit, size in SIZES.items():
            if "bytes" in key and number % size == 0:
                return f"`{number // size}{unit}`"
        for unit, size in DURATIONS_MS.items():
            if key.endswith("_ms") and number % size == 0:
                return f"`{number}` ({number // size} {unit})"
    return value if value == "unset" else "`" + value.strip('"') + "`"


def broken_rule(rig: Cluster, key: str, value: int | str) -> str:
    """Why the binary rejects this value; empty if it accepts it, or blames another setting."""
    error = rig.attempt("config", "show", f"--set={key}={value}").stderr
    rule = re.search(rf"error: --set: {re.escape(key)}(?:=\w+)?: ([^:\n]*)", error)
    return rule[1] if rule else ""


def numeric_range(rig: Cluster, key: str, largest: int, values: dict[str, str]) -> str:
    """Reads the bounds from the errors for extreme values. cli/tests/cli/settings.rs tries each bound."""
    def default_of(name: re.Match[str]) -> str:
        return values.get(name[0]) or values.get(f"{key.rpartition('.')[0]}.{name[0]}") or name[0]

    at_zero = broken_rule(rig, key, 0)
    rules = f"{at_zero or broken_rule(rig, key, 1)}; {broken_rule(rig, key, largest)}"
    rules = re.sub(r"[a-z_.]+_[a-z]+", default_of, rules)
    rules = re.sub(r"(\d+) ([KMG]iB)", lambda size: str(int(size[1]) * SIZES[size[2]]), rules)

    def number(*patterns: str) -> int:
        return next((int(found[1]) for pattern in patterns if (found := re.search(pattern, rules))), 0)

    if levels := re.search(r"must be (\d+) or (\d+), the levels", rules):
        return f"{levels[1]} to {levels[2]}"
    step = number(r"multiple of (\d+)") or 1
    least = number(r"(\d+) (?:to|and) \d", r"at least (\d+)", r"(\d+) or more") or step * bool(at_zero)
    below = number(r"less than (\d+)")
    most = number(r"\d (?:to|and) (\d+)", r"at most (\d+)") or (below - 1 if below else largest)
    end = "or more" if most == LARGEST["u64"] else f"to {most - most % step}"
    if least and not at_zero:
        return f"0 {end}, except 1 to {least - 1}"
    return f"{least} {end}" + f", a multiple of {step}" * (step > 1)


def observe(rig: Cluster, root: Path) -> dict[str, Row]:
    documented, values, rows = dict(fields(root)), defaults(rig), {}
    for key, value in values.items():
        if WITHDRAWN.fullmatch(key):
            continue
        if key not in documented:
            raise SystemExit(f"{key} has no rustdoc, or its struct is not listed in {Path(__file__).name}")
        kind, meaning = documented[key]
        if kind in LARGEST:
            allowed = numeric_range(rig, key, LARGEST[kind], values)
        elif kind in KINDS:
            allowed = KINDS[kind]
        elif kind.startswith("Vec<"):
            allowed = "a list"
        else:
            choices = broken_rule(rig, key, "x").removeprefix("expected one of ").split(", ")[:-1]
            allowed = ", ".join(f"`{choice}`" for choice in choices)
        rows[key] = Row(shown_default(key, value), allowed, meaning)
    return rows
