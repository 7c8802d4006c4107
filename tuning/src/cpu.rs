//! The cores that shards are pinned to: how fast, how asleep, and shared with whom.

use std::collections::BTreeMap;

use thalweg_io::cgroup::Groups;

use crate::finding::{Cost, Finding};
use crate::host::{Host, Unseen, core_list, cores};
use crate::placement::Placement;
use crate::quota;

/// A wake-up may take this long before it shows in a commit, µs.
const WAKE_US_MAX: u64 = 10;
const CORES: &str = "/sys/devices/system/cpu";

pub(crate) fn frequency(host: &Host) -> Result<Finding, Unseen> {
    let mut others: BTreeMap<String, Vec<usize>> = BTreeMap::new();
    let shards = host.shard_cores()?;
    for core in &shards {
        let path = format!("{CORES}/cpu{core}/cpufreq/scaling_governor");
        if !host.exists(&path) {
            let how =
                "this kernel does not control the CPU frequency; in a virtual machine the hypervisor does";
            return Err(Unseen::new("not set here", how));
        }
        let governor = host.read(&path)?;
        if governor != "performance" {
            others.entry(governor).or_default().push(*core);
        }
    }
    if others.is_empty() {
        return Ok(Finding::pass("performance", format!("on the shards' cores, {}", cores(shards))));
    }
    let names: Vec<_> = others.iter().map(|(name, on)| format!("{name} on {}", cores(on.clone()))).collect();
    let reason = "an idle core is slow to speed up, and a lightly loaded log is idle between commits";
    let mut finding = Finding::warn(names.join(", "), reason).unmeasured(
        "lower commit latency under light load, at the cost of more power",
        "thalweg doctor experiment frequency",
    );
    for core in others.into_values().flatten() {
        finding = finding.sysfs(&format!("{CORES}/cpu{core}/cpufreq/scaling_governor"), "performance");
    }
    Ok(finding)
}

/// An idle state of a shard's core that takes long to leave.
pub(crate) struct DeepState {
    /// Its directory in sysfs.
    pub(crate) at: String,
    latency_us: u64,
}

/// The deep states of the shards' cores, in use or not.
pub(crate) fn deep_states(host: &Host) -> Result<Vec<DeepState>, Unseen> {
    let mut deep = Vec::new();
    for core in host.shard_cores()? {
        let states = format!("{CORES}/cpu{core}/cpuidle");
        let names = host.names(&states);
        if names.is_empty() {
            let how = "this kernel exposes no idle states; in a virtual machine the hypervisor controls them";
            return Err(Unseen::new("not set here", how));
        }
        for state in names.iter().filter(|name| name.starts_with("state")) {
            let at = format!("{states}/{state}");
            let latency_us = host.value(format!("{at}/latency"))?;
            if latency_us > WAKE_US_MAX {
                deep.push(DeepState { at, latency_us });
            }
        }
    }
    Ok(deep)
}

pub(crate) fn idle_states(host: &Host) -> Result<Finding, Unseen> {
    let mut deep = deep_states(host)?;
    deep.retain(|state| !host.value::<u64>(format!("{}/disable", state.at)).is_ok_and(|value| value != 0));
    let Some(slowest) = deep.iter().max_by_key(|state| state.latency_us) else {
        return Ok(Finding::pass("light", format!("the shards' cores wake within {WAKE_US_MAX} µs")));
    };
    let name = host.read(format!("{}/name", slowest.at)).unwrap_or_else(|_| "a deep state".to_owned());
    let mut finding = Finding::warn(
        format!("{name} allowed"),
        "a sleeping shard must wait for its core to leave the idle state",
    );
    let effect = format!("up to {} µs per wake-up, according to the kernel", slowest.latency_us);
    finding.cost = Some(Cost::Cited { effect, by: "/sys/devices/system/cpu/cpu0/cpuidle" });
    Ok(deep.iter().fold(finding, |finding, state| finding.sysfs(&format!("{}/disable", state.at), "1")))
}

pub(crate) fn siblings(host: &Host) -> Result<Finding, Unseen> {
    let Placement { cores: shards, is_pinned, .. } = host.placement()?;
    if !is_pinned {
        return Ok(Finding::pass(cores(shards), "the shards are not pinned, so the kernel keeps them apart"));
    }
    for core in &shards {
        let together = host.siblings(*core)?;
        let shared: Vec<_> = shards.iter().copied().filter(|other| together.contains(other)).collect();
        if shared.len() > 1 {
            let reason = "these are hardware threads of one physical core, so their shards compete for it";
            return Ok(Finding::warn(format!("{} share a physical core", cores(shared)), reason)
                .unmeasured("higher append throughput from the same shards", "thalweg bench append")
                .advice(
                    "run the log on separate physical cores: `CPUAffinity=` in a unit, \
                     `taskset -c` in a shell",
                ));
        }
    }
    Ok(Finding::pass(cores(shards), "each shard has its own physical core"))
}

pub(crate) fn isolation(host: &Host) -> Result<Finding, Unseen> {
    let mut isolated = core_list(&host.read(format!("{CORES}/isolated"))?);
    isolated.extend(quota::groups(host, "cpuset").iter().flat_map(Groups::isolated_cores));
    let shards = host.shard_cores()?;
    let outside: Vec<_> = shards.iter().copied().filter(|core| !isolated.contains(core)).collect();
    if isolated.is_empty() {
        let how =
            "this is normal; `thalweg doctor noise` measures how often the shards' cores are interrupted";
        return Ok(Finding::pass("none", how));
    }
    if outside.is_empty() {
        return Ok(Finding::pass(cores(isolated), "the scheduler puts nothing else on the shards' cores"));
    }
    let reason = format!("these cores are isolated, but shards run on {}", cores(outside));
    let list = isolated.iter().map(usize::to_string).collect::<Vec<_>>().join(",");
    Ok(Finding::warn(cores(isolated), reason).unmeasured("shorter stalls", "thalweg doctor noise").advice(
        format!("run the log on those cores: `CPUAffinity={list}` in a unit, `taskset -c {list}` in a shell"),
    ))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fake::{Fake, STATUS};
    use crate::finding::Verdict::{Pass, Unknown, Warn};

    #[test]
    fn the_shards_cores_should_run_at_full_speed() {
        let slow = Fake::server().file(&format!("{CORES}/cpu1/cpufreq/scaling_governor"), "powersave");
        slow.expect("frequency", Pass, "performance");
        let finding = slow.shards(2).expect("frequency", Warn, "powersave on 1");
        assert_eq!(finding.fix.unwrap().now.len(), 1);
        Fake::server().without(&format!("{CORES}/cpu0/cpufreq")).expect("frequency", Unknown, "hypervisor");
    }

    #[test]
    fn deep_sleep_costs_what_the_kernel_says() {
        let deep = Fake::server().file(&format!("{CORES}/cpu0/cpuidle/state2/disable"), "0");
        deep.expect("idle-states", Warn, "up to 133 µs");
        Fake::server().expect("idle-states", Pass, "light");
        Fake::server().without(&format!("{CORES}/cpu0/cpuidle")).expect("idle-states", Unknown, "hypervisor");
    }

    #[test]
    fn two_shards_should_not_share_a_core() {
        let mut fake = Fake::server();
        for core in 0..2 {
            fake = fake.file(&format!("{CORES}/cpu{core}/topology/thread_siblings_list"), "0-1");
        }
        fake.expect("siblings", Pass, "0");
        let fake = fake.shards(3);
        fake.expect("siblings", Pass, "0, 2, 3");
        fake.shards(4).expect("siblings", Warn, "0, 1 share a physical core");
    }

    #[test]
    fn cores_set_apart_should_be_used() {
        let apart = Fake::server().file(&format!("{CORES}/isolated"), "2-3");
        let finding = apart.expect("isolation", Warn, "taskset -c 2,3");
        assert!(finding.reason.contains("run on 0"), "{finding:?}");
        let there = apart.file("/proc/self/status", &STATUS.replace("0-3", "2-3"));
        there.expect("isolation", Pass, "nothing else");
        let partition = Fake::server().files(&[
            ("/sys/fs/cgroup/cpuset.cpus.partition", "isolated"),
            ("/sys/fs/cgroup/cpuset.cpus.effective", "0-3"),
        ]);
        partition.expect("isolation", Pass, "nothing else");
    }
}
