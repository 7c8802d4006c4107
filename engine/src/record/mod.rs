//! Records and batches: what a caller appends and what a reader gets back.

mod age;
mod batch;
mod blocks;
mod body;
mod borrowed;
pub(crate) mod cut;
mod derived;
mod encoder;
pub(crate) mod entries;
mod given;
mod opaque;
mod packer;
mod size;
mod spread;
mod unit;
mod view;

pub use age::{AgeRule, RunTimes, is_ahead};
pub(crate) use age::{is_misdated, opaque_base_ms, records_base_ms};
pub(crate) use batch::Remaining;
pub use batch::{
    BATCH_HEADER_BYTES, BatchHeader, BatchKind, Codec, Packing, UNPACKED_BYTES_MAX, check_batch,
};
pub(crate) use body::write_encoded;
pub use body::{RecordRefs, encoded_len_max, write_record};
pub use borrowed::BorrowedRecord;
pub(crate) use borrowed::Encode;
pub use derived::{DerivedState, MarkerEffect, StateSnapshot};
pub(crate) use encoder::Encoder;
pub use given::{Batch, Header, Record};
pub use opaque::{OpaqueBatch, OpaqueFormat, OpaqueRecord, OpaqueRecords, OpaqueTransaction};
pub use packer::Packer;
pub use size::{Savings, Size};
pub use spread::{Oldest, Spread, TimeRange};
pub use unit::unpack;
pub use view::{BatchView, RecordView, cut_before, stored_codec};
