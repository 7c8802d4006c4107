//! An operator tests a backup beside the running cluster, whose clients must not notice.

use std::collections::BTreeSet;

use super::chance;
use super::history::now;
use super::phases::Run;
use crate::client::Isolation;
use crate::world::store;

pub(super) async fn run(run: &Run) {
    let (sim, began) = (&run.sim, now());
    let backup = match sim.back_up(sim.any_node(), &format!("at-{began}")).await {
        Ok(backup) => backup,
        Err(error) => {
            promise!(run.plan.changes_modes && error.contains("keep changing"), "a backup fails: {error}");
            return;
        }
    };
    let own_store = sim.setup.borrow().broker.store.url.clone();
    if own_store.is_some() && chance(40) {
        let result = sim.beside(1, own_store).restore_cluster(&backup, "").await;
        promise!(result.is_err_and(|it| it.contains("still runs")), "a drill has not spared the store");
        return;
    }
    let drill = sim.beside(1, run.plan.has_store.then(store::copy_of_bucket));
    let restored = drill.restore_cluster(&backup, "--new-cluster").await;
    promise!(restored.is_ok(), "a restore fails: {restored:?}");
    drill.start(1).await;
    for partition in run.plan.partitions() {
        let (topic, index) = partition.key();
        drill.stable(topic, index).await;
        let (end, least) = (drill.end_offset(topic, index).await, run.history().log(partition).end_at(began));
        promise!(end >= least, "{partition:?} is restored up to {end}, but had {least} before the backup");
        let records = BTreeSet::from_iter(drill.read(topic, index, Isolation::Committed).await);
        run.history().log(partition).check_restored(&records, began);
    }
    drill.kill(1);
}
