//! What the control groups around the process grant it.

use std::path::{Path, PathBuf};

use thalweg_io::cgroup::{Groups, Missing};

use crate::disk::Disk;
use crate::finding::Finding;
use crate::host::{Host, Unseen, bytes, shards};
use crate::mounts;

const GUIDE: &str = "https://docs.kernel.org/admin-guide/cgroup-v2.html";

pub(crate) fn groups(host: &Host, controller: &str) -> Result<Groups, Unseen> {
    let pid = host.other_process().and_then(|id| id.parse().ok()).unwrap_or_else(std::process::id);
    let (membership, mounts) = (host.process_file("cgroup")?, mounts::all(host)?);
    let found = Groups::find(&host.place("/"), pid, &membership, &mounts, controller);
    found.map_err(|missing| match missing {
        Missing::Group => {
            Unseen::new("cgroup", format!("the process is in no cgroup with the {controller} controller"))
        }
        Missing::Mount => {
            let how = "no cgroup file system is mounted; check the limits from outside the container";
            Unseen::new("/sys/fs/cgroup", how)
        }
        Missing::Hidden => {
            Unseen::new("cgroup", "a namespace hides the process's group; check the limits from outside it")
        }
    })
}

/// The file `name` of each group that has it, from the process's own outwards.
fn files(host: &Host, groups: &Groups, name: &str) -> Vec<(PathBuf, String)> {
    let files = groups.dirs.iter().map(|dir| dir.join(name));
    files.filter_map(|path| host.read(&path).ok().map(|text| (path, text))).collect()
}

/// Cores' worth of time in one group, if it is limited.
fn cores(host: &Host, unified: bool, path: &Path, text: &str) -> Option<f64> {
    let (quota, period) = match unified {
        true => text.split_once(' ').map(|(quota, period)| (quota.to_owned(), period.to_owned()))?,
        false => (text.to_owned(), host.read(path.with_file_name("cpu.cfs_period_us")).ok()?),
    };
    let (quota, period): (f64, f64) = (quota.parse().ok()?, period.parse().ok()?);
    (quota > 0.0 && period > 0.0).then(|| quota / period)
}

pub(crate) fn cpu(host: &Host) -> Result<Finding, Unseen> {
    let groups = groups(host, "cpu")?;
    let name = if groups.unified { "cpu.max" } else { "cpu.cfs_quota_us" };
    let quotas = files(host, &groups, name);
    let limits = quotas.iter().filter_map(|(path, text)| cores(host, groups.unified, path, text));
    let Some(granted) = limits.min_by(f64::total_cmp) else {
        return Ok(Finding::pass("no quota", "the process runs whenever a core is free"));
    };
    let stopped: u64 =
        files(host, &groups, "cpu.stat").iter().map(|(_, text)| throttled(text)).max().unwrap_or(0);
    let count = host.log.shards.max(1);
    let found = format!("{granted:.1} cores, throttled {stopped} times so far");
    if granted >= count as f64 + 1.0 && stopped == 0 {
        return Ok(Finding::pass(found, "enough for the shards and the helper threads"));
    }
    let reason = format!(
        "{} and the helper threads can exhaust the quota, which throttles all of them",
        shards(count)
    );
    Ok(Finding::warn(found, reason)
        .cited("commits wait for the rest of the quota period, 100 ms by default", GUIDE)
        .advice(
            "remove the quota and give the log dedicated cores: `CPUQuota=` and `AllowedCPUs=` in a unit, \
             `--cpus` and `--cpuset-cpus` for a container, `limits.cpu` of a pod",
        ))
}

fn throttled(stat: &str) -> u64 {
    let count = stat.lines().find_map(|line| line.strip_prefix("nr_throttled "));
    count.and_then(|count| count.trim().parse().ok()).unwrap_or(0)
}

pub(crate) fn memory_limit(host: &Host) -> Result<Option<u64>, Unseen> {
    let found = groups(host, "memory").and_then(|groups| match groups.memory_limit() {
        None if groups.has_hidden_parent() => {
            Err(Unseen::new("cgroup", "this container has no limit, but cannot see the groups around it"))
        }
        limit => Ok(limit),
    });
    match host.stated_limit_bytes {
        Some(stated) => Ok(Some(found.ok().flatten().map_or(stated, |limit| limit.min(stated)))),
        None => found.map_err(|Unseen { what, how }| {
            Unseen::new(what, format!("{how}; if there is a limit, set engine.memory_limit_bytes"))
        }),
    }
}

pub(crate) fn memory(host: &Host) -> Result<Finding, Unseen> {
    let Some(limit) = memory_limit(host)? else {
        return Ok(Finding::pass("no limit", "the process may use the host's memory"));
    };
    let cache = host.log.cache_bytes.saturating_mul(host.log.shards.max(1) as u64);
    let bounds = host.bounds_bytes.unwrap_or(cache.saturating_mul(2));
    let sum = format!("the bounds add up to {} MiB", bounds.div_ceil(1 << 20));
    let found = format!("{}; {sum}", bytes(limit));
    if bounds <= limit {
        return Ok(Finding::pass(found, format!("{sum}, which fits")));
    }
    // A cache always fills up, whereas the other bounds are rarely reached together.
    let finding = match limit <= cache || limit <= bounds / 2 {
        true => Finding::fail(found, format!("{sum}, of which the tail caches take {}", bytes(cache))),
        false => Finding::warn(found, format!("{sum}, so a heavy load may exceed the limit")),
    };
    Ok(finding.cited("the kernel kills the process when it reaches the limit", GUIDE).advice(
        "raise `MemoryMax=` of the unit, `--memory` of the container, or `limits.memory` of the pod; or \
         lower the explicit settings that bound memory, such as cache.bytes",
    ))
}

pub(crate) fn io(host: &Host) -> Result<Finding, Unseen> {
    let (groups, names): (_, &[&str]) = match groups(host, "blkio") {
        Ok(groups) if !groups.unified => {
            (groups, &["blkio.throttle.write_bps_device", "blkio.throttle.write_iops_device"])
        }
        _ => (groups(host, "io")?, &["io.max"]),
    };
    let disks = Disk::of_data(host)?;
    let numbers = disks.iter().filter_map(|disk| host.read(format!("/sys/block/{}/dev", disk.name)).ok());
    let numbers: Vec<_> = numbers.collect();
    let found = names.iter().flat_map(|name| files(host, &groups, name));
    let lines: Vec<_> =
        found.flat_map(|(_, text)| text.lines().map(str::to_owned).collect::<Vec<_>>()).collect();
    let limited = lines.iter().find(|line| {
        let (device, limits) = line.split_once(' ').unwrap_or((line, ""));
        // The older kind has a number alone, in files for writes only.
        let writes = |limit: &str| ["wbps=", "wiops="].iter().any(|name| limit.starts_with(name));
        let counts = |limit: &str| !limit.contains('=') || writes(limit) && !limit.ends_with("=max");
        numbers.iter().any(|number| number == device) && limits.split_whitespace().any(counts)
    });
    Ok(match limited {
        None => Finding::pass("no limit", "commits are not throttled"),
        Some(line) => Finding::warn(line.as_str(), "above the limit, commits wait in the kernel")
            .cited("requests over the limit are throttled", GUIDE)
            .advice(
                "remove `IOWriteBandwidthMax=` and `IOWriteIOPSMax=` from the unit, or `--device-write-bps` \
                 from the container; the log rate-limits its own background I/O",
            ),
    })
}

#[cfg(test)]
mod tests {
    use crate::fake::Fake;
    use crate::finding::Verdict::{Fail, Pass, Unknown, Warn};

    const GROUP: &str = "/sys/fs/cgroup/system.slice";

    /// A server with one file in the group around the unit's, or in the unit's own.
    fn limited(name: &str, text: &str) -> Fake {
        Fake::server().file(&format!("{GROUP}/{name}"), text)
    }

    /// A host with a tree for each controller.
    fn older(controller: &str, name: &str, text: &str) -> Fake {
        let mounts = format!(
            "20 1 0:7 / /cg rw - cgroup cgroup rw,{controller}\n28 1 259:1 / / rw - xfs /dev/nvme0n1p1 rw"
        );
        Fake::server()
            .file("/proc/self/cgroup", &format!("4:{controller}:/a\n0::/"))
            .file("/proc/self/mountinfo", &mounts)
            .file(&format!("/cg/a/{name}"), text)
    }

    #[test]
    fn a_quota_that_the_shards_can_use_up_stops_them() {
        limited("cpu.max", "max 100000").expect("cpu-quota", Pass, "no quota");
        limited("cpu.max", "400000 100000").expect("cpu-quota", Pass, "4.0 cores");
        limited("cpu.max", "150000 100000").expect("cpu-quota", Warn, "1.5 cores");
        let stopped =
            limited("cpu.max", "400000 100000").file(&format!("{GROUP}/cpu.stat"), "nr_throttled 7");
        stopped.expect("cpu-quota", Warn, "7 times");
        older("cpu", "cpu.cfs_quota_us", "-1").expect("cpu-quota", Pass, "no quota");
        let older = older("cpu", "cpu.cfs_quota_us", "50000").file("/cg/a/cpu.cfs_period_us", "100000");
        older.expect("cpu-quota", Warn, "0.5 cores");
        Fake::server().without("/proc/self/cgroup").expect("cpu-quota", Unknown, "cgroup");
    }

    #[test]
    fn a_group_must_have_room_for_the_tail_cache() {
        limited("memory.max", "max").expect("memory-limit", Pass, "no limit");
        limited("memory.max", "1073741824").expect("memory-limit", Pass, "1 GiB");
        limited("memory.max", "201326592").expect("memory-limit", Warn, "192 MiB");
        limited("memory.max", "67108864").expect("memory-limit", Fail, "64 MiB");
        limited("memory.high", "67108864").expect("memory-limit", Fail, "64 MiB");
        let fake = limited("memory.max", "201326592");
        assert_eq!(super::memory(&fake.host().with_memory_bounds(190 << 20)).unwrap().verdict, Pass);
        let older = |limit: &str| older("memory", "memory.limit_in_bytes", limit);
        older("9223372036854771712").expect("memory-limit", Pass, "no limit");
        older("67108864").expect("memory-limit", Fail, "64 MiB");
    }

    #[test]
    fn a_limit_that_a_namespace_may_hide_is_unknown_until_it_is_stated() {
        let contained = || Fake::server().file("/proc/self/cgroup", "0::/");
        let container = contained().file("/sys/fs/cgroup/cgroup.events", "populated 1");
        container.expect("memory-limit", Unknown, "engine.memory_limit_bytes");
        let stated = container.host().with_stated_memory_limit(Some(64 << 20));
        assert_eq!((stated.memory_limit(), super::memory(&stated).unwrap().verdict), (Some(64 << 20), Fail));
        container.file("/sys/fs/cgroup/memory.max", "1073741824").expect("memory-limit", Pass, "1 GiB");

        let sandbox = contained().file("/proc/self/mountinfo", "1 0 0:1 /.. /cg rw - cgroup2 none rw");
        let sandbox = sandbox.file("/cg/a/memory.max", "1073741824");
        sandbox.expect("memory-limit", Unknown, "namespace");
        let listed = sandbox.file("/cg/a/cgroup.procs", &std::process::id().to_string());
        listed.expect("memory-limit", Pass, "1 GiB");
    }

    #[test]
    fn only_limits_on_writes_to_the_logs_own_disk_count() {
        limited("io.max", "8:0 rbps=max wbps=1048576 riops=max wiops=max").expect("io-limit", Pass, "");
        limited("io.max", "259:0 rbps=max wbps=max riops=max wiops=max").expect("io-limit", Pass, "");
        limited("io.max", "259:0 rbps=1048576 wbps=max riops=100 wiops=max").expect("io-limit", Pass, "");
        limited("io.max", "259:0 rbps=max wbps=1048576 riops=max wiops=max").expect(
            "io-limit",
            Warn,
            "wbps=1048576",
        );
        older("blkio", "blkio.throttle.write_iops_device", "259:0 100").expect("io-limit", Warn, "259:0 100");
    }
}
