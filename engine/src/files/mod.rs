//! What all file formats share: file names, and repeating a read before trusting that data is corrupt.

pub(crate) mod names;
pub(crate) mod reread;
pub(crate) mod store_record;
