//! No commit strategy relies on `RWF_DSYNC` on a file system that ignores it.

use thalweg::Engine;
use thalweg::config::CommitSetting;
use thalweg_io::CommitStrategy;
use thalweg_io::sim::SimOptions;
use thalweg_tests::simulated;

use crate::real_kernel::power_cuts::fuse::Mount;
use crate::real_kernel::power_cuts::replay::Replay;
use crate::real_kernel::power_cuts::work::config;
use crate::real_kernel::power_cuts::{BACKENDS, not_run};

const RECORDS: u64 = 20;

#[test]
fn every_strategy_syncs_explicitly_on_fuse() {
    let mount = match Mount::new(true) {
        Ok(mount) => mount,
        Err(error) => return not_run("the commit strategies on a FUSE file system", &error),
    };
    let settings = [CommitSetting::Auto, CommitSetting::Dsync];
    for (backend, strategy) in BACKENDS.into_iter().flat_map(|backend| settings.map(|it| (backend, it))) {
        mount.store().begin(None);
        let mut on_fuse = config();
        on_fuse.data_dir = mount.path().join("data");
        (on_fuse.threads.backend, on_fuse.commit.strategy) = (backend, strategy);
        let engine = Engine::open(on_fuse).unwrap();
        assert_eq!(engine.commit().strategy, CommitStrategy::WriteThenSync);
        let partition = engine.create("p", Default::default()).unwrap();
        for _ in 0..RECORDS / 2 {
            partition.append("by the shard").wait().unwrap();
            partition.append_blocking("by the caller").unwrap();
        }
        let (journal, mut replay) = (mount.store().journal().to_vec(), Replay::new());
        engine.close().unwrap();

        journal.iter().for_each(|entry| replay.step(entry, |_| {}));
        let disk = replay.disk().snapshot();
        disk.set_options(SimOptions::strict());
        disk.crash();
        let mut shard = simulated::open(&disk, &config()).unwrap();
        let info = shard.block_on(shard.log().partition("p").unwrap().describe()).unwrap();
        assert_eq!(info.log_end.0, RECORDS, "{backend:?}, {strategy:?}");
    }
}
