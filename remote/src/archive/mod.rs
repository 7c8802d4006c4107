//! Reads tiered storage from processes that do not write the log.
//!
//! | file | job |
//! |---|---|
//! | `view` | Lets views and read-only engines read through to the store. |
//! | `copied` | Tells a view what the directory's copy of the manifest knows of the store. |
//! | `bucket` | Reads the store without the data directory. |

mod bucket;
mod copied;
pub(crate) mod view;

pub use bucket::{Archive, ArchiveError};
pub use view::{open_view, open_view_with, read_archives};
