//! Memory, files, clocks and I/O backends for the shards of a Thalweg log.
//!
//! A shard is one thread that owns a set of files. It reaches the host through one trait, [`Backend`], which
//! provides files, directories, a clock, randomness and sleeping. Operations take their buffer by value and
//! return it with the result, so the kernel and the program never access a buffer at the same time. The
//! engine calls the backend through [`AnyBackend`], and so is compiled only once.
//!
//! | backend | what it is |
//! |---|---|
//! | [`UringBackend`] | our own io_uring: the default |
//! | [`BlockingBackend`] | blocking system calls on a few worker threads: where io_uring is forbidden |
//! | `GlommioBackend` | inside a glommio executor (feature `glommio`) |
//! | `TokioUringBackend` | inside a tokio-uring runtime (feature `tokio-uring`) |
//! | [`MemoryBackend`] | files in memory, for a log that an object store makes durable |
//! | `sim::SimBackend` | a deterministic disk in memory, which simulates power cuts (feature `sim`) |
//!
//! [`Reactor`] turns a backend into futures and [`boot`] chooses a backend for this host.
//! Besides the C binding, this is the only crate of the workspace that contains `unsafe`.
//!
//! This crate serves Thalweg's own crates. Only the names that the examples of `thalweg` use are stable.

// The compiler continues after `compile_error!`, so the modules are left out too: their errors would hide it.
cfg_select! {
    not(target_os = "linux") => {
        compile_error!("Thalweg runs only on Linux. Build it in a Linux container or virtual machine.");
    }
    _ => {
        pub mod allocations;
        mod any_backend;
        mod arena;
        pub mod backend;
        pub mod blocking;
        pub mod boot;
        mod buffer;
        mod byte_lock;
        pub mod cgroup;
        pub mod child;
        mod clock;
        mod copied;
        mod data_dir;
        pub mod descriptors;
        pub mod device;
        pub mod exiting;
        pub mod extents;
        pub mod fork;
        #[cfg(feature = "glommio")]
        pub mod glommio;
        pub mod heap;
        mod in_memory;
        pub mod interrupts;
        pub mod isolation;
        mod lazy_map;
        pub mod lock;
        pub mod locked_file;
        pub mod membership;
        pub mod memory;
        pub mod mounts;
        pub mod mutex;
        mod owner;
        pub mod parker;
        pub mod pin;
        #[cfg(not(feature = "planted"))]
        mod planted;
        #[cfg(feature = "planted")]
        pub mod planted;
        pub mod pool;
        pub mod power;
        pub mod priority;
        pub mod progress;
        mod pwrite;
        pub mod reactor;
        mod real_files;
        pub mod shared;
        mod shared_file;
        pub mod signals;
        #[cfg_attr(not(feature = "sim"), path = "no_sim.rs")]
        pub mod sim;
        pub mod slow_disk;
        pub mod small_file;
        pub mod socket;
        pub mod spin;
        pub mod spsc;
        pub mod staging;
        mod stat;
        mod sync_support;
        pub mod tcp;
        pub mod time_sync;
        #[cfg(feature = "tokio-uring")]
        pub mod tokio_uring;
        mod transfer;
        pub mod uring;
        pub mod wake;

        #[cfg(feature = "glommio")]
        pub use crate::glommio::GlommioBackend;
        #[cfg(feature = "tokio-uring")]
        pub use crate::tokio_uring::TokioUringBackend;
        pub use any_backend::AnyBackend;
        pub use backend::{
            BLOCK, Backend, Buffer, CommitStrategy, Completion, Durability, Entry, FileId, Nanos, Op,
            OpenMode, Presence, Reply, Tag,
        };
        pub use blocking::BlockingBackend;
        pub use clock::Clock;
        pub use device::{Device, WriteCache};
        pub use in_memory::MemoryBackend;
        pub use lock::DirLock;
        pub use memory::{AlignedBuf, Chunk, ChunkView, ChunkWriter, Region, View};
        pub use owner::Owner;
        pub use reactor::{Bell, Pending, Reactor};
        pub use real_files::{DIR_MODE, FILE_MODE, monotonic, wall_ms};
        pub use shared_file::SharedFile;
        pub use stat::{DirIdentity, settled_change_time};
        pub use sync_support::strategy_in;
        pub use uring::UringBackend;
        pub use wake::Wake;
    }
}
