"""Runs steps side by side, and records each for results.py."""

import os
import shutil
import subprocess
import time
from collections.abc import Sequence
from dataclasses import dataclass
from pathlib import Path

import counts

FAILURE_LINES = 60
HEAVY_MAX = max(1, len(os.sched_getaffinity(0)) // 2)


@dataclass
class Step:
    name: str
    command: Sequence[str | Path]
    #: The areas that include it.
    areas: Sequence[str] = ()
    #: What it cannot run without: a tool of tests/install/tools, or a key of `PREPARED` in main.py.
    needs: Sequence[str] = ()
    #: The JUnit report that it writes.
    report: Path | None = None
    #: Whether it fills two cores by itself. Two such steps at once only make each other poll for longer.
    is_heavy: bool = False
    #: The part of the full tier that runs it, if any.
    part: str | None = "workspace"
    in_ci: bool = False


class Schedule:
    def __init__(self, folder: Path, seconds_max: int) -> None:
        shutil.rmtree(folder, ignore_errors=True)
        folder.mkdir(parents=True)
        self.folder, self.seconds_max, self.count = folder, seconds_max, 0
        self.running: dict[int, tuple[subprocess.Popen[bytes], Step, int, float]] = {}

    def run(self, steps: Sequence[Step], at_once: int = 1) -> list[Step]:
        """Starts the steps in order, and returns those that failed."""
        waiting, failed = list(steps), []
        try:
            while waiting or self.running:
                for step in list(waiting):
                    heavy = sum(other.is_heavy for _, other, *_ in self.running.values())
                    if len(self.running) < at_once and heavy + step.is_heavy <= HEAVY_MAX:
                        waiting.remove(step)
                        self.start(step)
                failed += self.finish_one()
        finally:
            for process, *_ in self.running.values():
                process.terminate()
            for process, *_ in self.running.values():
                process.wait()
        return failed

    def note(self, step: Step, line: str) -> None:
        """Records a step that does not run, with this line as its output."""
        self.count += 1
        (self.folder / f"{self.count}.log").write_text(line + "\n")
        self.record(self.count, 0, 0, step)

    def start(self, step: Step) -> None:
        self.count += 1
        log = self.folder / f"{self.count}.log"
        print(f"{'started':28}{step.name} ({os.path.relpath(log)})", flush=True)
        if step.report:
            step.report.unlink(missing_ok=True)
        # `timeout` passes our signal on to the step's whole process group.
        command = ["timeout", "--verbose", "--kill-after=30", str(self.seconds_max), *step.command]
        # Only the Rust tests read these, and every `thalweg` command would check each for a typo.
        unused = [] if step.report else [*counts.variables(0), "THALWEG_STORES", "THALWEG_NO_SKIPS"]
        env = {name: value for name, value in os.environ.items() if name not in unused}
        with log.open("wb") as output:
            # Linux shares the CPU between sessions, so a step with many threads does not starve the others.
            process = subprocess.Popen(
                command, stdin=subprocess.DEVNULL, stdout=output, stderr=output, env=env,
                start_new_session=True,
            )
        self.running[process.pid] = process, step, self.count, time.monotonic()

    def finish_one(self) -> list[Step]:
        """Waits for any step to end, and returns it if it failed."""
        pid, status, usage = os.wait4(-1, 0)
        if pid not in self.running:  # an orphan, if this is a container's first process
            return []
        process, step, number, started = self.running.pop(pid)
        code = process.returncode = os.waitstatus_to_exitcode(status)
        seconds, cpu = round(time.monotonic() - started), round(usage.ru_utime + usage.ru_stime)
        if step.report and step.report.exists():
            shutil.move(step.report, self.folder / f"{number}.xml")
        self.record(number, code, seconds, step)
        print(f"{'FAILED' if code else 'ok':6}{seconds:5} s,{cpu:5} s CPU   {step.name}", flush=True)
        if code == 0:
            return []
        lines = (self.folder / f"{number}.log").read_text(errors="replace").splitlines()
        lines = [line for line in lines if not line.endswith(" ... left out")]
        print(*(f"  | {line[:300]}" for line in lines[-FAILURE_LINES:]), sep="\n", flush=True)
        return [step]

    def record(self, number: int, code: int, seconds: int, step: Step) -> None:
        with (self.folder / "steps").open("a") as steps:
            print(number, code, seconds, step.name, file=steps)
