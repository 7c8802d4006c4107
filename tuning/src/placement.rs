//! Which cores the shards run on: as a process shows, as the operator says, or as a log would choose.

use std::collections::BTreeSet;

use thalweg_io::pin::siblings_last;

use crate::host::{Host, Unseen, core_list, cores};
use crate::interrupts::interrupted_cores;

/// What is known about the cores of a log that may not be running.
#[derive(Clone, Debug, Default)]
pub(crate) enum Intent {
    #[default]
    Pinned,
    Unpinned,
    Given(Vec<usize>),
}

/// The cores that the checks judge.
pub(crate) struct Placement {
    /// Ascending.
    pub(crate) cores: Vec<usize>,
    /// If not, each shard may run on any of the cores.
    pub(crate) is_pinned: bool,
    source: String,
}

impl Host {
    /// Judges these cores, wherever the shards run.
    #[must_use]
    pub fn with_shard_cores(mut self, cores: Vec<usize>) -> Host {
        self.intent = Intent::Given(cores);
        self
    }

    /// Assumes that the shards are not pinned, unless the process has some that are.
    #[must_use]
    pub fn with_unpinned_shards(mut self) -> Host {
        self.intent = Intent::Unpinned;
        self
    }

    /// The cores that the checks judge, and how they were found.
    #[must_use]
    pub fn describe_shard_cores(&self) -> Option<String> {
        self.placement().ok().map(|found| format!("{}, {}", cores(found.cores), found.source))
    }

    pub(crate) fn shard_cores(&self) -> Result<Vec<usize>, Unseen> {
        Ok(self.placement()?.cores)
    }

    pub(crate) fn placement(&self) -> Result<Placement, Unseen> {
        const ASSUMED: &str = "use --pid for a running log, or --cores";
        let running = self.shard_threads();
        let (cores, is_pinned, source) = match (&self.intent, self.other_process()) {
            (Intent::Given(cores), _) => (cores.clone(), true, "as given".to_owned()),
            (_, Some(id)) if !running.is_empty() => {
                let is_pinned = running.iter().all(|cores| cores.len() == 1);
                let how = if is_pinned { "pinned" } else { "not pinned" };
                (running.into_iter().flatten().collect(), is_pinned, format!("{how} in process {id}"))
            }
            (Intent::Unpinned, _) => {
                (self.allowed_cores()?, false, format!("assuming shards that are not pinned; {ASSUMED}"))
            }
            (Intent::Pinned, _) => {
                let siblings = |core| Vec::from_iter(self.siblings(core).unwrap_or_default());
                let (mut cores, interrupted) =
                    (self.allowed_cores()?, interrupted_cores(self).unwrap_or_default());
                cores.sort_by_key(|core| !interrupted.contains(core));
                let mut cores = siblings_last(&cores, siblings);
                cores.truncate(self.log.shards.max(1));
                (cores, true, format!("assuming that no other log runs here; {ASSUMED}"))
            }
        };
        Ok(Placement { cores: BTreeSet::from_iter(cores).into_iter().collect(), is_pinned, source })
    }

    /// The hardware threads of a core's physical core.
    pub(crate) fn siblings(&self, core: usize) -> Result<BTreeSet<usize>, Unseen> {
        let path = format!("/sys/devices/system/cpu/cpu{core}/topology/thread_siblings_list");
        Ok(core_list(&self.read(path)?))
    }

    /// The allowed cores of each thread `thalweg-N` of the other process.
    fn shard_threads(&self) -> Vec<BTreeSet<usize>> {
        let Some(id) = self.other_process() else { return Vec::new() };
        let of_shard = |task: String| {
            let status = self.process_file(&format!("task/{task}/status")).ok()?;
            let field = |name| status.lines().find_map(|line| line.strip_prefix(name)).map(str::trim);
            field("Name:")?.strip_prefix("thalweg-")?.parse::<u16>().ok()?;
            field("Cpus_allowed_list:").map(core_list)
        };
        self.names(format!("/proc/{id}/task")).into_iter().filter_map(of_shard).collect()
    }
}

#[cfg(test)]
mod tests {
    use crate::fake::{Fake, STATUS};

    #[test]
    fn a_running_process_shows_its_cores_and_others_are_given_or_assumed() {
        let thread = |fake: Fake, id: u32, name: &str, cores: &str| {
            let status = STATUS.replace("thalweg", name).replace("0-3", cores);
            fake.file(&format!("/proc/7/task/{id}/status"), &status)
        };
        let said = |host: crate::Host| host.describe_shard_cores().unwrap();
        let fake = thread(Fake::server().file("/proc/7/status", STATUS).for_process(7), 7, "thalweg", "0-3");
        assert!(said(fake.host()).starts_with("0, assuming that no other log"));
        assert!(said(fake.host().with_unpinned_shards()).starts_with("0 to 3, assuming"));
        let fake = thread(thread(fake, 8, "thalweg-0", "3"), 9, "thalweg-tier", "0-2");
        assert_eq!(said(fake.host().with_unpinned_shards()), "3, pinned in process 7");
        assert_eq!(said(fake.host().with_shard_cores(vec![2, 1])), "1, 2, as given");
        assert_eq!(said(thread(fake, 10, "thalweg-1", "1-2").host()), "1 to 3, not pinned in process 7");
    }
}
