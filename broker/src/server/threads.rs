//! The threads that serve clients.

use std::io;
use std::thread::available_parallelism;

use tokio::runtime::{Builder, Runtime};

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
    builder.worker_threads(threads).enable_all().thread_name("clients").build()
}
