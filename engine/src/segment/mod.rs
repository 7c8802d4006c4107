//! Segments: immutable files of batches, each with an index of its own at its end.

mod build;
mod encode;
mod entry;
mod fault;
pub(crate) mod files;
mod footer;
mod image;
mod pieces;
mod read;
mod repack;

pub use build::SegmentIdentity;
pub(crate) use build::{Built, ENTRY_BYTES_MIN, Promotion, SegmentWriter, check_segment};
pub use encode::encode_footer;
pub use entry::{ENTRY_BYTES, IndexEntry};
pub(crate) use fault::{Attempts, Origin, ReadFault, Verdict, is_host_fault};
pub use footer::{Footer, RUN_BYTES, Run, TRAILER_BYTES, Trailer, decode_footer};
pub use image::{CheckedEntry, SegmentImage};
pub(crate) use pieces::{Blocks, Pieces};
pub use read::ReadError;
pub(crate) use read::{RunIndex, SegmentReader, WINDOW_BYTES, Window, load_trailer, read_trailer};
pub(crate) use repack::{Repacker, Sink};
