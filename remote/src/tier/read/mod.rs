//! The read path: fetches for offsets that are only in the object store, and verified reads of objects.
//!
//! | file | job |
//! |---|---|
//! | `reader` | Serves a fetch, and reads ahead of it. |
//! | `demand` | Remembers what was fetched lately, which decides how much a request reads. |
//! | `cache` | Holds indexes and byte ranges, and lets concurrent readers share a request. |
//! | `limit` | Limits the rate of reads while commits are active. |
//! | `ranges`, `check` | Read parts of an object, or all of it, and verify them. |

mod cache;
pub(crate) mod check;
mod demand;
pub(crate) mod limit;
pub(crate) mod ranges;
pub(crate) mod reader;
