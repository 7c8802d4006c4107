#!/usr/bin/env python3
"""Has `thalweg doctor` look at a machine whose settings are really wrong, mend them, and take that back.

    tests/guest/doctor.py --thalweg target/debug/thalweg

The machine is one of our own (`machine.py`), made of what `tests/guest/install` has fetched: no setting of this host
is touched. At first all is well there. Then one thing after the other is set wrong (`faults.py`), and doctor has to
find that and nothing else; what it prints is run as it stands. The log also runs in containers (`container.py`).
"""

import argparse
import difflib
import json
import sys
from functools import partial
from pathlib import Path

import container
from faults import CONFIG, FAULTS, LARGE_CACHE, PREPARE, QUEUE, RIGHT, SETTINGS, WRONG, put
from machine import Guest, installed, program_of_host

HERE = Path(__file__).resolve().parent
TUNING = HERE.parent.parent / "tuning"
#: As a log is started there, at a time when somebody has just corrected the clock.
START = """ulimit -n 65536
taskset -pc 2,3 $$
adjtimex --status 1 --maxerror 0
export THALWEG_DATA_DIR=/nvme/log THALWEG_CONFIG=/etc/thalweg.toml
"""
#: Every setting that the guest has, with its value, and the files of /etc.
SNAPSHOT = """find /proc/sys/vm /proc/sys/kernel /sys/block/*/queue/ /sys/kernel/mm /sys/devices/system \
    /sys/module/*/parameters /etc -type f -perm -200 ! -name ns_last_pid | sort | xargs grep "" /dev/null 2> /dev/null
true"""
KEPT = {"sysctl.conf": "/etc/sysctl.d/90-thalweg.conf", "udev.rules": "/etc/udev/rules.d/90-thalweg.rules"}
#: What Debian does with such files when it starts, and an administrator who has changed them.
SYSCTL = "sysctl --system"
TMPFILES = "systemd-tmpfiles --create"
UDEV = "udevadm control --reload && udevadm trigger --subsystem-match=block && udevadm settle"


def look(guest, script=""):
    """What doctor finds, by check, when it is started from a shell that has run the script."""
    code, out, errors = guest.try_to(f"{{\n{START}{script}\n}} > /dev/null\nthalweg doctor --json")
    assert out, f"doctor ended with {code}: {errors[-1000:]}"
    report = json.loads(out)
    assert code == (report["worst"] == "fail"), f"doctor ended with {code}, and the worst is {report['worst']}"
    return {check["id"]: check for check in report["checks"]}


def wrong(checks):
    """What is not as it should be, with the verdict."""
    return {name: check["verdict"] for name, check in checks.items() if check["verdict"] in ("warn", "fail")}


def expect(found, wanted):
    assert found == wanted, f"found {found}, wanted {wanted}"


def settings(guest):
    return guest.run(SNAPSHOT).splitlines()


def same(before, after):
    """Nothing at all has changed."""
    changes = list(difflib.unified_diff(before, after, n=0, lineterm=""))[2:]
    assert not changes, f"{len(changes)} lines about what differs, which begin with {changes[:10]}"


def all_is_well(guest):
    """Nothing is wrong, and there is nothing that can't be seen."""
    others = {name: check for name, check in look(guest).items() if check["verdict"] != "pass"}
    assert not others, others


def is_told(guest, fault):
    """Doctor finds a fault and no other. If it prints a command against that, the command helps."""
    names = fault.checks.split()
    try:
        checks = look(guest, fault.script)
        expect(wrong(checks), {name: fault.verdict for name in names})
        check = checks[names[0]]
        assert fault.found in check["found"], check
        command = check["fix"]["by_hand"] if check["fix"] else None
        # There is no systemd.
        if command and not command.startswith("systemctl "):
            expect(wrong(look(guest, f"{fault.script}\n{command}")), {})
    finally:
        guest.try_to(fault.back)


def is_found(guest, number):
    """A setting is found to be wrong, beside those that were before."""
    name, path, _, value, found = SETTINGS[number]
    guest.run(put([(path, value)]))
    checks = look(guest)
    expect(wrong(checks), {known: "warn" for known, *_ in SETTINGS[:number + 1]})
    assert found in checks[name]["found"], checks[name]


def mend(guest):
    """All settings are mended and taken back to the byte, then mended by the commands that doctor prints."""
    # The kernel changes these by itself when others are set.
    followers = {f"{QUEUE}/nr_requests": 64, f"{QUEUE}/iosched/read_expire": 123, "/proc/sys/vm/min_free_kbytes": 20000}
    guest.run(put(followers.items()))
    neglected = settings(guest)
    script = guest.run(f"{{\n{START}}} > /dev/null\nthalweg doctor --fix --dry-run")
    same(neglected, settings(guest))
    guest.run(f"{START}thalweg doctor --fix")
    expect(wrong(look(guest)), {})
    mended = settings(guest)
    guest.run("thalweg doctor undo")
    same(neglected, settings(guest))
    guest.run(script)
    same(mended, settings(guest))


def restart(guest):
    """What was mended is so again after a restart, which begins with other values and then reads the files."""
    mended = settings(guest)
    guest.run(WRONG)
    guest.run("ln -s udevadm /usr/bin/systemd-udevd; systemd-udevd --daemon")
    guest.run(f"{SYSCTL} && {TMPFILES} && {UDEV}")
    same(mended, settings(guest))


def guide(guest):
    """The files of the guide do what it says."""
    guest.run("rm /etc/*.d/90-thalweg.* /etc/udev/rules.d/90-thalweg.rules")
    for name, place in KEPT.items():
        guest.run(f"cat > {place} <<'END'\n{(TUNING / name).read_text()}END")
    guest.run(WRONG + "echo mq-deadline > /sys/block/vda/queue/scheduler")
    guest.run(f"{SYSCTL} && {UDEV}")
    theirs = {"scheduler", "swappiness", "dirty-pages", "zone-reclaim", "numa-balancing", "kept-settings"}
    expect(theirs & wrong(look(guest)).keys(), set())
    guest.run("grep -F '[none]' /sys/block/vda/queue/scheduler")


def another_disk(guest):
    """A virtual disk with large blocks and one queue, whose cache the kernel is told not to flush."""
    on = "export THALWEG_DATA_DIR=/virtio/log\n"
    cache, scheduler = "/sys/block/vda/queue/write_cache", "/sys/block/vda/queue/scheduler"
    guest.run(put([(cache, "write through"), (scheduler, "mq-deadline")]))
    expect(wrong(look(guest, on)), {"write-cache": "fail", "scheduler": "warn", "block-size": "warn"})
    before = settings(guest)
    guest.run(f"{START}{on}thalweg doctor --fix --only write-cache,scheduler")
    expect(wrong(look(guest, on)), {"block-size": "warn"})
    guest.run("thalweg doctor undo")
    same(before, settings(guest))
    guest.run(put([(cache, "write back"), (scheduler, "none")]))
    # A shard takes the core that its disk interrupts, so doctor does not complain of that.
    number = guest.run("sed -n 's/^ *\\([0-9]*\\):.* virtio.-req.0$/\\1/p' /proc/interrupts").strip()
    core = int(guest.run(f"cat /proc/irq/{number}/effective_affinity_list"))
    found = wrong(look(guest, f"{on}taskset -pc {core},{core + 1} $$"))
    expect(found, {"block-size": "warn", "isolation": "warn"})


def small_container(guest):
    """Each thing that is missing is named, with what allows it, and the log does without."""
    checks, log = container.run(guest, "small")
    expect(wrong(checks).keys(), container.MISSING.keys())
    for name, cure in container.MISSING.items():
        assert cure in checks[name]["fix"]["advice"], checks[name]
    assert "backend=blocking" in log, log


def free_container(guest):
    """With what the guide says, nothing is missing."""
    checks, log = container.run(guest, "free")
    expect(wrong(checks), {})
    assert "backend=uring" in log, log


def tests():
    """Each with its name, in an order that counts: from the settings on, each goes on where the last one ended."""
    yield "all is well", all_is_well
    for fault in FAULTS:
        yield f"{fault.checks} is told", partial(is_told, fault=fault)
    yield "another disk", another_disk
    yield "in a container with what the guide says", free_container
    yield "in a small container", small_container
    for number, (name, *_) in enumerate(SETTINGS):
        yield f"{name} is found", partial(is_found, number=number)
    yield "--fix, undo, and --dry-run as printed", mend
    yield "after a restart", restart
    yield "the files of the guide", guide


def start(home, thalweg):
    """A guest with the binary and what the tests need beside it."""
    # A program keeps its name in the guest, and --thalweg may have any.
    link = home / "thalweg"
    link.unlink(missing_ok=True)
    link.symlink_to(Path(thalweg).resolve())
    programs = [link, *map(program_of_host, ["blkdiscard", "prlimit", "setpriv", "sysctl"])]
    programs += [installed(home, name) for name in ("adjtimex", "runc", "systemd-tmpfiles", "udevadm")]
    profile = json.loads((TUNING / "seccomp.json").read_text())
    return Guest(home, programs, {
        "/etc/thalweg.toml": CONFIG,
        "/container/thalweg.toml": CONFIG + LARGE_CACHE,
        "/etc/model": "Amazon Elastic Block Store",
        "/etc/systemd/system/thalweg.service": (TUNING / "thalweg.service").read_text(),
        KEPT["sysctl.conf"]: "vm.vfs_cache_pressure = 100\n",
        **{f"/{name}/config.json": container.bundle(profile, name == "small") for name in ("small", "free")},
    })


def main():
    arguments = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    arguments.add_argument("--thalweg", required=True, help="the binary")
    home = HERE.parent.parent / "target/guest"
    arguments.add_argument("--home", type=Path, default=home, help="where `install` has put what a guest is made of")
    asked = arguments.parse_args()
    ended = {"ok": 0, "failed": 0}
    with start(asked.home.resolve(), asked.thalweg) as guest:
        guest.run(PREPARE + RIGHT)
        for name, test in tests():
            end = "ok"
            try:
                test(guest)
            except AssertionError as error:
                end = f"failed: {error}"
            ended[end.split(":")[0]] += 1
            print(f"test {name} ... {end}", flush=True)
    print(f"test result: {'FAILED' if ended['failed'] else 'ok'}. {ended['ok']} passed; {ended['failed']} failed;")
    return 1 if ended["failed"] else 0


if __name__ == "__main__":
    sys.exit(main())
