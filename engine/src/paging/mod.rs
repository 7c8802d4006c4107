//! Index files, which keep the runs of old segments out of memory.
//!
//! An index file lists the live runs of some segments by partition. A partition's consecutive runs in it are
//! a *page*, of which memory keeps only a summary. Opening reads these summaries instead of the segments'
//! footers.
//!
//! An index file is a cache, and is not in the manifest. It is valid only while all of its segments exist, so
//! it is loaded and removed before one of them is rewritten. The footers can replace it at any time.

pub(crate) mod format;
mod load;
mod store;

pub(crate) use load::{PageError, load_index, load_page, read_page};
pub(crate) use store::{choose_segments, store_index};
