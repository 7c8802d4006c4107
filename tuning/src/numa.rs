//! Memory that is nearer to some cores than to others.

use std::collections::BTreeSet;

use crate::disk::Disk;
use crate::finding::Finding;
use crate::host::{Host, Unseen, core_list};

const NODES: &str = "/sys/devices/system/node";
const GUIDE: &str = "https://docs.kernel.org/admin-guide/sysctl/vm.html";

/// Nodes by number, with their cores.
fn nodes(host: &Host) -> Vec<(i32, BTreeSet<usize>)> {
    let names = host.names(NODES).into_iter();
    let nodes = names.filter_map(|name| {
        let number = name.strip_prefix("node")?.parse().ok()?;
        let cores = host.read(format!("{NODES}/{name}/cpulist")).unwrap_or_default();
        Some((number, core_list(&cores)))
    });
    nodes.collect()
}

fn one_node() -> Finding {
    Finding::pass("one node", "all memory is local")
}

pub(crate) fn zone_reclaim(host: &Host) -> Result<Finding, Unseen> {
    let now: u32 = host.value("/proc/sys/vm/zone_reclaim_mode")?;
    Ok(match now {
        0 => Finding::pass(
            "used when the own is full",
            "allocations use another node's memory instead of waiting for reclaim",
        ),
        _ => Finding::warn(
            "avoided",
            "the kernel reclaims the local node's memory before it uses another node's",
        )
        .cited("allocations wait for pages to be freed", GUIDE)
        .sysctl("vm.zone_reclaim_mode", "0"),
    })
}

pub(crate) fn balancing(host: &Host) -> Result<Finding, Unseen> {
    if nodes(host).len() < 2 {
        return Ok(one_node());
    }
    let now: u32 = host.value("/proc/sys/kernel/numa_balancing")?;
    Ok(match now {
        0 => Finding::pass("off", "the shards are pinned, and their memory is already local"),
        _ => Finding::warn(
            "on",
            "the kernel unmaps pages periodically to sample accesses, which does not help pinned shards",
        )
        .unmeasured("no page faults in the middle of an append", "thalweg bench append")
        .sysctl("kernel.numa_balancing", "0"),
    })
}

pub(crate) fn disk_node(host: &Host) -> Result<Finding, Unseen> {
    let nodes = nodes(host);
    if nodes.len() < 2 {
        return Ok(one_node());
    }
    let shards = host.shard_cores()?;
    for disk in Disk::of_data(host)? {
        let at: i32 = match disk.controller(host, "numa_node") {
            Some(path) => host.value(path)?,
            None => -1,
        };
        let Some((_, near)) = nodes.iter().find(|(number, _)| *number == at) else { continue };
        if !shards.iter().all(|core| near.contains(core)) {
            let reason = "the shards' writes cross NUMA nodes to reach the disk";
            return Ok(Finding::warn(
                format!("{} is on node {at}, but some shards are not", disk.name),
                reason,
            )
            .unmeasured("lower commit latency", "thalweg bench append")
            .advice(format!(
                "run the log on that node: `numactl --cpunodebind={at} --membind={at} thalweg serve`, \
                 or `NUMAPolicy=bind`, `NUMAMask={at}` and `CPUAffinity=numa` in a unit"
            )));
        }
    }
    Ok(Finding::pass("near the shards", "writes do not cross NUMA nodes"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fake::Fake;
    use crate::finding::Verdict::{Pass, Warn};

    fn two_nodes() -> Fake {
        Fake::server()
            .file(&format!("{NODES}/node0/cpulist"), "0-1")
            .file(&format!("{NODES}/node1/cpulist"), "2-3")
    }

    #[test]
    fn memory_of_another_node_is_better_than_none() {
        let avoiding = Fake::server().file("/proc/sys/vm/zone_reclaim_mode", "1");
        avoiding.expect("zone-reclaim", Warn, "vm.zone_reclaim_mode = 0");
    }

    #[test]
    fn moving_pages_matters_where_there_are_nodes() {
        let on = ("/proc/sys/kernel/numa_balancing", "1");
        Fake::server().file(on.0, on.1).expect("numa-balancing", Pass, "one node");
        two_nodes().file(on.0, on.1).expect("numa-balancing", Warn, "kernel.numa_balancing = 0");
        two_nodes().expect("numa-balancing", Pass, "off");
    }

    #[test]
    fn shards_belong_near_their_disk() {
        two_nodes().expect("disk-node", Pass, "near the shards");
        let far = two_nodes().file("/sys/devices/pci0000:00/0000:00:04.0/numa_node", "1");
        far.expect("disk-node", Warn, "--cpunodebind=1");
        let nowhere = two_nodes().file("/sys/devices/pci0000:00/0000:00:04.0/numa_node", "-1");
        nowhere.expect("disk-node", Pass, "near the shards");
    }
}
