//! Stores what a program has appended when it exits without closing its engines.
//!
//! This only flushes: other threads still run, and may use the logs until the process ends.

use std::io::Write;
use std::sync::{Arc, mpsc};

use futures_util::future::join_all;
use futures_util::{StreamExt, stream};
use thalweg_io::fork::ProcessMutex;
use thalweg_io::{exiting, signals};

use crate::api::guests::member::Member;
use crate::api::log::Log;
use crate::api::partition::Partition;
use crate::mailbox::closing::EXIT_TIMEOUT;
use crate::mailbox::slot::block_on;

const FLUSHES_AT_ONCE: usize = 1024;

/// The logs that engines have open for writing. A forked child does not see those of its parent.
static OPEN: ProcessMutex<Vec<(Log, Option<Arc<Member>>)>> = ProcessMutex::new();

pub(super) fn register(log: &Log, member: Option<Arc<Member>>) {
    OPEN.lock().push((log.clone(), member));
    exiting::at_process_exit(flush_all);
}

pub(super) fn unregister(log: &Log) {
    OPEN.lock().retain(|(open, _)| !Arc::ptr_eq(&open.inner.0, &log.inner.0));
}

fn flush_all() {
    let logs = OPEN.lock().clone();
    if logs.is_empty() {
        return;
    }
    // Not on this thread: if a signal handler has called `exit`, the thread may hold one of the log's locks.
    let (sender, flushed) = mpsc::channel();
    let flush = move || {
        block_on(join_all(logs.iter().map(flush)));
        // Owners say goodbye last, because a guest in this process may need them until now.
        block_on(join_all(logs.iter().flat_map(|(_, member)| member).map(|member| member.prepare_exit())));
        drop(sender.send(logs.iter().try_for_each(|(log, _)| log.how_it_ended())));
    };
    let problem = match signals::blocked(|| std::thread::Builder::new().spawn(flush)) {
        Ok(_) => match flushed.recv_timeout(EXIT_TIMEOUT) {
            Ok(Ok(())) => return,
            Ok(Err(error)) => error.to_string(),
            Err(_) => format!("they were not committed within {} s", EXIT_TIMEOUT.as_secs()),
        },
        Err(error) => format!("cannot start a thread: {error}"),
    };
    // The program's logger may be gone by now.
    let _ = writeln!(std::io::stderr(), "thalweg: the last appends before the exit may be lost: {problem}");
}

async fn flush((log, member): &(Log, Option<Arc<Member>>)) {
    if let Some(member) = member.as_ref().filter(|_| log.is_guest()) {
        member.prepare_exit().await;
    }
    // It may have taken over meanwhile.
    if log.is_guest() {
        return;
    }
    log.release_held_appends();
    let flush = async |partition: Partition| drop(partition.earlier_appends().await);
    stream::iter(log.partitions()).for_each_concurrent(FLUSHES_AT_ONCE, flush).await;
    // If another thread is closing the log, that has refused the flushes, and stores the appends.
    for link in log.links().iter().filter(|link| link.mailbox.is_closing()) {
        link.mailbox.closing.drained().await;
    }
}
