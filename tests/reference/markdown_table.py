"""Writes Markdown tables."""

import re
from collections.abc import Iterable, Sequence


def escape(text: str) -> str:
    """Plain text as Markdown. What is between backticks stays code."""
    parts = text.split("`")
    parts[::2] = [re.sub(r"([\\*<])", r"\\\1", part) for part in parts[::2]]
    return "`".join(parts)


def table(header: Sequence[str], rows: Iterable[Sequence[str]]) -> str:
    def line(cells: Sequence[str]) -> str:
        return "|" + "".join(f" {cell} |" if cell else " |" for cell in cells) + "\n"

    body = (line([escape(cell).replace("|", r"\|") for cell in row]) for row in rows)
    return line(header) + "|---" * len(header) + "|\n" + "".join(body)
