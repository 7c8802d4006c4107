//! A tokio runtime that may be dropped anywhere.

use std::time::Duration;

use tokio::runtime::{Handle, Runtime};

/// Shuts the runtime down on drop. An interrupted upload leaves an unreferenced object.
pub(crate) struct Threads(Option<Runtime>);

impl Threads {
    pub(crate) fn new(runtime: Runtime) -> Threads {
        Threads(Some(runtime))
    }
}

impl Drop for Threads {
    fn drop(&mut self) {
        match self.0.take() {
            // Blocking is not allowed inside the caller's runtime.
            Some(runtime) if Handle::try_current().is_ok() => runtime.shutdown_background(),
            Some(runtime) => runtime.shutdown_timeout(Duration::from_secs(1)),
            None => {}
        }
    }
}
