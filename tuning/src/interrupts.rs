//! Which core the disk interrupts: there run the kernel's threads that finish a commit.

use std::collections::BTreeSet;

use crate::disk::Disk;
use crate::finding::Finding;
use crate::host::{Host, Unseen, core_list, cores};

/// Interrupts that have come from the disk's controller, by their number.
fn numbers(host: &Host, disk: &Disk) -> Result<Vec<String>, Unseen> {
    let how = "sysfs lists no interrupts for its controller: see /proc/interrupts";
    let dir = disk.controller(host, "msi_irqs").ok_or_else(|| Unseen::new(&disk.name, how))?;
    let own = host.names(dir);
    let table = host.read("/proc/interrupts")?;
    let used = table.lines().filter_map(|line| {
        let (number, rest) = line.trim_start().split_once(':')?;
        let mut counts = rest.split_whitespace().map_while(|count| count.parse::<u64>().ok());
        // Queues for administration are quiet, or nearly so.
        let busy = counts.any(|count| count > 0) && !rest.ends_with("-config") && !rest.ends_with("q0");
        (busy && own.iter().any(|each| each == number)).then(|| number.to_owned())
    });
    Ok(used.collect())
}

pub(crate) fn disk(host: &Host) -> Result<Finding, Unseen> {
    let shards: BTreeSet<usize> = host.shard_cores()?.into_iter().collect();
    let mut quiet = Vec::new();
    for disk in Disk::of_data(host)? {
        let numbers = numbers(host, &disk)?;
        let queues = host.names(format!("/sys/block/{}/mq", disk.name)).len();
        // Each of several interrupts a core that asked, also if only one of them was used so far.
        if queues > 1 {
            quiet.push(format!("{}: {queues} queues", disk.name));
            continue;
        }
        let [number] = numbers.as_slice() else {
            quiet.push(format!("{}: {} queues", disk.name, numbers.len()));
            continue;
        };
        let irq = format!("/proc/irq/{number}");
        let on = host.read(format!("{irq}/effective_affinity_list"));
        let on = core_list(&on.or_else(|_| host.read(format!("{irq}/smp_affinity_list")))?);
        let has_other = host.allowed_cores()?.iter().any(|core| !shards.contains(core));
        let found = format!("{}: core {}", disk.name, cores(on.iter().copied()));
        if !has_other || on.is_disjoint(&shards) {
            quiet.push(found);
            continue;
        }
        let reason = "a shard runs on that core, and its polling delays its own commit completions";
        return Ok(Finding::warn(found, reason)
            .measured(
                "a shard that polls on that core takes 1.03 times the raw device latency instead of 0.86",
            )
            .advice(
                "keep the log off that core with `CPUAffinity=` in its unit; the kernel does not allow \
                 moving the interrupts of virtio and NVMe disks",
            ));
    }
    Ok(Finding::pass(quiet.join(", "), "no shard delays the disk's interrupts"))
}

#[cfg(test)]
mod tests {
    use crate::fake::{Fake, NVME};
    use crate::finding::Verdict::{Pass, Unknown, Warn};

    fn one_queue(core: &str) -> Fake {
        one_used(core).without(&format!("{NVME}/mq/1"))
    }

    /// Only one interrupt has ever come, to that core.
    fn one_used(core: &str) -> Fake {
        let table = "    CPU0 CPU1 CPU2 CPU3\n 31:  0 900 0 0  PCI-MSIX virtio1-req.0\n\
                     \x20 32: 1 0 0 0 PCI virtio1-config";
        Fake::server().file("/proc/interrupts", table).file("/proc/irq/31/effective_affinity_list", core)
    }

    #[test]
    fn the_only_queue_should_not_interrupt_a_shard() {
        one_queue("3").expect("disk-interrupts", Pass, "core 3");
        let finding = one_queue("0").expect("disk-interrupts", Warn, "CPUAffinity");
        assert!(finding.fix.is_none_or(|fix| fix.now.is_empty()), "nothing that the kernel would refuse");
        one_queue("0").shards(4).expect("disk-interrupts", Pass, "core 0");
        Fake::server().expect("disk-interrupts", Pass, "2 queues");
        one_used("0").expect("disk-interrupts", Pass, "2 queues");
        let without = Fake::server().without("/sys/devices/pci0000:00/0000:00:04.0/msi_irqs");
        without.expect("disk-interrupts", Unknown, "/proc/interrupts");
    }
}
