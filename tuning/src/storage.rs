//! The disk's cache, its queue, and who else writes to it.

use crate::disk::Disk;
use crate::finding::{Finding, UDEV_FILE};
use crate::host::{Host, Unseen, bytes, chosen};

/// What O_DIRECT can write at once to a log file: the engine's block.
const BLOCK: u64 = 4096;
/// Other traffic that a commit hardly notices, bytes a second.
const TRAFFIC_MAX: u64 = 50_000_000;
const SYSFS: &str = "https://github.com/torvalds/linux/blob/master/Documentation/ABI/stable/sysfs-block";

/// What the device itself says of its cache, where it does.
fn device_cache(host: &Host, disk: &Disk) -> Option<String> {
    let own = format!("/sys/block/{}", disk.name);
    let scsi = format!("{own}/device/scsi_disk");
    let places = host.names(&scsi).into_iter().map(|id| format!("{scsi}/{id}/cache_type"));
    std::iter::once(format!("{own}/cache_type")).chain(places).find_map(|path| host.read(path).ok())
}

pub(crate) fn write_cache(host: &Host) -> Result<Finding, Unseen> {
    let mut found = Vec::new();
    for disk in Disk::of_data(host)? {
        let cache: String = disk.queue_value(host, "write_cache")?;
        let volatile = device_cache(host, &disk).is_some_and(|own| own.starts_with("write back"));
        if cache == "write through" && volatile {
            let reason = "the device has a volatile cache, but the kernel is set to write through and never \
                flushes it: a power cut loses acknowledged records";
            return Ok(Finding::fail(format!("{}: {cache}", disk.name), reason)
                .cited("acknowledged records are lost", SYSFS)
                .set(disk.queue("write_cache"), "write back"));
        }
        let fua = disk.queue_value(host, "fua").is_ok_and(|fua: u8| fua == 1);
        found.push(match (cache.as_str(), fua) {
            ("write through", _) => format!("{}: nothing to flush", disk.name),
            (_, true) => format!("{}: written past (FUA)", disk.name),
            (_, false) => format!("{}: flushed after each write", disk.name),
        });
    }
    Ok(Finding::pass(
        found.join(", "),
        "this is a property of the device; the log measures the best commit mode for it",
    ))
}

pub(crate) fn neighbours(host: &Host) -> Result<Finding, Unseen> {
    let traffic = host.answers.traffic.ok_or_else(|| host.unanswered("traffic"))?;
    let found = format!("{} read, {} written per second", bytes(traffic.read), bytes(traffic.written));
    if traffic.read.max(traffic.written) <= TRAFFIC_MAX {
        return Ok(Finding::pass(found, "little other I/O competes with commits"));
    }
    Ok(Finding::warn(found, "other I/O on the disk delays commits; the log rate-limits only its own")
        .measured(
            "reads at 100 MB/s double the p99 commit latency; at full speed they multiply it by 30 to 110",
        )
        .advice("find the process with `iotop -o`; move it to another disk, or set `IOReadBandwidthMax=`"))
}

/// Whether a disk has the scheduler that it should, by the kernel's list with the one in use marked.
fn is_right(host: &Host, disk: &Disk, schedulers: &str) -> bool {
    chosen(schedulers) == "none" || disk.turns(host) || !schedulers.contains("none")
}

pub(crate) fn scheduler(host: &Host) -> Result<Finding, Unseen> {
    let mut finding: Option<Finding> = None;
    let mut fine = Vec::new();
    for disk in Disk::of_data(host)? {
        let text: String = disk.queue_value(host, "scheduler")?;
        let now = chosen(&text);
        if is_right(host, &disk, &text) {
            fine.push(format!("{}: {now}", disk.name));
            continue;
        }
        let reason = "a device that serves many requests in parallel gains nothing from reordering them";
        let warn = finding.take().unwrap_or_else(|| {
            Finding::warn(format!("{}: {now}", disk.name), reason).unmeasured(
                "lower tail latency alongside other traffic; little effect otherwise",
                "thalweg bench mixed",
            )
        });
        finding = Some(
            warn.set(disk.queue("scheduler"), "none").keep(UDEV_FILE, disk.rule(host, "scheduler", "none")),
        );
    }
    Ok(finding.unwrap_or_else(|| Finding::pass(fine.join(", "), "suitable for this kind of device")))
}

/// Direct writes, as commits are, are never throttled: it only holds the others back.
pub(crate) fn throttling(host: &Host) -> Result<Finding, Unseen> {
    let name = "wbt_lat_usec";
    let mut finding: Option<Finding> = None;
    let mut found = "on";
    for disk in Disk::of_data(host)? {
        let target: u64 = disk.queue_value(host, name)?;
        if target > 0 {
            continue;
        }
        // With it the kernel keeps this off.
        let schedulers: String = disk.queue_value(host, "scheduler").unwrap_or_default();
        if chosen(&schedulers) == "bfq" && is_right(host, &disk, &schedulers) {
            found = "left to bfq";
            continue;
        }
        let usual = if disk.turns(host) { "75000" } else { "2000" };
        let warn = finding.take().unwrap_or_else(|| {
            Finding::warn("off", "other programs' buffered writes reach the disk in large bursts").unmeasured(
                "commits wait less for other programs' writeback",
                "thalweg doctor experiment write-back-throttling",
            )
        });
        finding = Some(warn.set(disk.queue(name), usual).keep(UDEV_FILE, disk.rule(host, name, usual)));
    }
    Ok(finding.unwrap_or_else(|| {
        Finding::pass(found, "other programs' buffered writes are throttled; commits are not")
    }))
}

pub(crate) fn completion_core(host: &Host) -> Result<Finding, Unseen> {
    let mut finding: Option<Finding> = None;
    for disk in Disk::of_data(host)? {
        if disk.queue_value::<u8>(host, "rq_affinity")? > 0 {
            continue;
        }
        let warn = finding.take().unwrap_or_else(|| {
            Finding::warn(
                "wherever the interrupt is",
                "requests complete away from the core that has them cached",
            )
            .unmeasured("less CPU time per request", "thalweg doctor experiment completion-core")
        });
        finding = Some(
            warn.set(disk.queue("rq_affinity"), "1").keep(UDEV_FILE, disk.rule(host, "rq_affinity", "1")),
        );
    }
    Ok(finding
        .unwrap_or_else(|| Finding::pass("near the core that asked", "that core has the request cached")))
}

pub(crate) fn block_size(host: &Host) -> Result<Finding, Unseen> {
    let mut found = Vec::new();
    for disk in Disk::of_data(host)? {
        let logical: u64 = disk.queue_value(host, "logical_block_size")?;
        let physical = disk.queue_value(host, "physical_block_size").unwrap_or(logical);
        let name = &disk.name;
        if logical > BLOCK {
            let reason = "the log uses 4 KiB direct writes, which this device rejects";
            return Ok(Finding::fail(format!("{name}: {}", bytes(logical)), reason)
                .cited("the log cannot be opened", "O_DIRECT in open(2)")
                .advice(
                    "format the device with blocks of 4 KiB or less (`nvme format --lbaf=…` erases it)",
                ));
        }
        if physical > BLOCK {
            let reason = "each write smaller than a physical block causes a read-modify-write";
            return Ok(Finding::warn(format!("{name}: {} physical", bytes(physical)), reason)
                .unmeasured("small commits cost two accesses", "thalweg probe")
                .advice("put the log on another device; the physical block size cannot be changed"));
        }
        let atomic = disk.queue_value(host, "atomic_write_unit_max_bytes").unwrap_or(0);
        let whole =
            if atomic > 0 { format!(", atomic writes up to {}", bytes(atomic)) } else { String::new() };
        found.push(format!("{name}: {}{whole}", bytes(logical)));
    }
    Ok(Finding::pass(found.join(", "), "the log writes 4 KiB or more, and checksums detect torn writes"))
}

/// The engine polls for completions in memory and never on the device, so such queues serve nobody.
pub(crate) fn poll_queues(host: &Host) -> Result<Finding, Unseen> {
    let disks = Disk::of_data(host)?;
    let Some(disk) = disks.iter().find(|disk| disk.name.starts_with("nvme")) else {
        return Ok(Finding::pass("none", "only NVMe devices have poll queues"));
    };
    let reserved: usize = host.value("/sys/module/nvme/parameters/poll_queues")?;
    let queues = host.names(format!("/sys/block/{}/mq", disk.name)).len();
    let cores = host.allowed_cores()?.len();
    if reserved == 0 || queues.saturating_sub(reserved) >= cores {
        return Ok(Finding::pass(
            format!("{reserved} of {queues}"),
            "poll queues take no regular queue from any core",
        ));
    }
    let reason = "cores must share the remaining queues, and the log does not use poll queues";
    Ok(Finding::warn(format!("{reserved} of {queues}, for {cores} cores"), reason)
        .unmeasured("commits wait less for other cores' requests", "thalweg bench mixed")
        .advice("boot with nvme.poll_queues=0, unless another program uses polled I/O"))
}

#[cfg(test)]
mod tests {
    use crate::fake::{Fake, NVME};
    use crate::finding::Verdict::{Fail, Pass, Warn};
    use crate::host::Traffic;

    fn queue(name: &str, value: &str) -> Fake {
        Fake::server().file(&format!("{NVME}/queue/{name}"), value)
    }

    #[test]
    fn a_volatile_cache_must_not_be_declared_harmless() {
        queue("write_cache", "write back").expect("write-cache", Pass, "FUA");
        queue("fua", "0").expect("write-cache", Pass, "flushed");
        queue("write_cache", "write through").expect("write-cache", Pass, "nothing to flush");
        let lying = queue("write_cache", "write through").file(&format!("{NVME}/cache_type"), "write back");
        lying.expect("write-cache", Fail, "power cut");
        let scsi = queue("write_cache", "write through");
        scsi.file(&format!("{NVME}/device/scsi_disk/0:0:0:0/cache_type"), "write back, no read (daft)")
            .expect("write-cache", Fail, "power cut");
    }

    #[test]
    fn a_busy_disk_is_told() {
        let mut fake = Fake::server();
        fake.answers.traffic = Some(Traffic { read: 300 << 20, written: 0 });
        fake.expect("neighbours", Warn, "300 MiB read");
        fake.answers.traffic = Some(Traffic { read: 0, written: 4096 });
        fake.expect("neighbours", Pass, "4 KiB written");
    }

    #[test]
    fn fast_devices_want_no_scheduler() {
        queue("scheduler", "none [mq-deadline] kyber").expect("scheduler", Warn, "ATTR{queue/scheduler}");
        queue("scheduler", "none").expect("scheduler", Pass, "none");
    }

    #[test]
    fn buffered_neighbours_should_be_held_back() {
        queue("wbt_lat_usec", "0").expect("write-back-throttling", Warn, "2000");
        queue("wbt_lat_usec", "75000").expect("write-back-throttling", Pass, "on");
        let bfq = || queue("wbt_lat_usec", "0").file(&format!("{NVME}/queue/scheduler"), "none [bfq]");
        bfq().expect("write-back-throttling", Warn, "2000");
        let turning = "/sys/devices/pci/ata1/sda";
        let disk = bfq().files(&[
            (&format!("{turning}/queue/rotational"), "1"),
            (&format!("{turning}/queue/wbt_lat_usec"), "0"),
            (&format!("{turning}/queue/scheduler"), "none mq-deadline [bfq]"),
            ("/proc/self/mountinfo", "28 1 8:0 / / rw - ext4 /dev/sda rw"),
        ]);
        let disk = disk.link("/sys/dev/block/8:0", "../../devices/pci/ata1/sda");
        disk.link("/sys/block/sda", "../devices/pci/ata1/sda").expect("write-back-throttling", Pass, "bfq");
    }

    #[test]
    fn requests_should_come_back_to_the_core_that_asked() {
        queue("rq_affinity", "0").expect("completion-core", Warn, "rq_affinity");
        queue("rq_affinity", "2").expect("completion-core", Pass, "near");
    }

    #[test]
    fn blocks_over_4_kib_are_refused_or_slow() {
        queue("logical_block_size", "4096").expect("block-size", Pass, "4 KiB");
        queue("logical_block_size", "16384").expect("block-size", Fail, "16 KiB");
        queue("physical_block_size", "16384").expect("block-size", Warn, "16 KiB physical");
    }

    #[test]
    fn queues_for_polling_are_missed_only_where_there_are_few() {
        let polled = |count: &str| Fake::server().file("/sys/module/nvme/parameters/poll_queues", count);
        polled("1").expect("poll-queues", Warn, "1 of 2, for 4 cores");
        let mut many = polled("1");
        for queue in 2..8 {
            many = many.file(&format!("{NVME}/mq/{queue}/cpu_list"), "0");
        }
        many.expect("poll-queues", Pass, "1 of 8");
    }
}
