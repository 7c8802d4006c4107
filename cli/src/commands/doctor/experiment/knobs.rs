//! Everything that can be tried: ways of the engine in one table, behind the settings of the host.

use thalweg::internal::probe::{Blocks, Setup};
use thalweg_io::boot::{self, BackendKind};
use thalweg_io::{CommitStrategy, pin};
use thalweg_tuning::{Host, KNOBS, Sides};

/// Something that can be one way or another.
#[derive(Clone, Copy, Debug)]
pub(super) struct Knob {
    /// The page of the guide that explains it.
    pub(super) topic: &'static str,
    /// Its name on the command line.
    pub(super) id: &'static str,
    what: What,
}

#[derive(Clone, Copy, Debug)]
enum What {
    /// A setting of the host, under the usual commits.
    Host(&'static thalweg_tuning::Knob),
    /// Two kinds of commits.
    Engine(&'static Ways),
}

/// Two ways of the engine. The first is what it does where it can.
#[derive(Debug)]
struct Ways {
    topic: &'static str,
    id: &'static str,
    names: [&'static str; 2],
    needs: Needs,
    /// From what the engine would do here.
    setups: fn(Setup) -> [Setup; 2],
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Needs {
    Nothing,
    Ring,
    TwoCores,
}

static ENGINE: &[Ways] = &[
    Ways {
        topic: "file-system",
        id: "pre-written",
        names: ["written before", "never written"],
        needs: Needs::Nothing,
        setups: |usual| [Blocks::Written, Blocks::Fresh].map(|blocks| Setup { blocks, ..usual }),
    },
    Ways {
        topic: "cpu",
        id: "polling",
        names: ["looks for the end", "sleeps until the end"],
        needs: Needs::Ring,
        setups: |usual| [true, false].map(|polls| Setup { backend: BackendKind::Uring, polls, ..usual }),
    },
    Ways {
        topic: "cpu",
        id: "pinning",
        names: ["keeps to a core", "runs anywhere"],
        needs: Needs::TwoCores,
        setups: |usual| {
            let core = usual.core.or_else(|| pin::allowed_cores().ok()?.first().copied());
            [core, None].map(|core| Setup { core, ..usual })
        },
    },
    Ways {
        topic: "io_uring",
        id: "ring",
        names: ["io_uring", "system calls"],
        needs: Needs::Ring,
        setups: |usual| [BackendKind::Uring, BackendKind::Blocking].map(|backend| Setup { backend, ..usual }),
    },
    Ways {
        topic: "storage",
        id: "write-then-sync",
        names: ["dsync", "write_then_sync"],
        needs: Needs::Nothing,
        setups: |usual| {
            [CommitStrategy::Dsync, CommitStrategy::WriteThenSync].map(|strategy| Setup { strategy, ..usual })
        },
    },
];

impl Knob {
    /// Every knob.
    pub(super) fn all() -> impl Iterator<Item = Knob> {
        let host = KNOBS.iter().map(|knob| Knob { topic: knob.topic, id: knob.id, what: What::Host(knob) });
        let engine =
            ENGINE.iter().map(|ways| Knob { topic: ways.topic, id: ways.id, what: What::Engine(ways) });
        host.chain(engine)
    }

    /// The two sides as they are called, with what is to be set for each.
    ///
    /// # Errors
    /// Why it can't be tried here.
    pub(super) fn sides(&self, host: &Host) -> Result<Sides, String> {
        let ways = match self.what {
            What::Host(knob) => return knob.sides(host),
            What::Engine(ways) => ways,
        };
        match ways.needs {
            Needs::Nothing => {}
            Needs::Ring => {
                boot::try_ring().map_err(|why| format!("io_uring is not available: {why}"))?;
            }
            Needs::TwoCores => {
                if pin::allowed_cores().map_err(|error| error.to_string())?.len() < 2 {
                    return Err("this process is restricted to one core".to_owned());
                }
            }
        }
        Ok(Sides { names: ways.names.map(str::to_owned), ..Sides::default() })
    }

    /// Whether the core sleeps before each commit: while it is busy these change nothing.
    pub(super) fn pauses(&self) -> bool {
        matches!(self.id, "frequency" | "idle-states")
    }

    /// How commits are made on each side, if `usual` is what the engine would do.
    pub(super) fn setups(&self, usual: Setup) -> [Setup; 2] {
        match self.what {
            What::Host(_) => [usual; 2],
            What::Engine(ways) => (ways.setups)(usual),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::path::Path;

    use thalweg::internal::probe::Load;

    use super::*;

    #[test]
    fn each_knob_has_a_name_of_its_own_and_a_command_in_the_guide() {
        let guide = Path::new(env!("CARGO_MANIFEST_DIR")).join("../tuning");
        let mut ids = Vec::new();
        for Knob { topic, id, .. } in Knob::all() {
            assert!(!ids.contains(&id), "{id} is there twice");
            ids.push(id);
            let page = fs::read_to_string(guide.join(topic).with_extension("md")).unwrap();
            assert!(page.contains(&format!("thalweg doctor experiment {id}`")), "{topic}.md: {id}");
        }
    }

    #[test]
    fn the_two_ways_of_the_engine_differ_in_one_thing() {
        let (backend, strategy, blocks) = (BackendKind::Uring, CommitStrategy::Dsync, Blocks::Written);
        let usual = Setup { backend, strategy, polls: true, core: Some(0), blocks, load: Load::SMALLEST };
        for ways in ENGINE {
            let [first, second] = (ways.setups)(usual);
            assert_eq!(first, usual, "{}", ways.id);
            let differ = [
                first.backend != second.backend,
                first.strategy != second.strategy,
                first.polls != second.polls,
                first.core != second.core,
                first.blocks != second.blocks,
            ];
            assert_eq!(differ.iter().filter(|differs| **differs).count(), 1, "{}", ways.id);
        }
    }
}
