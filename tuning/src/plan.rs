//! What would mend the findings: values of the kernel, whole configuration files, and what is left to do by
//! hand.

use std::collections::BTreeMap;
use std::fmt::Write;
use std::fs;
use std::io;
use std::path::{Path, PathBuf};

use serde::Serialize;

use crate::check::Examined;
use crate::finding::{Line, Setting};
use crate::host::Host;
use crate::shell::{comment, shell_word, write_file};

const HEAD: &str = "# Written by `thalweg doctor --fix`; `thalweg doctor undo` reverts it.";

/// A configuration file with its new content.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct Kept {
    /// The file.
    pub path: PathBuf,
    /// All of it.
    pub text: String,
}

/// Something that only a person should decide or can do.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct ByHand {
    /// The check that asks for it.
    pub id: &'static str,
    /// A command, if it is one.
    pub command: Option<String>,
    /// What to know or to do besides.
    pub advice: Option<String>,
}

/// The fixes for a set of findings.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize)]
pub struct Plan {
    /// Values to write, which hold until the next start.
    pub settings: Vec<Setting>,
    /// Files that keep them.
    pub files: Vec<Kept>,
    /// Files that this host has no folder for, so that its values are not kept.
    pub not_kept: Vec<PathBuf>,
    /// What is left to a person.
    pub by_hand: Vec<ByHand>,
}

impl Plan {
    /// Gathers the fixes of all findings.
    ///
    /// # Errors
    /// A configuration file is there and can't be read, or is no text.
    pub fn of(host: &Host, found: &[Examined]) -> io::Result<Plan> {
        let mut plan = Plan::default();
        let mut lines: BTreeMap<&Path, Vec<&Line>> = BTreeMap::new();
        for (id, fix) in found.iter().filter_map(|found| Some((found.id, found.finding.fix.as_ref()?))) {
            for setting in &fix.now {
                // Of two checks that ask for one file the first knows why.
                if plan.settings.iter().all(|known| known.path != setting.path) {
                    plan.settings.push(setting.clone());
                }
            }
            for line in &fix.for_good {
                lines.entry(&line.path).or_default().push(line);
            }
            if fix.by_hand.is_some() || fix.advice.is_some() {
                let (command, advice) = (fix.by_hand.clone(), fix.advice.clone());
                plan.by_hand.push(ByHand { id, command, advice });
            }
        }
        for (path, lines) in lines {
            if !path.parent().is_some_and(|dir| host.exists(dir)) {
                plan.not_kept.push(path.to_owned());
                continue;
            }
            let before = match fs::read_to_string(host.place(path)) {
                Ok(text) => text,
                Err(error) if error.kind() == io::ErrorKind::NotFound => format!("{HEAD}\n"),
                Err(error) => {
                    return Err(io::Error::new(error.kind(), format!("{}: {error}", path.display())));
                }
            };
            plan.files.push(Kept { path: path.to_owned(), text: merged(&before, &lines) });
        }
        Ok(plan)
    }

    /// Whether there is nothing that could be written.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.settings.is_empty() && self.files.is_empty()
    }

    /// The same as commands: a script for `sh` that root can run as it stands.
    #[must_use]
    pub fn script(&self, host: &Host) -> String {
        let mut script = String::new();
        let mut line = |text: std::fmt::Arguments<'_>| writeln!(script, "{text}").unwrap_or_default();
        if !self.settings.is_empty() {
            line(format_args!("# Until the next reboot:"));
        }
        for setting in &self.settings {
            line(format_args!("{}", script_line(host, setting)));
        }
        for Kept { path, text } in &self.files {
            line(format_args!("# Persistent:\n{}", write_file(host.place(path).as_os_str(), text)));
        }
        for path in &self.not_kept {
            let text = format!("Not persistent: this host has no directory for {}", path.display());
            line(format_args!("{}", comment(&text)));
        }
        for ByHand { id, command, advice } in &self.by_hand {
            let words = command.iter().map(|command| format!("`{command}`")).chain(advice.clone());
            let text = format!("Manual step, {id}: {}", words.collect::<Vec<_>>().join("; "));
            line(format_args!("{}", comment(&text)));
        }
        script
    }
}

/// The command that writes a value.
#[must_use]
pub fn script_line(host: &Host, setting: &Setting) -> String {
    let place = host.place(&setting.path);
    format!("echo {} > {}", shell_word(&setting.value), shell_word(place))
}

/// The old text without what says something else of the same things, and the new lines behind it.
fn merged(before: &str, lines: &[&Line]) -> String {
    let said_again = |old: &&str| lines.iter().all(|line| subject(old) != subject(&line.text));
    let mut text: Vec<&str> = before.lines().filter(|old| old.starts_with('#') || said_again(old)).collect();
    for line in lines {
        if !text.contains(&line.text.as_str()) {
            text.push(&line.text);
        }
    }
    text.join("\n") + "\n"
}

/// What a line is about: the name before the last `=`, or of systemd's tmpfiles the path.
fn subject(line: &str) -> &str {
    match line.rsplit_once('=') {
        Some((name, _)) => name.trim(),
        None => line.split_whitespace().nth(1).unwrap_or(line),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::check::examine;
    use crate::fake::Fake;
    use crate::finding::SYSCTL_FILE;

    fn plan(fake: &Fake) -> Plan {
        Plan::of(&fake.host(), &examine(&fake.host())).unwrap()
    }

    #[test]
    fn a_good_host_needs_nothing() {
        let plan = plan(&Fake::server());
        assert_eq!(plan, Plan::default());
        assert_eq!(plan.script(&Fake::server().host()), "");
    }

    #[test]
    fn a_file_keeps_what_others_wrote_into_it() {
        let fake = Fake::server().file("/proc/sys/vm/zone_reclaim_mode", "1");
        assert_eq!(plan(&fake).not_kept, [PathBuf::from(SYSCTL_FILE)]);
        let fake = fake.file(SYSCTL_FILE, "# mine\nvm.swappiness = 60\nvm.zone_reclaim_mode=3");
        let want = "# mine\nvm.swappiness = 60\nvm.zone_reclaim_mode = 0\n";
        assert_eq!(plan(&fake).files, [Kept { path: SYSCTL_FILE.into(), text: want.to_owned() }]);
    }

    #[test]
    fn one_file_is_set_once() {
        let kept = Fake::server().file(SYSCTL_FILE, "vm.zone_reclaim_mode = 3");
        let plan = plan(&kept.file("/proc/sys/vm/zone_reclaim_mode", "1"));
        assert_eq!(plan.settings.iter().map(|setting| &*setting.value).collect::<Vec<_>>(), ["0"]);
    }

    #[test]
    fn the_script_runs_as_printed() {
        let fake = Fake::server()
            .file("/proc/sys/vm/zone_reclaim_mode", "1")
            .file("/etc/sysctl.d/README", "")
            .file("/proc/self/limits", "Max locked memory 65536 65536 bytes");
        let (plan, host) = (plan(&fake), fake.host());
        let script = plan.script(&host);
        assert!(script.contains("# Manual step, memlock: `prlimit"), "{script}");
        assert!(std::process::Command::new("sh").args(["-ec", &script]).status().unwrap().success());
        assert_eq!(host.read("/proc/sys/vm/zone_reclaim_mode").unwrap(), "0");
        let kept = fs::read_to_string(host.place(SYSCTL_FILE)).unwrap();
        assert_eq!(kept, format!("{HEAD}\nvm.zone_reclaim_mode = 0\n"));
    }

    #[test]
    fn a_line_break_in_a_mount_point_starts_no_command() {
        let fake = Fake::server();
        let mut host = fake.host();
        host.log.data_dir = "/a b\necho oops #/log".into();
        let mounts = "1 0 259:1 / /a\\040b\\012echo\\040oops\\040# ro - ext4 /dev/nvme0n1p1 ro\n";
        fs::write(host.place("/proc/self/mountinfo"), mounts).unwrap();
        let script = Plan::of(&host, &examine(&host)).unwrap().script(&host);
        assert!(script.contains(r#"remount,rw "$(printf '/a\040b\012echo"#), "{script}");
        let ran = std::process::Command::new("sh").args(["-ec", &script]).output().unwrap();
        assert_eq!((ran.status.code(), ran.stdout), (Some(0), Vec::new()), "{script}");
    }
}
