//! A load from tasks on a tokio runtime with its default number of threads.

use std::time::Instant;

use hdrhistogram::Histogram;
use thalweg::Partition;
use tokio::sync::mpsc::{UnboundedReceiver, unbounded_channel};

use super::load::{Load, Schedule};
use super::styles::batch;
use crate::Result;
use crate::load::{Loaded, histogram, note};

pub(super) fn run(log: &Partition, load: &Load) -> Result<Loaded> {
    assert_eq!(load.shape.records, 1, "tasks append single records");
    let runtime = tokio::runtime::Builder::new_multi_thread().build()?;
    let start = Instant::now();
    let spawn = |_| {
        let (sender, due) = unbounded_channel();
        (sender, runtime.spawn(task(log.clone(), load.clone(), start, due)))
    };
    let (senders, tasks): (Vec<_>, Vec<_>) = (0..load.shape.callers).map(spawn).unzip();
    // tokio's timers are only precise to a millisecond, so this thread tells the tasks when a call is due.
    if let Some(schedule) = Schedule::of(load, start)? {
        for (due, sender) in schedule.calls().zip(senders.iter().cycle()) {
            schedule.wait_until(due);
            // A task that has failed reports that below.
            let _ = sender.send(due);
        }
    }
    drop(senders);
    let (mut records, mut latency) = (0, histogram());
    for task in tasks {
        let (made, part) = runtime.block_on(task)??;
        records += made;
        latency.add(part)?;
    }
    Ok(Loaded { records, time: start.elapsed(), latency })
}

async fn task(
    log: Partition,
    load: Load,
    start: Instant,
    mut due: UnboundedReceiver<Instant>,
) -> Result<(u64, Histogram<u64>)> {
    let (mut made, mut latency) = (0, histogram());
    loop {
        let since = match load.shape.per_s {
            Some(_) => due.recv().await,
            None => Some(Instant::now()).filter(|now| *now < start + load.time),
        };
        let Some(since) = since else { return Ok((made as u64, latency)) };
        if !load.is_overdue(start) {
            log.append(batch(&[load.record(made)])).await?;
            made += 1;
        }
        note(&mut latency, since.elapsed());
    }
}
