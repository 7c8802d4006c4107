//! The write-ahead log of one shard: a small ring of zero-filled, recycled files that hold commit groups in
//! order of arrival. It makes commits cheap, and holds only recent records. A small log has short files.

pub(crate) mod control;
pub(crate) mod decide;
pub(crate) mod file_header;
pub(crate) mod group;
pub(crate) mod growth;
pub(crate) mod lease;
pub(crate) mod life;
pub(crate) mod replica;
pub(crate) mod ring;
pub(crate) mod scan;
mod sweep;
