"""The commands, flags, values and environment variables that `thalweg --help` shows."""

import re
from collections.abc import Iterator

from listing import Fact
from rig import Cluster

#: Documented commands that the help does not list.
HIDDEN = ["thalweg completions", "thalweg man"]
#: The ends of facts that the help shows, each with another spelling that it does not list as an entry.
ALIASES = [
    ("option --broker", "option --bootstrap-server"),
    ("option --broker", "option --bootstrap-servers"),
    ("--acks=all", "--acks=-1"),
    ("=jsonl", "=json"),
    ("er-byte-rate", "er_byte_rate"),
]


def entries(help_text: str, section: str) -> list[str]:
    """The entries of a section of clap's long help, each joined into one line."""
    body = re.search(rf"^{section}:\n(.*?)(?=^\S|\Z)", help_text, re.M | re.S)
    parts = re.split(r"^(?= {2}\S| {6}--)", body[1] if body else "", flags=re.M)
    return [" ".join(entry.split()) for entry in parts[1:]]


def values(entry: str) -> list[str]:
    if short := re.search(r"\[possible values: (.*?)\]", entry):
        return short[1].split(", ")
    return re.findall(r" - ([\w-]+)", entry.partition("Possible values:")[2])


def facts(rig: Cluster, command: str) -> Iterator[Fact]:
    """The facts of a command and of all commands below it."""
    shown = rig.attempt(*command.split()[1:], "--help")
    if shown.returncode:
        return
    yield command, "command"
    for position, entry in enumerate(entries(shown.stdout, "Arguments"), 1):
        yield command, f"argument {position}"
        yield from ((command, f"value {value}") for value in values(entry))
    for section in set(re.findall(r"^([A-Z][\w ]*):$", shown.stdout, re.M)):
        for entry in entries(shown.stdout, section):
            if head := re.match(r"(?:(-\w),? )?(--[\w-]+)?", entry):
                rest = entry[head.end() :].lstrip()
                for flag in filter(None, head.groups()):
                    yield command, f"{'option' if rest.startswith('<') else 'flag'} {flag}"
                    yield from ((command, f"value {flag}={value}") for value in values(entry))
            yield from ((command, f"variable {name}") for name in re.findall(r"\[env: (\w+)", entry))
    for entry in entries(shown.stdout, "Commands"):
        aliases = re.findall(r"\[alias(?:es)?: (.*?)\]", entry)
        for name in {entry.split()[0], *", ".join(aliases).replace(",", "").split()} - {"help"}:
            yield from facts(rig, f"{command} {name}")


def observe(rig: Cluster, listed: set[Fact]) -> set[Fact]:
    """What the help shows, and what of the listed facts still works although the help hides it."""
    found = {fact for command in ["thalweg", *HIDDEN] for fact in facts(rig, command)}
    for command, fact in sorted(listed):
        if fact == "command" and (command, fact) not in found:
            found.update(facts(rig, command))
    aliases = {
        (at, it.removesuffix(old) + new) for at, it in found for old, new in ALIASES if it.endswith(old)
    }
    for command, fact in (listed | aliases) - found:
        kind, _, word = fact.partition(" ")
        if kind in ("flag", "value", "option"):
            tried = rig.attempt(*command.split()[1:], f"{word}=1" if kind == "option" else word, "--help")
            # "1" may not suit the option, but only a known option gets as far as checking its value.
            if tried.returncode == 0 or (kind == "option" and "invalid value" in tried.stderr):
                found.add((command, fact))
    return found
