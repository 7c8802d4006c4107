"""A cgroup with a memory limit, whose processes cannot use io_uring. The cgroups may be of either version."""

import os
import re
import sys
import uuid
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path


def memory_group() -> Path | None:
    """The group in which this process can make others with a memory limit, if any."""
    groups = dict(line.split(":", 2)[1:] for line in Path("/proc/self/cgroup").read_text().splitlines())
    if "memory" in groups:
        found: Path | None = Path("/sys/fs/cgroup/memory" + groups["memory"])
    else:
        # In version 2, a group that has processes cannot limit its children.
        own = Path("/sys/fs/cgroup" + groups.get("", "/"))
        controls = (it / "cgroup.subtree_control" for it in [own, *own.parents])
        found = next((it.parent for it in controls if it.exists() and "memory" in it.read_text()), None)
    return found if found and os.geteuid() == 0 and os.access(found, os.W_OK) else None


class Container:
    def __init__(self, mib: int) -> None:
        parent = memory_group()
        assert parent, "a memory limit needs root, and a cgroup with the memory controller"
        self.mib, self.group = mib, parent / f"thalweg-{uuid.uuid4().hex[:8]}"
        self.group.mkdir()
        limits = {"memory.max": mib << 20, "memory.swap.max": 0, "memory.limit_in_bytes": mib << 20,
                  "memory.memsw.limit_in_bytes": mib << 20}
        for name, value in limits.items():
            if (self.group / name).exists():
                (self.group / name).write_text(str(value))
        #: Takes the flags of confine.py, and then the command to run inside.
        self.command = [sys.executable, Path(__file__).resolve().with_name("confine.py"), self.group]

    def read(self, *names: str) -> str:
        """The first of these files that this version of cgroups has."""
        return next((path.read_text() for name in names if (path := self.group / name).exists()), "")

    def remove(self, label: str) -> None:
        if peak := self.read("memory.peak", "memory.max_usage_in_bytes"):
            print(f"{label} had at most {int(peak) >> 20} MiB", flush=True)
        self.group.rmdir()

    def violations(self, pid: int, log: str) -> Iterator[str]:
        """Compares a broker that is ready, and its log, with what the container promises."""
        [kills] = re.findall(r"^oom_kill (\d+)", self.read("memory.events", "memory.oom_control"), re.M)
        if int(kills):
            yield f"the kernel has killed it for lack of memory ({kills} in all)"
        if str(pid) not in self.read("cgroup.procs").split():
            yield "it is not in its cgroup"
        if f"under a limit of {self.mib} MiB" not in log:
            yield "it has not reported its memory limit"
        if "io_uring is unavailable" not in log:
            yield "it has not reported that io_uring is unavailable"
        for descriptor in Path(f"/proc/{pid}/fd").glob("*"):
            with suppress(FileNotFoundError):
                if os.readlink(descriptor) == "anon_inode:[io_uring]":
                    yield "it uses io_uring"
