//! Settings that can go back and forth while something is measured, all in one table.
//!
//! Each has the name of the check that looks at it. The first side is what the guide asks for.

use std::path::PathBuf;

use rustix::fs::{Access, access};

use crate::cpu::deep_states;
use crate::disk::Disk;
use crate::finding::Setting;
use crate::host::{Host, Unseen, chosen};

const HUGE: &str = "/sys/kernel/mm/transparent_hugepage";
const CORES: &str = "/sys/devices/system/cpu";

/// A setting of the host with two values.
#[derive(Debug)]
pub struct Knob {
    /// The page of the guide that explains it.
    pub topic: &'static str,
    /// Its name on the command line: that of a check.
    pub id: &'static str,
    look: fn(&Host) -> Result<Sides, Unseen>,
}

/// The two values of a [`Knob`] on one host.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Sides {
    /// What people call them.
    pub names: [String; 2],
    /// What is written for each: the same files.
    pub settings: [Vec<Setting>; 2],
}

impl Knob {
    /// What can be set here, without setting it.
    ///
    /// # Errors
    /// Why it can't be set.
    pub fn sides(&self, host: &Host) -> Result<Sides, String> {
        let sides = (self.look)(host).map_err(|unseen| unseen.to_string())?;
        for Setting { path, .. } in &sides.settings[0] {
            if let Err(error) = access(host.place(path), Access::WRITE_OK) {
                let why = match error {
                    rustix::io::Errno::ACCESS | rustix::io::Errno::PERM => {
                        "only root may set it: run doctor with sudo".to_owned()
                    }
                    rustix::io::Errno::ROFS => {
                        "it is read-only, as in a container: run doctor on the host".to_owned()
                    }
                    other => other.to_string(),
                };
                return Err(format!("{}: {why}", path.display()));
            }
        }
        Ok(sides)
    }
}

impl Sides {
    fn named(first: &str, second: &str) -> Sides {
        Sides { names: [first.to_owned(), second.to_owned()], ..Sides::default() }
    }

    fn file(mut self, path: impl Into<PathBuf>, first: &str, second: &str) -> Sides {
        let path = path.into();
        for (side, value) in self.settings.iter_mut().zip([first, second]) {
            side.push(Setting { path: path.clone(), value: value.to_owned() });
        }
        self
    }

    /// One file whose values are their own names.
    fn of(host: &Host, path: impl Into<PathBuf>, first: &str, second: &str) -> Result<Sides, Unseen> {
        let path = path.into();
        host.read(&path)?;
        Ok(Sides::named(first, second).file(path, first, second))
    }

    /// A file of the queue of each of the log's disks.
    fn of_disks(host: &Host, name: &str, names: [&str; 2], values: [&str; 2]) -> Result<Sides, Unseen> {
        let mut sides = Sides::named(names[0], names[1]);
        for disk in Disk::of_data(host)? {
            disk.queue_value::<String>(host, name)?;
            sides = sides.file(disk.queue(name), values[0], values[1]);
        }
        Ok(sides)
    }
}

fn scheduler(host: &Host) -> Result<Sides, Unseen> {
    let (mut other, mut sides) = (None, Sides::default());
    for disk in Disk::of_data(host)? {
        let known = host.read(disk.queue("scheduler"))?;
        let known: Vec<_> = known.split_whitespace().map(chosen).collect();
        let wanted = |name: &&str| *name != "none" && other.as_ref().is_none_or(|other| other == name);
        let found = known.iter().copied().find(wanted).filter(|_| known.contains(&"none"));
        let Some(found) = found else {
            return Err(Unseen::new(&disk.name, "its driver does not offer two schedulers to compare"));
        };
        let found = found.to_owned();
        sides = sides.file(disk.queue("scheduler"), "none", &found);
        other = Some(found);
    }
    sides.names = ["none".to_owned(), other.unwrap_or_default()];
    Ok(sides)
}

fn throttling(host: &Host) -> Result<Sides, Unseen> {
    Sides::of_disks(host, "wbt_lat_usec", ["on", "off"], ["2000", "0"])
}

fn completion_core(host: &Host) -> Result<Sides, Unseen> {
    let names = ["near the core that asked", "wherever the interrupt is"];
    Sides::of_disks(host, "rq_affinity", names, ["1", "0"])
}

fn frequency(host: &Host) -> Result<Sides, Unseen> {
    let (mut other, mut sides) = (None, Sides::default());
    for core in host.shard_cores()? {
        let at = format!("{CORES}/cpu{core}/cpufreq");
        if !host.exists(&at) {
            let how =
                "this kernel does not control the CPU frequency; in a virtual machine the hypervisor does";
            return Err(Unseen::new("CPU frequency", how));
        }
        let known = host.read(format!("{at}/scaling_available_governors"))?;
        let known: Vec<_> = known.split_whitespace().collect();
        let usual = ["schedutil", "powersave", "ondemand"].into_iter().find(|name| known.contains(name));
        let Some(usual) = usual.filter(|_| known.contains(&"performance")) else {
            return Err(Unseen::new(
                format!("core {core}"),
                "its driver does not offer two governors to compare",
            ));
        };
        sides = sides.file(format!("{at}/scaling_governor"), "performance", usual);
        other = Some(usual);
    }
    sides.names = ["performance", other.unwrap_or_default()].map(str::to_owned);
    Ok(sides)
}

fn idle_states(host: &Host) -> Result<Sides, Unseen> {
    let deep = deep_states(host)?;
    if deep.is_empty() {
        return Err(Unseen::new("idle states", "the shards' cores have no deep idle state"));
    }
    let sides = Sides::named("light", "deep");
    Ok(deep.iter().fold(sides, |sides, state| sides.file(format!("{}/disable", state.at), "1", "0")))
}

fn huge_pages(host: &Host) -> Result<Sides, Unseen> {
    Sides::of(host, format!("{HUGE}/enabled"), "madvise", "never")
}

fn defrag(host: &Host) -> Result<Sides, Unseen> {
    Sides::of(host, format!("{HUGE}/defrag"), "madvise", "always")
}

fn balancing(host: &Host) -> Result<Sides, Unseen> {
    let path = "/proc/sys/kernel/numa_balancing";
    host.read(path)?;
    Ok(Sides::named("off", "on").file(path, "0", "1"))
}

const fn knob(topic: &'static str, id: &'static str, look: fn(&Host) -> Result<Sides, Unseen>) -> Knob {
    Knob { topic, id, look }
}

/// Every setting of the host that can go back and forth.
pub static KNOBS: &[Knob] = &[
    knob("storage", "scheduler", scheduler),
    knob("storage", "write-back-throttling", throttling),
    knob("storage", "completion-core", completion_core),
    knob("cpu", "frequency", frequency),
    knob("cpu", "idle-states", idle_states),
    knob("memory", "huge-pages", huge_pages),
    knob("memory", "huge-page-defrag", defrag),
    knob("numa", "numa-balancing", balancing),
];

#[cfg(test)]
mod tests {
    use super::*;
    use crate::check::CHECKS;
    use crate::fake::{Fake, NVME};

    fn sides(fake: &Fake, id: &str) -> Result<Sides, String> {
        KNOBS.iter().find(|knob| knob.id == id).unwrap().sides(&fake.host())
    }

    #[test]
    fn each_knob_is_what_a_check_looks_at() {
        for knob in KNOBS {
            assert!(
                CHECKS.iter().any(|check| (check.id, check.topic) == (knob.id, knob.topic)),
                "{}",
                knob.id
            );
        }
    }

    #[test]
    fn a_good_server_can_try_everything() {
        let governors = format!("{CORES}/cpu0/cpufreq/scaling_available_governors");
        let fake = Fake::server().file(&governors, "performance powersave");
        for knob in KNOBS {
            let sides = knob.sides(&fake.host()).unwrap_or_else(|why| panic!("{}: {why}", knob.id));
            let [first, second] = &sides.settings;
            assert!(!first.is_empty() && first.len() == second.len(), "{sides:?}");
            assert!(
                first.iter().zip(second).all(|(a, b)| a.path == b.path && a.value != b.value),
                "{sides:?}"
            );
        }
        assert_eq!(sides(&fake, "frequency").unwrap().names, ["performance", "powersave"]);
        assert_eq!(sides(&fake, "scheduler").unwrap().names, ["none", "mq-deadline"]);
    }

    #[test]
    fn what_can_not_be_tried_says_why() {
        let check = |fake: Fake, id: &str, word: &str| {
            let why = sides(&fake, id).unwrap_err();
            assert!(why.contains(word), "{id}: {why}");
        };
        check(
            Fake::server().file(&format!("{NVME}/queue/scheduler"), "[none]"),
            "scheduler",
            "does not offer two",
        );
        check(Fake::server().without(&format!("{CORES}/cpu0/cpufreq")), "frequency", "hypervisor");
        check(Fake::new(), "huge-pages", "does not provide the file");
    }
}
