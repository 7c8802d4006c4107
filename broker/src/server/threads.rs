//! The threads that serve clients.

use std::io;
use std::thread::available_parallelism;

use thalweg::Log;
use thalweg_io::pin;
use tokio::runtime::{Builder, Runtime};

const NAME: &str = "clients";

/// A runtime with `client_threads` threads, by default one for every two cores. Shards need cores too, and an
/// idle thread costs each request a wake-up: on two cores, 12 of the 75 µs that a lone request takes on top
/// of its append.
///
/// With one thread, tasks run on the caller of [`Runtime::block_on`].
///
/// # Errors
/// The operating system could not provide the runtime's resources.
pub fn runtime(client_threads: Option<u32>) -> io::Result<Runtime> {
    let cores = available_parallelism().map_or(1, usize::from);
    let threads = client_threads.map_or(cores / 2, |threads| threads as usize).max(1);
    let mut builder = if threads == 1 { Builder::new_current_thread() } else { Builder::new_multi_thread() };
    builder.worker_threads(threads).enable_all().thread_name(NAME).build()
}

/// If the shards run on isolated cores, where the kernel moves no thread, spreads all other threads of the
/// process over the remaining cores.
pub fn keep_threads_off_shards(log: &Log) {
    if pin::is_any_isolated(log.cores())
        && let Err(error) = pin::spread_threads(log.cores(), NAME)
    {
        tracing::warn!(%error, "could not move the client threads off the shards' isolated cores");
    }
}
