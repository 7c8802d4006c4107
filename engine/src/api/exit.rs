//! Stores what a program has appended when it exits without closing its engines.
//!
//! This only flushes: other threads still run, and may use the logs until the process ends.

use std::io::Write;
use std::sync::{Arc, mpsc};

use futures_util::{StreamExt, stream};
use thalweg_io::fork::ProcessMutex;
use thalweg_io::{exiting, signals};

use crate::api::log::Log;
use crate::api::partition::Partition;
use crate::mailbox::closing::EXIT_TIMEOUT;
use crate::mailbox::slot::block_on;

const FLUSHES_AT_ONCE: usize = 1024;

/// The logs that engines have open for writing. A forked child does not see those of its parent.
static OPEN: ProcessMutex<Vec<Log>> = ProcessMutex::new();

pub(super) fn register(log: &Log) {
    OPEN.lock().push(log.clone());
    exiting::at_process_exit(flush_all);
}

pub(super) fn unregister(log: &Log) {
    OPEN.lock().retain(|open| !Arc::ptr_eq(&open.inner, &log.inner));
}

fn flush_all() {
    let logs = OPEN.lock().clone();
    if logs.is_empty() {
        return;
    }
    // Not on this thread: if a signal handler has called `exit`, the thread may hold one of the log's locks.
    let (sender, flushed) = mpsc::channel();
    let flush = move || drop(sender.send(logs.iter().map(flush).fold(Ok(()), Result::and)));
    let problem = match signals::blocked(|| std::thread::Builder::new().spawn(flush)) {
        Ok(_) => match flushed.recv_timeout(EXIT_TIMEOUT) {
            Ok(Ok(())) => return,
            Ok(Err(problem)) => problem,
            Err(_) => format!("they were not committed within {} s", EXIT_TIMEOUT.as_secs()),
        },
        Err(error) => format!("cannot start a thread: {error}"),
    };
    // The program's logger may be gone by now.
    let _ = writeln!(std::io::stderr(), "thalweg: the last appends before the exit may be lost: {problem}");
}

fn flush(log: &Log) -> Result<(), String> {
    log.release_held_appends();
    block_on(async {
        let partitions = stream::iter(log.partitions());
        let flush = |partition: Partition| async move {
            drop(partition.earlier_appends().await);
        };
        partitions.for_each_concurrent(FLUSHES_AT_ONCE, flush).await;
        // If another thread is closing the log, that has refused the flushes, and stores the appends.
        for link in log.links().iter().filter(|link| link.mailbox.is_closing()) {
            link.mailbox.closing.drained().await;
        }
    });
    log.how_it_ended().map_err(|error| error.to_string())
}
