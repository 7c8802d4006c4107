//! Which cores the disk interrupts: there run the kernel's threads that finish a commit.

use std::collections::BTreeSet;

use thalweg_io::interrupts::cores_for_device;

use crate::disk::Disk;
use crate::finding::Finding;
use crate::host::{Host, Unseen, cores};

/// The cores that the data directory's disks interrupt. Empty if the kernel does not say.
pub(crate) fn interrupted_cores(host: &Host) -> Result<BTreeSet<usize>, Unseen> {
    let of =
        |disk: &Disk| cores_for_device(&host.place("/"), &host.place(format!("/sys/block/{}", disk.name)));
    Ok(Disk::of_data(host)?.iter().flat_map(of).collect())
}

pub(crate) fn disk(host: &Host) -> Result<Finding, Unseen> {
    let mut interrupted = interrupted_cores(host)?;
    if interrupted.is_empty() {
        return Err(Unseen::new(
            "the disk",
            "sysfs lists no interrupts for its controller: see /proc/interrupts",
        ));
    }
    let (found, allowed) = (format!("core {}", cores(interrupted.iter().copied())), host.allowed_cores()?);
    interrupted.retain(|core| allowed.contains(core));
    if interrupted.is_empty() || host.shard_cores()?.iter().any(|core| interrupted.contains(core)) {
        return Ok(Finding::pass(
            found,
            "a shard has the core of the disk's interrupt, or no thread may use it",
        ));
    }
    let reason = "no shard runs there, so another thread may, and delay the completion of commits";
    Ok(Finding::warn(found, reason)
        .measured("beside a thread that spins on that core, the median commit takes over 2 ms instead of 0.2")
        .advice("let the log choose its cores, or keep busy threads off that one"))
}

#[cfg(test)]
mod tests {
    use crate::fake::Fake;
    use crate::finding::Verdict::{Pass, Unknown, Warn};

    fn interrupting(core: &str) -> Fake {
        let affinity = |number| format!("/proc/irq/{number}/effective_affinity_list");
        Fake::server().file(&affinity(31), core).file(&affinity(32), core)
    }

    #[test]
    fn a_shard_should_have_the_core_that_the_disk_interrupts() {
        let fake = interrupting("3");
        assert!(fake.host().describe_shard_cores().unwrap().starts_with("3, assuming"));
        fake.expect("disk-interrupts", Pass, "core 3");
        assert_eq!(super::disk(&fake.host().with_shard_cores(vec![0])).unwrap().verdict, Warn);
        interrupting("7").expect("disk-interrupts", Pass, "core 7");
        let without = Fake::server().without("/sys/devices/pci0000:00/0000:00:04.0/msi_irqs");
        without.expect("disk-interrupts", Unknown, "/proc/interrupts");
    }
}
