"""Runs the binary under test in a temporary directory."""

import json
import os
import subprocess
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

TIMEOUT_S = 300


class Sandbox:
    def __init__(self, thalweg: Path, folder: Path) -> None:
        self.thalweg, self.folder = thalweg, folder
        self.env = {name: value for name, value in os.environ.items() if not name.startswith("THALWEG_")}

    def attempt(self, *arguments: str) -> subprocess.CompletedProcess[str]:
        return subprocess.run(
            [self.thalweg, *arguments],
            cwd=self.folder,
            env=self.env,
            input="",
            capture_output=True,
            text=True,
            timeout=TIMEOUT_S,
            check=False,
        )

    def json(self, line: str, codes: tuple[int, ...] = (0,)) -> list[Any]:
        """Runs a command line with --json, and returns the documents that it printed."""
        ran = self.attempt(*line.split(), "--json")
        if ran.returncode not in codes:
            raise SystemExit(f"BROKEN `thalweg {line}` ended with {ran.returncode}: {ran.stderr}")
        return [json.loads(document) for document in ran.stdout.splitlines()]

    @contextmanager
    def background(self, *command: str | Path) -> Iterator[subprocess.Popen[str]]:
        pipe = subprocess.PIPE
        process = subprocess.Popen(command, cwd=self.folder, env=self.env, stdin=pipe, stdout=pipe, text=True)
        with process:
            try:
                yield process
            finally:
                process.terminate()
                try:
                    process.wait(TIMEOUT_S)
                finally:
                    process.kill()
