//! The file system of the data directory: what it is, how it is mounted, how full, and what was written.

use crate::finding::Finding;
use crate::host::{Host, Unseen, bytes};
use crate::mounts;
use crate::shell::shell_word;

/// What a new directory takes at once.
const FREE_BYTES_MIN: u64 = 65 << 20;
/// Segments need room to be merged.
const FREE_BYTES_GOOD: u64 = 256 << 20;
/// Less free than one part in so many: allocation becomes slow, and a day's growth may fill it.
const FREE_PART: u64 = 20;
/// Less than one part in so many may be missing: a new log prewrites only the start of its first file.
const MISSING_PART: u64 = 2;
const GUIDE: &str = "https://docs.kernel.org/admin-guide/ext4.html";

pub(crate) fn kind(host: &Host) -> Result<Finding, Unseen> {
    let mount = mounts::of_data(host)?;
    let found = format!("{} on {}", mount.file_system, mount.point.display());
    // A FUSE server adds its name to the type, as in `fuse.sshfs`.
    Ok(match mount.file_system.split('.').next().unwrap_or_default() {
        "ext4" | "xfs" | "ext3" => Finding::pass(found, "it overwrites log files in place"),
        "tmpfs" | "ramfs" | "rootfs" => {
            Finding::fail(found, "this file system is in memory and does not survive a power cut")
                .cited("every record is lost", "tmpfs(5)")
                .advice("set --data-dir to a directory on a disk")
        }
        "overlay" => Finding::warn(found, "this is the container's writable layer, which is deleted with it")
            .cited("every record is lost with the container", "https://docs.docker.com/engine/storage/")
            .advice("mount a volume and put the data directory there: `-v /srv/thalweg:/var/lib/thalweg`"),
        "btrfs" | "zfs" | "bcachefs" | "nilfs2" | "f2fs" => Finding::warn(
            found,
            "this file system is copy-on-write, so preallocating WAL files has no effect",
        )
        .measured("1.4 to 2.9 times the commit latency, as for any newly allocated block")
        .advice("put the log on ext4 or XFS; on btrfs, `chattr +C` on the empty directory helps"),
        "nfs" | "nfs4" | "cifs" | "smb3" | "9p" | "ceph" | "virtiofs" | "fuse" | "fuseblk" => {
            Finding::warn(found, "the durability of a sync depends on the file server")
                .unmeasured("each commit takes at least one round trip", "thalweg probe")
                .advice("use a local disk, which the log is designed for")
        }
        _ => Finding::unknown(
            found,
            "this file system is untested; test it with `thalweg probe` and `thalweg soak`",
        ),
    })
}

pub(crate) fn options(host: &Host) -> Result<Finding, Unseen> {
    let mount = mounts::of_data(host)?;
    let remount = |options: &str| format!("mount -o remount,{options} {}", shell_word(&mount.point));
    let fstab = "to make it persistent, change the options in /etc/fstab";
    if let Some(option) = ["nobarrier", "barrier=0"].into_iter().find(|option| mount.has(option)) {
        let reason = "write barriers are off: a power cut may lose files or corrupt the file system";
        return Ok(Finding::fail(option, reason)
            .cited("acknowledged records may be lost", GUIDE)
            .by_hand(remount("barrier=1"))
            .advice(fstab));
    }
    if mount.has("ro") {
        return Ok(Finding::fail(
            "ro",
            "the file system is read-only; the kernel may have remounted it after an error",
        )
        .cited("the log cannot be opened", "mount(8)")
        .by_hand(remount("rw"))
        .advice("first check `dmesg` for disk errors"));
    }
    if mount.has("data=journal") {
        return Ok(Finding::warn(
            "data=journal",
            "every record is written twice, and always through the page cache",
        )
        .cited("direct I/O is disabled", GUIDE)
        .advice("mount it with data=ordered: `umount`, change /etc/fstab, `mount`"));
    }
    if mount.has("sync") || mount.has("dirsync") {
        return Ok(Finding::warn("sync", "the file system syncs writes that the log does not need synced")
            .unmeasured("background work takes longer", "thalweg bench append")
            .by_hand(remount("async"))
            .advice(fstab));
    }
    if mount.has("discard") && matches!(mount.file_system.as_str(), "ext4" | "xfs") {
        let finding = Finding::warn(
            "discard",
            "each deleted segment is discarded immediately, which competes with commits",
        )
        .measured("a commit waits about 1 ms for each 1 MiB discard, on a virtual disk");
        let fstab =
            "remove discard from /etc/fstab, and trim weekly with `systemctl enable --now fstrim.timer`";
        return Ok(match mount.file_system.as_str() {
            "xfs" => finding.advice(format!("{fstab}; then unmount and mount it: XFS ignores a remount")),
            _ => finding.by_hand(remount("nodiscard")).advice(format!("to make it persistent, {fstab}")),
        });
    }
    Ok(Finding::pass(mount.options.join(","), "no harmful options"))
}

pub(crate) fn space(host: &Host) -> Result<Finding, Unseen> {
    let space = host.answers.space.ok_or_else(|| host.unanswered("room"))?;
    let found = format!("{} of {}", bytes(space.free), bytes(space.total));
    let advice = "free up space, or lower retention: `thalweg log configure NAME --retention-bytes`";
    Ok(if space.free < FREE_BYTES_MIN {
        let reason = "a log under load needs 65 MiB for its next files";
        Finding::fail(found, reason)
            .cited("appends are refused when the disk is full", "docs/operate/retention.md")
            .advice(advice)
    } else if space.free < FREE_BYTES_GOOD.max(space.total / FREE_PART) {
        Finding::warn(found, "less than 5% is free, or less than merging segments needs")
            .cited("appends are refused when the disk is full", "docs/operate/retention.md")
            .advice(advice)
    } else {
        Finding::pass(found, "free")
    })
}

pub(crate) fn pre_written(host: &Host) -> Result<Finding, Unseen> {
    let Some(files) = host.answers.written else {
        let how = "the log is small or does not exist yet, or its file system does not report extents";
        return Ok(Finding::pass("no full-size WAL file", how));
    };
    let missing = files.len.saturating_sub(files.written);
    if missing == 0 || missing < files.len / MISSING_PART {
        return Ok(Finding::pass(bytes(files.len), "commits overwrite preallocated, zero-filled blocks"));
    }
    let reason = "much of the WAL is not written yet, as after a sparse copy or under a heavy load";
    Ok(Finding::warn(format!("{} of {} missing", bytes(missing), bytes(files.len)), reason)
        .measured("1.4 to 2.9 times the latency for commits to such blocks")
        .advice("the open log prewrites its files when the disk has bandwidth to spare; check again later"))
}

#[cfg(test)]
mod tests {
    use thalweg_io::extents::Written;

    use crate::fake::Fake;
    use crate::finding::Verdict::{Fail, Pass, Unknown, Warn};
    use crate::host::Space;

    fn mounted(file_system: &str, options: &str) -> Fake {
        let line = format!("28 1 259:1 / /my\\040logs rw - {file_system} /dev/nvme0n1p1 {options}");
        let mut fake = Fake::server().file("/proc/self/mountinfo", &line);
        fake.data_dir("/my logs/a");
        fake
    }

    #[test]
    fn a_log_belongs_on_a_file_system_that_writes_in_place() {
        for (name, verdict) in [
            ("ext4", Pass),
            ("xfs", Pass),
            ("btrfs", Warn),
            ("overlay", Warn),
            ("nfs4", Warn),
            ("fuse.sshfs", Warn),
            ("fuseblk.ntfs", Warn),
            ("tmpfs", Fail),
        ] {
            mounted(name, "rw").expect("file-system", verdict, name);
        }
        mounted("newfs", "rw").expect("file-system", Unknown, "soak");
    }

    #[test]
    fn options_that_break_or_slow_the_log_are_found() {
        mounted("ext4", "rw,noatime").expect("mount-options", Pass, "noatime");
        mounted("ext4", "rw,nobarrier").expect(
            "mount-options",
            Fail,
            "mount -o remount,barrier=1 '/my logs'",
        );
        mounted("ext4", "ro").expect("mount-options", Fail, "dmesg");
        mounted("ext4", "rw,data=journal").expect("mount-options", Warn, "direct I/O");
        mounted("ext4", "rw,sync").expect("mount-options", Warn, "async");
        mounted("ext4", "rw,discard").expect("mount-options", Warn, "remount,nodiscard");
        let finding = mounted("xfs", "rw,discard").expect("mount-options", Warn, "unmount and mount");
        assert_eq!(finding.fix.unwrap().by_hand, None);
    }

    #[test]
    fn a_disk_that_is_full_or_nearly_so_is_told() {
        let room = |free, total| {
            let mut fake = Fake::server();
            fake.answers.space = Some(Space { free, total });
            fake
        };
        room(60 << 20, 1 << 30).expect("free-space", Fail, "60 MiB of 1 GiB");
        room(200 << 20, 1 << 30).expect("free-space", Warn, "200 MiB of 1 GiB");
        room(1 << 30, 100 << 30).expect("free-space", Warn, "less than 5%");
        room(50 << 30, 100 << 30).expect("free-space", Pass, "50 GiB");
    }

    #[test]
    fn holes_in_the_logs_files_are_told() {
        let mut fake = Fake::server();
        fake.answers.written = Some(Written { len: 64 << 20, written: 32 << 20 });
        fake.expect("pre-written", Warn, "32 MiB of 64 MiB missing");
        fake.answers.written = None;
        fake.expect("pre-written", Pass, "no full-size WAL file");
    }
}
