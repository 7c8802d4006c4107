//! The clients. Each records what it sends and sees, and must finish its work once the faults stop.

pub(super) mod admin;
mod consumers;
mod groups;
mod producers;
pub(super) mod retention;
mod seeks;
pub(super) mod spread;
mod transactions;

use std::rc::Rc;

use super::chance;
use super::phases::Run;
use crate::client::Isolation;

pub(super) fn start(run: &Rc<Run>) {
    for partition in run.plan.partitions() {
        run.spawn(async move |run| producers::stream(run, partition).await);
        run.spawn(async move |run| producers::retry_late(run, partition).await);
        let isolation = if chance(60) { Isolation::Committed } else { Isolation::Uncommitted };
        run.spawn(async move |run| consumers::tail(run, partition, isolation).await);
    }
    if run.plan.has_volume {
        for _ in 0..2 {
            run.spawn(async |run| producers::bulk(run, run.plan.any_partition()).await);
        }
    }
    run.spawn(async |run| consumers::tail_all(run).await);
    for name in ["first", "second"] {
        run.spawn(async move |run| transactions::run(run, name).await);
    }
    if run.plan.spreads {
        run.spawn(async |run| spread::run(run).await);
    }
    let is_classic = chance(50);
    for _ in 0..2 {
        run.spawn(async move |run| groups::consume(run, is_classic).await);
    }
    run.spawn(admin::run);
    run.spawn(async |run| seeks::run(run).await);
    for (topic, _) in run.plan.topics.iter().copied().filter(|_| run.plan.changes_retention) {
        run.spawn(async move |run| retention::change(run, topic).await);
    }
    for (topic, _) in run.plan.topics.iter().copied().filter(|_| run.plan.changes_modes) {
        run.spawn(async move |run| admin::change_modes(run, topic.name()).await);
    }
}
