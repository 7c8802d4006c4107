"""The log in a container as most runtimes make it, and in one as the guide has it."""

import json

#: What Docker leaves to root.
RIGHTS = """CHOWN DAC_OVERRIDE FSETID FOWNER MKNOD NET_RAW SETGID SETUID SETFCAP SETPCAP NET_BIND_SERVICE SYS_CHROOT
    KILL AUDIT_WRITE"""
UNLIMITED = (1 << 64) - 1
SCRIPT = "thalweg doctor --json; THALWEG_LOG=info thalweg log append a hello --create; thalweg log read a"
#: What is missing in the first of them, and the words of doctor that allow it.
MISSING = {
    "io-uring": "--security-opt seccomp=tuning/seccomp.json",
    "memlock": "--ulimit memlock=-1:-1",
    "open-files": "--ulimit nofile=65536",
    "cpu-quota": "--cpus",
    "memory-limit": "--memory",
    "io-limit": "--device-write-bps",
}


def bundle(profile, small):
    """What runc is told. `small` is without io_uring, which most profiles forbid, and within narrow limits."""
    locked, files, resources = UNLIMITED, 65536, {"cpu": {"cpus": "2-3"}}
    if small:
        calls = [group for group in profile["syscalls"] if "io_uring_setup" not in group["names"]]
        profile, locked, files = {**profile, "syscalls": calls}, 64 << 10, 1024
        resources = {
            "cpu": {"cpus": "2-3", "quota": 100_000, "period": 100_000},
            "memory": {"limit": 64 << 20},
            # That is the disk with the volume.
            "blockIO": {"throttleWriteBpsDevice": [{"major": 259, "minor": 0, "rate": 1 << 30}]},
        }
    mounts = [
        {"destination": "/proc", "type": "proc", "source": "proc"},
        {"destination": "/sys", "type": "sysfs", "source": "sysfs", "options": ["ro"]},
        {"destination": "/sys/fs/cgroup", "type": "cgroup", "source": "cgroup", "options": ["ro"]},
    ]
    volume = {"/var/lib/thalweg": "/nvme/small" if small else "/nvme/free"}
    for inside, outside in {"/bin": "/bin", "/lib64": "/lib64", "/usr": "/usr", **volume}.items():
        mounts.append({"destination": inside, "type": "bind", "source": outside, "options": ["rbind"]})
    rights = [f"CAP_{name}" for name in RIGHTS.split()]
    limits = {"RLIMIT_MEMLOCK": locked, "RLIMIT_NOFILE": files}
    return json.dumps({
        "ociVersion": "1.0.2",
        "process": {
            "args": ["sh", "-c", SCRIPT],
            "cwd": "/",
            "env": ["PATH=/usr/bin:/bin", "THALWEG_DATA_DIR=/var/lib/thalweg", "THALWEG_CONFIG=/thalweg.toml"],
            "user": {"uid": 0, "gid": 0},
            "capabilities": {kind: rights for kind in ("bounding", "effective", "permitted")},
            "rlimits": [{"type": name, "soft": limit, "hard": limit} for name, limit in limits.items()],
        },
        "root": {"path": "/container"},
        "mounts": mounts,
        "linux": {
            "namespaces": [{"type": kind} for kind in ("pid", "mount", "ipc", "uts", "cgroup")],
            "cgroupsPath": "/container",
            "resources": resources,
            "seccomp": profile,
        },
    })


def run(guest, name):
    """What doctor finds in a container, by check, and what the log says that takes and gives a record there."""
    # There is no way to change the root that a kernel starts with.
    script = f"mkdir -p /nvme/{name}; runc run --no-pivot --bundle /{name} {name}"
    code, out, errors = guest.try_to(script)
    assert code == 0 and out.endswith("\nhello\n"), f"it ended with {code}: {out[-500:]}{errors[-1000:]}"
    return {check["id"]: check for check in json.loads(out.splitlines()[0])["checks"]}, errors
