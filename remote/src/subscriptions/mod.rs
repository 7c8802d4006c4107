//! Durable subscriptions: named cursors on a partition, and one trait for local, tiered and object logs.
//!
//! ```
//! # let dir = tempfile::tempdir()?;
//! use thalweg::{Config, Engine, Offset, PartitionConfig};
//! use thalweg_remote::subscriptions::{Cursors, DurableLog, LocalLog};
//!
//! let engine = Engine::open(Config::small(dir.path()))?;
//! let orders = engine.open_or_create("orders", PartitionConfig::default())?;
//! let orders = LocalLog::new(orders, Cursors::in_log(&engine)?);
//! orders.append("order 1".into()).wait()?;
//! for record in orders.create_reader("billing").wait()?.to_end().records() {
//!     let (offset, _) = record?;
//!     orders.checkpoint("billing", offset + 1).wait()?;
//! }
//! assert_eq!(orders.subscription("billing").position().wait()?, Some(Offset(1)));
//! # Ok::<(), Box<dyn std::error::Error>>(())
//! ```

pub(crate) mod cursors;
pub(crate) mod erase;
mod logs;
mod operation;
mod subscription;

pub use cursors::Cursors;
pub use logs::{DurableLog, LocalLog, TieredLog};
pub use operation::{LogError, Operation};
pub use subscription::Subscription;

pub(crate) use cursors::{CursorStore, Move};
