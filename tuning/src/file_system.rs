//! The file system of the data directory: what it is, how it is mounted, how full, and what was written.

use crate::finding::Finding;
use crate::host::{Host, Unseen, bytes};
use crate::mounts::Mount;
use crate::shell::shell_word;

/// What a new directory takes at once.
const FREE_BYTES_MIN: u64 = 65 << 20;
/// Segments need room to be merged.
const FREE_BYTES_GOOD: u64 = 256 << 20;
/// Less free than one part in so many: allocation becomes slow, and a day's growth may fill it.
const FREE_PART: u64 = 20;
/// One part in so many may be missing: a full file may have had some zeros when it was copied.
const MISSING_PART: u64 = 16;
const GUIDE: &str = "https://docs.kernel.org/admin-guide/ext4.html";

pub(crate) fn kind(host: &Host) -> Result<Finding, Unseen> {
    let mount = Mount::of_data(host)?;
    let found = format!("{} on {}", mount.file_system, mount.point.display());
    Ok(match mount.file_system.as_str() {
        "ext4" | "xfs" | "ext3" => Finding::pass(found, "it writes log files over in place"),
        "tmpfs" | "ramfs" | "rootfs" => Finding::fail(found, "nothing in memory survives a power cut")
            .cited("every record is lost", "tmpfs(5)")
            .advice("give a --data-dir on a disk"),
        "overlay" => Finding::warn(found, "this is a container's own layer: it goes when the container does")
            .cited("every record is lost with the container", "https://docs.docker.com/engine/storage/")
            .advice("mount a volume and put the data directory there: `-v /srv/thalweg:/var/lib/thalweg`"),
        "btrfs" | "zfs" | "bcachefs" | "nilfs2" | "f2fs" => Finding::warn(
            found,
            "it never writes a block where it was, so blocks written beforehand are of no use",
        )
        .measured("1.4 to 2.9 times the latency of a commit, as for any block that is new")
        .advice(
            "make an ext4 or XFS file system for the log; on btrfs `chattr +C` on the empty directory helps",
        ),
        "nfs" | "nfs4" | "cifs" | "smb3" | "9p" | "ceph" | "virtiofs" | "fuse" | "fuseblk" => {
            Finding::warn(found, "what a sync is worth is up to the server behind it")
                .unmeasured("each commit is a round trip at least", "thalweg probe")
                .advice("use a disk of this host; the log is made for one")
        }
        _ => Finding::unknown(found, "the log was never tried on it: `thalweg probe` and `thalweg soak` do"),
    })
}

pub(crate) fn options(host: &Host) -> Result<Finding, Unseen> {
    let mount = Mount::of_data(host)?;
    let remount = |options: &str| format!("mount -o remount,{options} {}", shell_word(&mount.point));
    let fstab = "for good: change the options in /etc/fstab";
    if let Some(option) = ["nobarrier", "barrier=0"].into_iter().find(|option| mount.has(option)) {
        let reason =
            "the file system's own records are not flushed: a power cut may take files, or all of it";
        return Ok(Finding::fail(option, reason)
            .cited("acknowledged records may be lost", GUIDE)
            .by_hand(remount("barrier=1"))
            .advice(fstab));
    }
    if mount.has("ro") {
        return Ok(Finding::fail(
            "ro",
            "nothing can be written; the kernel may have done that after an error",
        )
        .cited("the log can't be opened", "mount(8)")
        .by_hand(remount("rw"))
        .advice("look into `dmesg` for errors of the disk first"));
    }
    if mount.has("data=journal") {
        return Ok(Finding::warn(
            "data=journal",
            "every record is written twice, and never past the page cache",
        )
        .cited("direct I/O is switched off", GUIDE)
        .advice("mount it with data=ordered: `umount`, change /etc/fstab, `mount`"));
    }
    if mount.has("sync") || mount.has("dirsync") {
        return Ok(Finding::warn(
            "sync",
            "the file system waits for the disk where the log does not ask it to",
        )
        .unmeasured("background work takes longer", "thalweg bench append")
        .by_hand(remount("async"))
        .advice(fstab));
    }
    if mount.has("discard") && matches!(mount.file_system.as_str(), "ext4" | "xfs") {
        let finding = Finding::warn(
            "discard",
            "the device is told of every deleted segment right away, beside commits",
        )
        .measured("a commit waits about 1 ms behind a step of 1 MiB, on a virtual disk");
        let fstab = "take it out of /etc/fstab, and let `systemctl enable --now fstrim.timer` do it weekly";
        return Ok(match mount.file_system.as_str() {
            "xfs" => finding.advice(format!("{fstab}; then unmount and mount it: XFS ignores a remount")),
            _ => finding.by_hand(remount("nodiscard")).advice(format!("for good: {fstab}")),
        });
    }
    Ok(Finding::pass(mount.options.join(","), "nothing there that hurts"))
}

pub(crate) fn space(host: &Host) -> Result<Finding, Unseen> {
    let space = host.answers.space.ok_or_else(|| host.unanswered("room"))?;
    let found = format!("{} of {}", bytes(space.free), bytes(space.total));
    let advice = "make room, or have partitions keep less: `thalweg log configure NAME --retention-bytes`";
    Ok(if space.free < FREE_BYTES_MIN {
        let reason = "a new log takes 65 MiB at once, and one that runs needs them for its next files";
        Finding::fail(found, reason)
            .cited("appends are refused when the disk is full", "docs/retention.md")
            .advice(advice)
    } else if space.free < FREE_BYTES_GOOD.max(space.total / FREE_PART) {
        Finding::warn(found, "less than a twentieth, or than merging segments needs")
            .cited("appends are refused when the disk is full", "docs/retention.md")
            .advice(advice)
    } else {
        Finding::pass(found, "free")
    })
}

pub(crate) fn pre_written(host: &Host) -> Result<Finding, Unseen> {
    let Some(files) = host.answers.written else {
        let how =
            "there is no log yet, or its file system does not tell; the engine writes its files beforehand";
        return Ok(Finding::pass("no log to look at", how));
    };
    let missing = files.len.saturating_sub(files.written);
    if missing <= files.len / MISSING_PART {
        return Ok(Finding::pass(bytes(files.len), "commits go into blocks that were written before"));
    }
    let reason =
        "some blocks of its files are holes or only reserved, as after a copy that makes files sparse";
    Ok(Finding::warn(format!("{} of {} missing", bytes(missing), bytes(files.len)), reason)
        .measured("1.4 to 2.9 times the latency of a commit into such blocks")
        .advice("copy the closed data directory once more with `cp -a --sparse=never`, and use the copy"))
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
        room(1 << 30, 100 << 30).expect("free-space", Warn, "twentieth");
        room(50 << 30, 100 << 30).expect("free-space", Pass, "50 GiB");
    }

    #[test]
    fn holes_in_the_logs_files_are_told() {
        let mut fake = Fake::server();
        fake.answers.written = Some(Written { len: 64 << 20, written: 32 << 20 });
        fake.expect("pre-written", Warn, "32 MiB of 64 MiB missing");
        fake.answers.written = None;
        fake.expect("pre-written", Pass, "no log");
    }
}
