//! Files that keep settings over a restart, and whether what they say is in force.

use crate::disk::Disk;
use crate::finding::{Finding, SYSCTL_FILE, TMPFILES_FILE, UDEV_FILE};
use crate::host::{Host, Unseen, chosen, same};

/// The name of the profile that tuned has.
const TUNED_FILE: &str = "/etc/tuned/active_profile";
/// Where `tuning/tuned.conf` goes to, by the version of tuned.
const TUNED_PROFILES: [&str; 2] = ["/etc/tuned/thalweg/tuned.conf", "/etc/tuned/profiles/thalweg/tuned.conf"];

pub(crate) fn kept(host: &Host) -> Result<Finding, Unseen> {
    let files = [SYSCTL_FILE, TMPFILES_FILE, UDEV_FILE].into_iter().filter(|file| host.exists(file));
    let files: Vec<&str> = files.collect();
    let profile = other_profile(host);
    let tuned = profile.as_ref().map(|name| format!("; tuned's profile is {name}, not thalweg"));
    let tuned = tuned.unwrap_or_default();
    let mut finding: Option<Finding> = None;
    for file in &files {
        let text = host.read(file)?;
        let lines = text.lines().filter(|line| !line.trim_start().starts_with(['#', ';']));
        let settings: Vec<(String, String)> = lines.flat_map(|line| said(host, file, line)).collect();
        for (at, (path, value)) in settings.iter().enumerate() {
            if settings[at + 1..].iter().any(|(later, _)| later == path) {
                continue;
            }
            // A name that this kernel does not have is nothing that could be in force.
            let Ok(now) = host.read(path) else { continue };
            if same(chosen(&now), value) || is_replaced(host, path, &now) {
                continue;
            }
            let warn = finding.take().unwrap_or_else(|| {
                let name = path.strip_prefix("/proc/sys/").map(|name| name.replace('/', "."));
                Finding::warn(
                    format!("{} is {}", name.as_ref().unwrap_or(path), chosen(&now)),
                    format!("{file} sets {value}, but the value has been changed{tuned}"),
                )
                .unmeasured("depends on the setting", "thalweg bench append")
            });
            finding = Some(warn.set(path, value));
        }
    }
    let installed = TUNED_PROFILES.into_iter().find(|file| host.exists(file));
    Ok(match (finding, installed, profile) {
        (Some(finding), ..) => finding,
        (None, Some(file), Some(name)) => {
            Finding::warn(format!("tuned's profile is {name}"), format!("{file} is installed but not active"))
                .unmeasured("depends on the profile's settings", "thalweg bench append")
                .by_hand("tuned-adm profile thalweg")
        }
        _ if files.is_empty() => {
            Finding::pass("none", format!("no persistent settings are installed for the log{tuned}"))
        }
        _ => Finding::pass("in force", format!("all of {}{tuned}", files.join(", "))),
    })
}

/// The profile that tuned has, unless it is the one of this folder.
fn other_profile(host: &Host) -> Option<String> {
    let names = host.read(TUNED_FILE).ok()?;
    let is_ours = names.split_whitespace().any(|name| name == "thalweg");
    (!is_ours && !names.is_empty()).then_some(names)
}

/// Some settings come in pairs, a part and a number of bytes: the kernel shows 0 for the one that the other
/// has replaced.
fn is_replaced(host: &Host, path: &str, now: &str) -> bool {
    let bytes = path.strip_suffix("_ratio").map(|name| format!("{name}_bytes"));
    let other = bytes.or_else(|| path.strip_suffix("_bytes").map(|name| format!("{name}_ratio")));
    let is_set = |other| host.read(other).is_ok_and(|value| value.trim() != "0");
    now.trim() == "0" && other.is_some_and(is_set)
}

/// What a line of one of the files sets: paths below `/proc` and `/sys`, and their values.
fn said(host: &Host, file: &str, line: &str) -> Vec<(String, String)> {
    match file {
        SYSCTL_FILE => by_sysctl(line).into_iter().collect(),
        TMPFILES_FILE => by_tmpfiles(line).into_iter().collect(),
        _ => by_udev(host, line),
    }
}

/// `vm.swappiness = 1`.
fn by_sysctl(line: &str) -> Option<(String, String)> {
    let (name, value) = line.split_once('=')?;
    let name = name.trim().trim_start_matches('-').replace('.', "/");
    Some((format!("/proc/sys/{name}"), value.trim().to_owned()))
}

/// `w /sys/kernel/mm/transparent_hugepage/enabled - - - - madvise`.
fn by_tmpfiles(line: &str) -> Option<(String, String)> {
    let fields: Vec<&str> = line.split_whitespace().collect();
    match fields.as_slice() {
        ["w" | "w!", path, _, _, _, _, value @ ..] if path.starts_with("/sys/") && !value.is_empty() => {
            Some(((*path).to_owned(), value.join(" ")))
        }
        _ => None,
    }
}

/// `KERNEL=="vd[a-z]", ATTR{queue/scheduler}="none"`, for each of the log's disks that it is about.
fn by_udev(host: &Host, rule: &str) -> Vec<(String, String)> {
    // Every second piece is a value.
    let keys = rule.split('"').step_by(2).map(|key| key.trim_start_matches([',', ' ']));
    let terms: Vec<(&str, &str)> = keys.zip(rule.split('"').skip(1).step_by(2)).collect();
    let mut settings = Vec::new();
    for disk in Disk::of_data(host).unwrap_or_default() {
        let file = |name: &str| {
            let name = name.strip_prefix("ATTR{")?.strip_suffix('}')?;
            Some(format!("/sys/block/{}/{name}", disk.name))
        };
        let is_met = |key: &str, pattern: &str| match key.strip_suffix("==") {
            // A value to set; or a condition that no rule of ours has, and that is not followed.
            None => !key.ends_with("!="),
            Some("ACTION") => fits(pattern, "add"),
            Some("SUBSYSTEM") => fits(pattern, "block"),
            Some("ENV{DEVTYPE}") => fits(pattern, "disk"),
            Some("KERNEL") => fits(pattern, &disk.name),
            Some(name) => {
                file(name).and_then(|file| host.read(file).ok()).is_some_and(|now| fits(pattern, &now))
            }
        };
        if terms.iter().all(|(key, pattern)| is_met(key, pattern)) {
            let set =
                |(key, value): &(&str, &str)| Some((file(key.strip_suffix('=')?)?, (*value).to_owned()));
            settings.extend(terms.iter().filter_map(set));
        }
    }
    settings
}

/// Whether one of udev's patterns fits, with `|` between them.
fn fits(patterns: &str, text: &str) -> bool {
    patterns.split('|').any(|pattern| fits_one(pattern.as_bytes(), text.as_bytes()))
}

/// Knows `*`, `?` and ranges like `[a-z]`.
fn fits_one(pattern: &[u8], text: &[u8]) -> bool {
    match (pattern, text) {
        ([], _) => text.is_empty(),
        ([b'*', rest @ ..], _) => (0..=text.len()).any(|at| fits_one(rest, &text[at..])),
        ([b'?', rest @ ..], [_, behind @ ..]) => fits_one(rest, behind),
        ([b'[', first, b'-', last, b']', rest @ ..], [letter, behind @ ..]) => {
            (first..=last).contains(&letter) && fits_one(rest, behind)
        }
        ([first, rest @ ..], [letter, behind @ ..]) => first == letter && fits_one(rest, behind),
        _ => false,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fake::{Fake, NVME};
    use crate::finding::Verdict::{Pass, Warn};

    #[test]
    fn a_kept_setting_that_is_not_in_force_is_told() {
        let kept = Fake::server().file(SYSCTL_FILE, "# why\nvm.swappiness = 60\nvm.none_such = 1\nodd");
        kept.expect("kept-settings", Pass, "in force");
        let changed = kept.file("/proc/sys/vm/swappiness", "100");
        let finding = changed.expect("kept-settings", Warn, "vm.swappiness is 100");
        assert_eq!(finding.fix.unwrap().now[0].value, "60");
        let twice = Fake::server().file(SYSCTL_FILE, "vm.swappiness = 10\nvm.swappiness = 60");
        twice.file("/proc/sys/vm/swappiness", "60").expect("kept-settings", Pass, "in force");
        let several = Fake::server().file(SYSCTL_FILE, "net.ipv4.tcp_rmem = 4096 131072 6291456");
        let several = several.file("/proc/sys/net/ipv4/tcp_rmem", "4096\t131072\t6291456");
        several.expect("kept-settings", Pass, "in force");
        let pair = |bytes| {
            let (ratio, bytes) = (("ratio", "0"), ("bytes", bytes));
            let kept = Fake::server().file(SYSCTL_FILE, "vm.dirty_background_ratio = 1");
            [ratio, bytes].into_iter().fold(kept, |fake, (unit, value)| {
                fake.file(&format!("/proc/sys/vm/dirty_background_{unit}"), value)
            })
        };
        pair("268435456").expect("kept-settings", Pass, "in force");
        pair("0").expect("kept-settings", Warn, "vm.dirty_background_ratio is 0");
    }

    #[test]
    fn what_is_written_at_each_start_is_compared_too() {
        let huge = "/sys/kernel/mm/transparent_hugepage/enabled";
        let kept = Fake::server().file(
            TMPFILES_FILE,
            &format!("# why\nw {huge} - - - - madvise\nw /sys/none - - - - 1\nd /run/x\nw {huge}"),
        );
        kept.expect("kept-settings", Pass, TMPFILES_FILE);
        let changed = kept.file(huge, "[always] madvise never");
        let finding = changed.expect("kept-settings", Warn, "transparent_hugepage/enabled is always");
        assert_eq!(finding.fix.unwrap().now[0].value, "madvise");
    }

    #[test]
    fn rules_for_the_disks_of_the_log_are_compared_too() {
        let changed = || Fake::server().file(&format!("{NVME}/queue/scheduler"), "none [mq-deadline] kyber");
        let server = Fake::server();
        let host = server.host();
        let own = Disk::of_data(&host).unwrap()[0].rule(&host, "scheduler", "none");
        for rules in [include_str!("../udev.rules"), own.as_str()] {
            Fake::server().file(UDEV_FILE, rules).expect("kept-settings", Pass, "in force");
            let finding = changed().file(UDEV_FILE, rules).expect("kept-settings", Warn, "is mq-deadline");
            let fix = finding.fix.unwrap();
            assert_eq!(fix.now.len(), 1);
            assert_eq!(fix.now[0].path.to_str(), Some("/sys/block/nvme0n1/queue/scheduler"));
        }
        for other in [r#"KERNEL=="sd[a-z]*""#, r#"ATTR{wwid}=="eui.another""#] {
            let rule = format!(r#"{other}, ATTR{{queue/scheduler}}="none""#);
            changed().file(UDEV_FILE, &rule).expect("kept-settings", Pass, "in force");
        }
    }

    #[test]
    fn a_profile_of_tuned_that_is_not_ours_is_named() {
        let tuned = |names: &str| Fake::server().file(TUNED_FILE, names);
        tuned("virtual-guest").expect("kept-settings", Pass, "tuned's profile is virtual-guest");
        for ours in ["thalweg", "balanced thalweg", ""] {
            let finding = tuned(ours).expect("kept-settings", Pass, "none");
            assert!(!finding.reason.contains("tuned"), "{finding:?}");
        }
        let changed = tuned("balanced").file(SYSCTL_FILE, "vm.swappiness = 1");
        changed.expect("kept-settings", Warn, "the value has been changed; tuned's profile is balanced");
        for place in TUNED_PROFILES {
            let installed = |names: &str| tuned(names).file(place, include_str!("../tuned.conf"));
            installed("thalweg").expect("kept-settings", Pass, "none");
            installed("balanced").expect("kept-settings", Warn, "tuned-adm profile thalweg");
        }
    }

    #[test]
    fn patterns_fit_as_udev_reads_them() {
        let check =
            |pattern: &str, text: &str, want: bool| assert_eq!(fits(pattern, text), want, "{pattern}");
        check("nvme[0-9]*n[0-9]*|vd[a-z]", "nvme10n1", true);
        check("nvme[0-9]*n[0-9]*|vd[a-z]", "vdb", true);
        check("nvme[0-9]*n[0-9]*|vd[a-z]", "vdb1", false);
        check("a ?1?", "a [1]", true);
        check("a?", "a", false);
        check("", "a", false);
        check("[a", "[a", true);
    }
}
