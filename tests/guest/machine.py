"""A machine of our own: Debian's kernel in QEMU, with no network, two disks, and two nodes of two cores.

What it runs is packed into its initial file system: busybox, the programs it is given with their libraries, and
files. It gets its orders over a pipe, each a script for Debian's `sh`, and goes when the pipe does.

The processor is always emulated. That is some twenty times slower than this one, and the same wherever it runs.
"""

import lzma
import os
import shutil
import subprocess
import threading
from pathlib import Path

#: For all of it, seconds.
PATIENCE = 900
#: Of each disk. The file system has the first half; nothing is written before it is written to.
DISK_BYTES = 4 << 30
MODULES = ["block/mq-deadline", "drivers/block/virtio_blk", "drivers/cpufreq/acpi-cpufreq"]
#: Nothing but a log has the cores 2 and 3: no other program, and no interrupt that another core could take. On a busy
#: host the guest's clocks drift apart; the kernel is told which one to believe.
KERNEL_OPTIONS = "console=ttyS0 panic=-1 isolcpus=managed_irq,domain,2,3 tsc=reliable"
#: The first process. Before an order comes its length, and before an answer its exit code and two lengths.
INIT = """#!/bin/busybox sh
/bin/busybox mkdir -p /proc /sys /dev /run /tmp /var
/bin/busybox --install -s /bin
ln -sf /usr/bin/dash /bin/sh
export PATH=/usr/bin:/bin HOME=/root
mount -t devtmpfs dev /dev
mount -t proc proc /proc
mount -t sysfs sys /sys
for module in /modules/*; do insmod "$module"; done
until port=$(ls /dev/vport* 2> /dev/null); do sleep 0.1; done
exec 3<> "$port"
while read -r length <&3; do
    head -c "$length" <&3 > /tmp/order
    dash /tmp/order < /dev/null > /tmp/out 2> /tmp/errors 3>&-
    echo "$? $(wc -c < /tmp/out) $(wc -c < /tmp/errors)" >&3
    cat /tmp/out /tmp/errors >&3
done
poweroff -f
"""


class Gone(Exception):
    """The guest has ended, or was ended because it took too long."""


class Guest:
    """Runs until the end of a `with`. `home` has what `install` put there, and takes what is made for it."""

    #: In the order in which they are loaded.
    modules = MODULES
    #: What runs a program of the guest on this host.
    emulator = []
    seconds_max = PATIENCE

    def __init__(self, home, programs, files):
        self.folder = home / "machine"
        shutil.rmtree(self.folder, ignore_errors=True)
        root = self.folder / "root"
        (root / "bin").mkdir(parents=True)
        shutil.copy(installed(home, "busybox"), root / "bin")
        self.add_programs(root, programs, home)
        for path, text in {**files, "/init": INIT}.items():
            add_file(root, path, text.encode())
        for number, module in enumerate(self.modules):
            packed = next((home / "root").rglob(f"kernel/{module}.ko.xz"))
            add_file(root, f"/modules/{number}-{packed.stem}", lzma.decompress(packed.read_bytes()))
        pack(root, self.folder / "initrd", self.emulator)
        command = self.prepare_hardware(home, next((home / "root/boot").glob("vmlinuz-*")))
        self.process = subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE)
        # Whoever waits for an answer then gets the end of the pipe.
        self.watchdog = threading.Timer(self.seconds_max, self.process.kill)
        self.watchdog.start()

    def add_programs(self, root, programs, home):
        for program in [program_of_host("dash"), *programs]:
            add_program(root, Path(program), home)

    def prepare_hardware(self, home, kernel):
        """Returns QEMU's command."""
        for disk in ("nvme", "virtio"):
            make_disk(self.folder / disk)
        table = [installed(home, "iasl"), "-p", self.folder / "cores", Path(__file__).with_name("cores.asl")]
        subprocess.run(table, stdout=subprocess.DEVNULL, check=True)
        return qemu(self.folder, kernel)

    def __enter__(self):
        return self

    def __exit__(self, *_):
        self.watchdog.cancel()
        self.process.kill()
        self.process.wait()
        shutil.rmtree(self.folder)

    def try_to(self, script):
        """The exit code of a script, what it printed, and what it complained of."""
        order = script.encode()
        try:
            self.process.stdin.write(b"%d\n%s" % (len(order), order))
            self.process.stdin.flush()
        except BrokenPipeError:
            pass  # there will be no answer either
        answer = self.process.stdout.readline().split()
        if len(answer) != 3:
            raise Gone(f"its last words: {(self.folder / 'console').read_text(errors='replace')[-2000:]}")
        code, *lengths = map(int, answer)
        return code, *(self.process.stdout.read(length).decode(errors="replace") for length in lengths)

    def run(self, script):
        """What a script printed, which has to end well."""
        code, out, errors = self.try_to(script)
        assert code == 0, f"{script!r} ended with {code}: {out[-500:]}{errors[-1000:]}"
        return out


def make_disk(path):
    with open(path, "wb") as image:
        image.truncate(DISK_BYTES)
    # All of it now: the guest's kernel would write the rest some seconds after its start, and doctor see that.
    options = "nodiscard,lazy_itable_init=0"
    subprocess.run(["mkfs.ext4", "-q", "-F", "-E", options, path, f"{DISK_BYTES >> 11}k"], check=True)


def qemu(folder, kernel):
    """The command. Nothing of the guest's reaches this host's disk by force: its flushes are not passed on."""
    # As a processor of AMD's it would have no threads, and its frequency no driver. Its cores take turns: when they ran
    # side by side, a kernel died in the middle of an instruction, where it seems to have just changed its own code.
    command = ["qemu-system-x86_64", "-accel", "tcg,thread=single", "-cpu", "max,vendor=GenuineIntel,family=6"]
    command += ["-machine", "q35", "-nodefaults", "-no-user-config", "-no-reboot", "-display", "none"]
    command += ["-acpitable", f"file={folder / 'cores.aml'}", "-serial", f"file:{folder / 'console'}"]
    command += ["-m", "3G", "-smp", "4,sockets=2,cores=1,threads=2"]
    for node, cores in enumerate(["0-1", "2-3"]):
        command += ["-object", f"memory-backend-ram,id=memory{node},size=1536M"]
        command += ["-numa", f"node,nodeid={node},cpus={cores},memdev=memory{node}"]
    for disk in ("nvme", "virtio"):
        command += ["-drive", f"if=none,id={disk},format=raw,cache=unsafe,file={folder / disk}"]
    # This one is nearer to the cores 2 and 3.
    command += ["-device", "pxb-pcie,id=far,bus=pcie.0,bus_nr=32,numa_node=1"]
    command += ["-device", "pcie-root-port,id=behind,bus=far,chassis=1"]
    command += ["-device", "nvme,drive=nvme,serial=guest-1,bus=behind,max_ioqpairs=2"]
    virtio = "drive=virtio,serial=guest-2,bus=pcie.0,num-queues=1,physical_block_size=16384"
    command += ["-device", f"virtio-blk-pci,{virtio}"]
    command += ["-chardev", "stdio,id=orders,signal=off", "-device", "virtio-serial-pci,bus=pcie.0"]
    command += ["-device", "virtserialport,chardev=orders"]
    return [*command, "-kernel", kernel, "-initrd", folder / "initrd", "-append", KERNEL_OPTIONS]


def program_of_host(name):
    """One that every Debian has, or `tests/run` installs."""
    return shutil.which(name, path="/usr/sbin:/sbin:/usr/bin:/bin")


def installed(home, name):
    """A program of the packages that `install` has fetched."""
    return next(path for path in (home / "root").rglob(f"*bin/{name}") if path.is_file())


def add_file(root, path, data):
    place = root / path.lstrip("/")
    place.parent.mkdir(parents=True, exist_ok=True)
    place.write_bytes(data)
    place.chmod(0o755)


def add_program(root, program, home):
    """A program, without what only a debugger reads, and each library where it expects it."""
    place = root / "usr/bin" / program.name
    place.parent.mkdir(parents=True, exist_ok=True)
    subprocess.run(["strip", "-o", place, program], check=True)
    fetched = {str(path.parent) for path in (home / "root").rglob("lib*.so.*")}
    environment = {**os.environ, "LD_LIBRARY_PATH": ":".join(fetched)}
    listed = subprocess.run(["ldd", program], check=True, capture_output=True, text=True, env=environment).stdout
    for line in listed.splitlines():
        name, _, path = line.split(" (")[0].strip().rpartition(" => ")
        if path.startswith("/"):
            # The linker has its path from the program; it finds the others here.
            add_file(root, path if not name else f"/usr/lib/{name}", Path(path).read_bytes())


def pack(root, archive, emulator):
    """The folder in the form that the kernel unpacks, by the guest's own busybox."""
    names = "\n".join(str(path.relative_to(root)) for path in sorted(root.rglob("*")))
    with open(archive, "wb") as out:
        command = [*emulator, root / "bin/busybox", "cpio", "-o", "-H", "newc"]
        subprocess.run(command, input=names.encode(), stdout=out, stderr=subprocess.DEVNULL, cwd=root, check=True)
