//! What the hypervisor keeps for itself.

use crate::disk::Disk;
use crate::finding::{Finding, UDEV_FILE};
use crate::host::{Host, Unseen};

/// Part of the time that may be missing before it shows in the tail, percent.
const STOLEN_PERCENT_MAX: f64 = 1.0;

/// An hour: whatever is later than that will not come.
const TIMEOUT_MS_MIN: u64 = 3_600_000;
const EBS: &str = "https://docs.aws.amazon.com/ebs/latest/userguide/timeout-nvme-ebs-volumes.html";

pub(crate) fn steal(host: &Host) -> Result<Finding, Unseen> {
    let stat = host.read("/proc/stat")?;
    let first = stat.lines().next().and_then(|line| line.strip_prefix("cpu "));
    let times: Vec<f64> =
        first.unwrap_or_default().split_whitespace().filter_map(|time| time.parse().ok()).collect();
    let [user, nice, system, _idle, _wait, irq, soft_irq, stolen, ..] = times[..] else {
        return Err(Unseen::new("/proc/stat", "the CPU times are missing or malformed"));
    };
    let wanted = user + nice + system + irq + soft_irq + stolen;
    let percent = if wanted > 0.0 { 100.0 * stolen / wanted } else { 0.0 };
    let found = format!("{percent:.1}% since boot");
    if percent <= STOLEN_PERCENT_MAX {
        return Ok(Finding::pass(found, "the hypervisor rarely takes the cores away"));
    }
    Ok(Finding::warn(found, "the hypervisor gives busy cores to other machines, which stalls commits")
        .unmeasured("steal time sets a lower bound on tail latency", "thalweg doctor noise")
        .advice("use dedicated cores: a dedicated host, or an instance type without burst credits"))
}

/// After a request that failed the log stops and the file system may, and network disks are late at times.
pub(crate) fn io_timeout(host: &Host) -> Result<Finding, Unseen> {
    let name = "io_timeout";
    for disk in Disk::of_data(host)? {
        let model = host.read(format!("/sys/block/{}/device/model", disk.name)).unwrap_or_default();
        if model != "Amazon Elastic Block Store" {
            continue;
        }
        let timeout_ms: u64 = disk.queue_value(host, name)?;
        if timeout_ms < TIMEOUT_MS_MIN {
            let reason = "a request that takes longer fails, and the file system may become read-only";
            let value = TIMEOUT_MS_MIN.to_string();
            return Ok(Finding::warn(format!("{}: {} s", disk.name, timeout_ms / 1000), reason)
                .cited("AWS recommends the maximum value", EBS)
                .set(disk.queue(name), &value)
                .keep(UDEV_FILE, disk.rule(host, name, &value))
                .advice(
                    "the log has its own I/O timeout, commit.io_timeout_ms (30 s by default): raise that too",
                ));
        }
    }
    Ok(Finding::pass("long enough", "no disk here is known to need a longer timeout"))
}

#[cfg(test)]
mod tests {
    use crate::fake::{Fake, NVME};
    use crate::finding::Verdict::{Pass, Unknown, Warn};

    #[test]
    fn stolen_time_is_told_as_a_part_of_what_was_wanted() {
        let times = |text: &str| Fake::server().file("/proc/stat", text);
        times("cpu  900 0 0 99999 0 0 0 100 0 0").expect("steal", Warn, "10.0%");
        times("cpu  900 0 0 99999 0 0 0 5 0 0").expect("steal", Pass, "0.6%");
        times("cpu  0 0 0 0 0 0 0 0 0 0").expect("steal", Pass, "0.0%");
        times("cpu  900").expect("steal", Unknown, "missing or malformed");
    }

    #[test]
    fn a_network_disk_may_be_late() {
        let ebs =
            Fake::server().file(&format!("{NVME}/device/model"), "Amazon Elastic Block Store              ");
        let ebs = ebs.file(&format!("{NVME}/queue/io_timeout"), "30000");
        ebs.expect("io-timeout", Warn, "30 s");
        ebs.file(&format!("{NVME}/queue/io_timeout"), "3600000").expect("io-timeout", Pass, "long enough");
    }
}
