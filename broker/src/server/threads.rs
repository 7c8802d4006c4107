//! The threads that serve clients.

use std::io;
use std::thread::available_parallelism;

use tokio::runtime::{Builder, Runtime};

/// A runtime with `client_threads` threads; if that is not set, with one for every two cores. Shards need
/// cores too, and a thread that finds nothing to do costs each request a wake-up: of 75 µs that a lone
/// request takes on top of its append on two cores, it is 12.
///
/// If it is one thread, that is the caller of [`Runtime::block_on`]: there is no work to share out then.
///
/// # Errors
/// There are no threads to be had.
pub fn runtime(client_threads: Option<u32>) -> io::Result<Runtime> {
    let cores = available_parallelism().map_or(1, usize::from);
    let threads = client_threads.map_or(cores / 2, |threads| threads as usize).max(1);
    let mut builder = if threads == 1 { Builder::new_current_thread() } else { Builder::new_multi_thread() };
    builder.worker_threads(threads).enable_all().thread_name("clients").build()
}
