"""The format of the committed lists: a subject on a line, and the facts about it indented below."""

from collections.abc import Iterable
from itertools import groupby
from pathlib import Path

#: A subject, such as a type or a command, and one thing about it that programs may rely on.
Fact = tuple[str, str]

HEADER = "# What programs may rely on. Written by `tests/compat/release`.\n"


def read(path: Path) -> set[Fact]:
    facts, subject = set(), ""
    for line in path.read_text().splitlines():
        if line.startswith(" "):
            facts.add((subject, line.strip()))
        elif not line.startswith("#"):
            subject = line
    return facts


def write(path: Path, facts: Iterable[Fact]) -> None:
    with path.open("w") as file:
        file.write(HEADER)
        for subject, group in groupby(sorted(facts), key=lambda fact: fact[0]):
            file.write(f"{subject}\n")
            file.writelines(f"  {fact}\n" for _, fact in group)


def report(what: str, listed: set[Fact], breaks: list[str]) -> int:
    """Prints the outcome of a check and returns its exit code."""
    for line in breaks:
        print(f"BROKEN {line}")
    print(f"{what}: {len(listed)} released facts checked, {len(breaks)} broken")
    if breaks:
        print("Restore these, or remove them from the list and give the upgrade step in the changelog.")
    return 1 if breaks else 0


def check(what: str, path: Path, found: set[Fact], is_release: bool) -> int:
    """Reports the listed facts that were not found. At a release, a passing check extends the list."""
    listed = read(path)
    code = report(what, listed, [f"{subject}: {fact}" for subject, fact in sorted(listed - found)])
    if code == 0 and is_release:
        write(path, found)
    return code
