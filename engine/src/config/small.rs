//! The preset for tests and small logs.

use std::path::PathBuf;

use crate::config::{BackendSetting, Config};

impl Config {
    /// Settings for tests and for many small logs, in `data_dir`: a few MiB of memory and disk, and batches
    /// of up to 256 KiB. It is as durable as the defaults, but does not pin its thread or busy-poll. An idle
    /// log takes one thread, because it uses the blocking backend, whose workers end: the kernel would keep
    /// one for an io_uring.
    pub fn small(data_dir: impl Into<PathBuf>) -> Config {
        let mut config = Config::new(data_dir);
        (config.threads.pin, config.threads.poll_us) = (false, 0);
        config.threads.backend = BackendSetting::Blocking;
        (config.small, config.cache.bytes, config.limits.batch_bytes_max) = (true, 2 << 20, 256 << 10);
        (config.limits.queue_requests_max, config.limits.queue_bytes_max) = (1024, 4 << 20);
        config
    }
}
