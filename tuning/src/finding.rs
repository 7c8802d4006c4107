//! What a check finds: a verdict with its reason, what it costs, and what mends it.

use std::path::PathBuf;

use serde::Serialize;

/// How well a host does in one respect. Ordered from good to bad.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum Verdict {
    /// As it should be.
    Pass,
    /// It can't be seen from here.
    Unknown,
    /// The log works, and would work better otherwise.
    Warn,
    /// The log can't work, or can't keep what it promises.
    Fail,
}

/// The impact of a finding, and the evidence for it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
#[serde(tag = "source", rename_all = "snake_case")]
pub enum Cost {
    /// Measured for this project, on a virtual machine with two cores: an order of magnitude.
    Measured {
        /// The effect, with its figure.
        effect: &'static str,
    },
    /// Cited from another source.
    Cited {
        /// The effect.
        effect: String,
        /// Where that is written: an address, or a file of this host.
        by: &'static str,
    },
    /// No measurement applies to this host.
    Unmeasured {
        /// What is expected.
        effect: &'static str,
        /// The command that measures it, to be run before and after a change.
        measure: &'static str,
    },
}

/// A value in a file of the kernel's, below `/proc` or `/sys`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct Setting {
    /// The file.
    pub path: PathBuf,
    /// What to write into it.
    pub value: String,
}

/// A line of a configuration file, which makes a setting survive a restart.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct Line {
    /// The file.
    pub path: PathBuf,
    /// The line, without its end.
    pub text: String,
}

/// The fix for a finding.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize)]
pub struct Fix {
    /// Values that `doctor --fix` writes, and `doctor undo` takes back.
    pub now: Vec<Setting>,
    /// Lines that keep them.
    pub for_good: Vec<Line>,
    /// A command that the operator must run, because other programs may depend on the setting.
    pub by_hand: Option<String>,
    /// What there is to know or to do that is no command.
    pub advice: Option<String>,
}

/// What a check found.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct Finding {
    /// How good that is.
    pub verdict: Verdict,
    /// The state of the host, in a few words. Scripts compare the fixed values, so those never change.
    pub found: String,
    /// Why the verdict is what it is; of `unknown`, how it could be seen.
    pub reason: String,
    /// What it costs, unless the verdict is `pass`.
    pub cost: Option<Cost>,
    /// The fix, if there is one.
    pub fix: Option<Fix>,
}

impl Finding {
    fn new(verdict: Verdict, found: impl Into<String>, reason: impl Into<String>) -> Finding {
        Finding { verdict, found: found.into(), reason: reason.into(), cost: None, fix: None }
    }

    pub(crate) fn pass(found: impl Into<String>, reason: impl Into<String>) -> Finding {
        Finding::new(Verdict::Pass, found, reason)
    }

    pub(crate) fn unknown(found: impl Into<String>, reason: impl Into<String>) -> Finding {
        Finding::new(Verdict::Unknown, found, reason)
    }

    pub(crate) fn warn(found: impl Into<String>, reason: impl Into<String>) -> Finding {
        Finding::new(Verdict::Warn, found, reason)
    }

    pub(crate) fn fail(found: impl Into<String>, reason: impl Into<String>) -> Finding {
        Finding::new(Verdict::Fail, found, reason)
    }

    pub(crate) fn measured(mut self, effect: &'static str) -> Finding {
        self.cost = Some(Cost::Measured { effect });
        self
    }

    pub(crate) fn cited(mut self, effect: impl Into<String>, by: &'static str) -> Finding {
        self.cost = Some(Cost::Cited { effect: effect.into(), by });
        self
    }

    pub(crate) fn unmeasured(mut self, effect: &'static str, measure: &'static str) -> Finding {
        self.cost = Some(Cost::Unmeasured { effect, measure });
        self
    }

    /// Adds a value that `--fix` may write.
    pub(crate) fn set(mut self, path: impl Into<PathBuf>, value: impl Into<String>) -> Finding {
        let setting = Setting { path: path.into(), value: value.into() };
        self.fix.get_or_insert_default().now.push(setting);
        self
    }

    /// Adds a line that keeps a value over a restart.
    pub(crate) fn keep(mut self, path: &str, text: impl Into<String>) -> Finding {
        let line = Line { path: path.into(), text: text.into() };
        self.fix.get_or_insert_default().for_good.push(line);
        self
    }

    /// A `sysctl` by its name with dots: written now, and kept.
    pub(crate) fn sysctl(self, name: &str, value: &str) -> Finding {
        self.set(format!("/proc/sys/{}", name.replace('.', "/")), value)
            .keep(SYSCTL_FILE, format!("{name} = {value}"))
    }

    /// A file of sysfs: written now, and again by systemd at each start.
    pub(crate) fn sysfs(self, path: &str, value: &str) -> Finding {
        self.set(path, value).keep(TMPFILES_FILE, format!("w {path} - - - - {value}"))
    }

    pub(crate) fn by_hand(mut self, command: impl Into<String>) -> Finding {
        self.fix.get_or_insert_default().by_hand = Some(command.into());
        self
    }

    pub(crate) fn advice(mut self, words: impl Into<String>) -> Finding {
        self.fix.get_or_insert_default().advice = Some(words.into());
        self
    }
}

/// Where `sysctl` values are kept.
pub(crate) const SYSCTL_FILE: &str = "/etc/sysctl.d/90-thalweg.conf";
/// Where systemd finds what it writes into sysfs at each start.
pub(crate) const TMPFILES_FILE: &str = "/etc/tmpfiles.d/90-thalweg.conf";
/// Where udev finds what a disk is set to when it appears.
pub(crate) const UDEV_FILE: &str = "/etc/udev/rules.d/90-thalweg.rules";
