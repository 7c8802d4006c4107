"""An ext4 file system on a loop device, whose power can be cut."""

import fcntl
import os
import struct
import subprocess

from rig import until

EXT4_IOC_SHUTDOWN, NO_LOG_FLUSH = 0x8004587D, 2


def succeeds(*command):
    try:
        return subprocess.run(command, capture_output=True).returncode == 0
    except FileNotFoundError:
        return False


class Disk:
    """`is_mounted` is false where that takes root, mkfs.ext4 or a loop device that is missing."""

    def __init__(self, folder):
        self.image, self.path = folder / "disk.img", folder / "disk"
        self.path.mkdir()
        with open(self.image, "wb") as image:
            image.truncate(8 << 30)
        self.is_mounted = succeeds("mkfs.ext4", "-q", "-F", self.image) and self.mount()

    def __enter__(self):
        return self

    def __exit__(self, *_):
        if self.is_mounted:
            self.unmount()

    def mount(self):
        return succeeds("mount", "-o", "loop,noinit_itable", self.image, self.path)

    def unmount(self):
        # A ring releases its files a moment after its process has ended.
        until("the disk to be unmounted", lambda: succeeds("umount", self.path))

    def cut_power(self):
        """The page cache and the journal's open transactions are lost, and all further I/O fails."""
        directory = os.open(self.path, os.O_RDONLY)
        fcntl.ioctl(directory, EXT4_IOC_SHUTDOWN, struct.pack("I", NO_LOG_FLUSH))
        os.close(directory)

    def restore_power(self):
        self.unmount()
        assert self.mount(), "the disk cannot be mounted after the power cut"
