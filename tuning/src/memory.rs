//! How the kernel hands out memory, and what it keeps in it.

use crate::finding::Finding;
use crate::host::{Host, Unseen, bytes, chosen};

const HUGE: &str = "/sys/kernel/mm/transparent_hugepage";
/// Write-back that begins with more than this is a flood.
const DIRTY_BYTES_MAX: u64 = 1 << 30;
/// Above this the kernel swaps out programs to keep files in memory, though there is room.
const SWAPPINESS_MAX: u32 = 10;

pub(crate) fn huge_pages(host: &Host) -> Result<Finding, Unseen> {
    let path = format!("{HUGE}/enabled");
    let text = host.read(&path)?;
    Ok(match chosen(&text) {
        "never" => Finding::warn("never", "the tail cache requests huge pages but gets regular pages")
            .measured("registering the cache with a ring takes six times as long")
            .sysfs(&path, "madvise"),
        other => Finding::pass(other, "the tail cache gets huge pages"),
    })
}

pub(crate) fn defrag(host: &Host) -> Result<Finding, Unseen> {
    let path = format!("{HUGE}/defrag");
    let text = host.read(&path)?;
    Ok(match chosen(&text) {
        "always" => {
            Finding::warn("always", "a page fault in any program may stall until a huge page is free")
                .unmeasured("fewer millisecond stalls", "thalweg doctor experiment huge-page-defrag")
                .sysfs(&path, "madvise")
        }
        other => Finding::pass(other, "only programs that request huge pages wait for them"),
    })
}

pub(crate) fn swappiness(host: &Host) -> Result<Finding, Unseen> {
    let swaps = host.read("/proc/swaps")?;
    let (compressed, disks): (Vec<_>, Vec<_>) =
        swaps.lines().skip(1).partition(|line| line.starts_with("/dev/zram"));
    if disks.is_empty() {
        return Ok(match compressed.is_empty() {
            true => Finding::pass("no swap", "no page of the log can be swapped out"),
            false => Finding::pass("compressed memory only", "no page of the log waits for a disk"),
        });
    }
    let priority = |line: &&str| line.split_whitespace().next_back()?.parse::<i32>().ok();
    if compressed.iter().map(priority).max() > disks.iter().map(priority).max() {
        return Ok(Finding::pass(
            "compressed memory first",
            "disk swap is used only when compressed memory is full",
        ));
    }
    let now: u32 = host.value("/proc/sys/vm/swappiness")?;
    if now <= SWAPPINESS_MAX {
        return Ok(Finding::pass(now.to_string(), "the kernel avoids swapping while memory is available"));
    }
    Ok(Finding::warn(now.to_string(), "the log's memory may be swapped out to cache other programs' files")
        .unmeasured("appends do not wait for the swap device", "thalweg bench append")
        .sysctl("vm.swappiness", "1"))
}

pub(crate) fn dirty_pages(host: &Host) -> Result<Finding, Unseen> {
    let fixed = host.value("/proc/sys/vm/dirty_background_bytes").unwrap_or(0);
    let percent: u64 = host.value("/proc/sys/vm/dirty_background_ratio")?;
    let meminfo = host.read("/proc/meminfo")?;
    let available =
        meminfo.lines().find_map(|line| line.strip_prefix("MemAvailable:")?.split_whitespace().next());
    let missing = || Unseen::new("/proc/meminfo", "MemAvailable is missing");
    let available: u64 = available.and_then(|kib| kib.parse().ok()).ok_or_else(missing)?;
    let starts_at = match fixed {
        0 => (u128::from(available) * 1024 * u128::from(percent) / 100).min(u128::from(u64::MAX)) as u64,
        fixed => fixed,
    };
    let found = format!("writeback starts at {}", bytes(starts_at));
    // A lower number of bytes could not be taken back by writing the old percentage.
    if starts_at <= DIRTY_BYTES_MAX || fixed > 0 || percent <= 1 {
        return Ok(Finding::pass(found, "other programs' writes reach the disk in small portions"));
    }
    Ok(Finding::warn(
        found,
        "other programs' writes accumulate in memory, then keep the disk busy for seconds",
    )
    .unmeasured("lower tail latency while other programs write files", "thalweg bench mixed")
    .sysctl("vm.dirty_background_ratio", "1"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fake::Fake;
    use crate::finding::Verdict::{Pass, Unknown, Warn};

    #[test]
    fn huge_pages_are_for_those_who_ask() {
        let set = |name: &str, text: &str| Fake::server().file(&format!("{HUGE}/{name}"), text);
        set("enabled", "always madvise [never]").expect("huge-pages", Warn, "six times");
        set("enabled", "[always] madvise never").expect("huge-pages", Pass, "always");
        set("defrag", "[always] defer madvise never").expect("huge-page-defrag", Warn, "madvise");
        Fake::new().expect("huge-pages", Unknown, "does not provide the file");
    }

    #[test]
    fn swapping_matters_where_there_is_swap() {
        let swap = Fake::server().file("/proc/swaps", "Filename Type Size\n/dev/sda3 partition 1");
        swap.expect("swappiness", Warn, "vm.swappiness = 1");
        swap.file("/proc/sys/vm/swappiness", "1").expect("swappiness", Pass, "1");
        let zram = "Filename Type Size\n/dev/zram0 partition 1";
        Fake::server().file("/proc/swaps", zram).expect("swappiness", Pass, "compressed");
        let both = |zram: i32, disk: i32| {
            let table = format!(
                "Filename Type Size Used Priority\n/dev/sda3 partition 99 0 {disk}\n\
                 /dev/zram0 partition 9 0 {zram}"
            );
            Fake::server().file("/proc/swaps", &table)
        };
        both(100, -2).expect("swappiness", Pass, "compressed memory first");
        both(-3, -2).expect("swappiness", Warn, "vm.swappiness = 1");
        both(5, 5).expect("swappiness", Warn, "vm.swappiness = 1");
    }

    #[test]
    fn write_back_should_begin_early() {
        let ratio = |percent: &str| Fake::server().file("/proc/sys/vm/dirty_background_ratio", percent);
        ratio("10").expect("dirty-pages", Warn, "starts at 1.1 GiB");
        ratio("5").expect("dirty-pages", Pass, "starts at 585.9 MiB");
        ratio("0").file("/proc/sys/vm/dirty_background_bytes", "4096").expect("dirty-pages", Pass, "4 KiB");
    }
}
