"""Turns the `--help` of every command into Markdown."""

import re
from collections.abc import Iterator
from pathlib import Path

from markdown_table import escape, table
from rig import Cluster

#: An option or argument, and its description.
Entry = tuple[str, str]

#: Only some builds have these flags, and the page must not depend on the build.
BEHIND_FEATURES = ("`--etcd ",)

#: The most described values that stay readable in one cell.
VALUES_IN_CELL_MAX = 12


def description(text: str) -> str:
    """An entry's paragraphs as one line, with clap's notes in brackets as sentences."""
    sentences = []
    for paragraph in re.split(r"\n\s*\n", text.strip()):
        head, *values = re.split(r"\n\s*- ", paragraph.strip())
        if head == "Possible values:":
            pairs = (value.partition(":") for value in values)
            paragraph = ". ".join(f"`{name}`{colon}{meaning}" for name, colon, meaning in pairs)
        sentences.append(" ".join(paragraph.split()))
    line = ". ".join(sentence.removesuffix(".") for sentence in sentences)
    line = re.sub(r"\.? ?\[env: (\w+)=?\]", r". Variable: `\1`", line)
    line = re.sub(r"\.? ?\[(default|alias(?:es)?|possible values): (.*?)\](?= ?(?:$|[.\[]))", note, line)
    return line.lstrip(". ") + "."


def note(found: re.Match[str]) -> str:
    value = found[2] if " " in found[2] or found[2].isalpha() else f"`{found[2]}`"
    return f". {found[1].capitalize()}: {value}"


def entries(section: str) -> Iterator[Entry]:
    """Reads both of clap's layouts, which put a description beside its flag or below it."""
    for entry in re.split(r"^(?= {2}\S| {6}--)", section, flags=re.M)[1:]:
        name, *text = re.split(r"  +|\n", entry.strip(), maxsplit=1)
        yield f"`{name}`", description("".join(text))


class Help:
    """What one command prints for `--help`."""

    def __init__(self, rig: Cluster, words: list[str]) -> None:
        ran = rig.attempt(*words, "--help")
        ran.check_returncode()
        text = ran.stdout.replace(f"{Path(rig.thalweg).name} ", "thalweg ")
        self.about, rest = text.split("\nUsage: ", 1)
        self.usage, _, rest = rest.partition("\n\n")
        section = re.compile(r"^([A-Z][\w ]*):\n((?: {2}.*\n|\n)+)", re.M)
        sections = {title: body for title, body in section.findall(rest) if title != "Examples"}
        self.notes = section.sub(lambda found: found[0] * (found[1] not in sections), rest)
        self.commands = [entry for entry in entries(sections.pop("Commands", "")) if entry[0] != "`help`"]
        self.broker = list(entries(sections.pop("Broker", "")))
        own = (entry for body in sections.values() for entry in entries(body))
        self.options = [it for it in own if not it[0].startswith(("`-h, --help`", *BEHIND_FEATURES))]


def prose(text: str) -> Iterator[str]:
    """Paragraphs as they are wrapped for a terminal. One with indented lines keeps its layout."""
    for paragraph in filter(None, re.split(r"\n\s*\n", text.strip("\n"))):
        if re.search(r"^ ", paragraph, re.M):
            yield f"```text\n{paragraph}\n```\n"
        else:
            yield escape(paragraph).removesuffix(".") + ".\n"


def option_tables(options: list[Entry]) -> Iterator[str]:
    """The table of options, and one for the values of each option that has too many for a cell."""
    rows, lists = [], []
    for name, meaning in options:
        head, *parts = re.split(r" (`[\w-]+`): ", meaning)
        values = list(zip(parts[::2], parts[1::2], strict=True))
        if len(values) > VALUES_IN_CELL_MAX:
            meaning = f"{head} See the table below."
            lists.append(table([name, "Meaning"], values))
        rows.append((name, meaning))
    yield table(["Option", "Meaning"], rows)
    yield from lists


def command(rig: Cluster, words: list[str], common: list[Entry], broker: list[Entry]) -> Iterator[str]:
    """The section of a command, followed by those of its subcommands."""
    shown = Help(rig, words)
    yield f"#{'#' * len(words)} thalweg {' '.join(words)}\n"
    yield from prose(shown.about)
    # A command that only has subcommands shares its options with them.
    if not re.fullmatch(r".* <COMMAND>", shown.usage):
        usage = "\n".join(line.strip() for line in shown.usage.splitlines())
        yield f"```text\n{usage}\n```\n"
        if own := [entry for entry in shown.options + shown.broker if entry not in common + broker]:
            yield from option_tables(own)
        if shown.broker:
            yield "It also takes the [connection options](#connection-options).\n"
    yield from prose(shown.notes)
    for name, _ in shown.commands:
        yield from command(rig, [*words, name.strip("`")], common, broker)


def sections(rig: Cluster) -> str:
    rig.env["COLUMNS"] = "100"  # the page keeps the line breaks of the help's paragraphs
    root, broker = Help(rig, []), Help(rig, ["topic", "list"]).broker
    names = [name.strip("`") for name, _ in root.commands]
    index = [(f"[`{name}`](#thalweg-{name})", it[1]) for name, it in zip(names, root.commands, strict=True)]
    parts = [table(["Command", "Purpose"], index)]
    parts += ["## Common options\n", table(["Option", "Meaning"], root.options)]
    parts += ["## Connection options\n", table(["Option", "Meaning"], broker)]
    parts += [part for name in names for part in command(rig, [name], root.options, broker)]
    return "\n".join(parts)
