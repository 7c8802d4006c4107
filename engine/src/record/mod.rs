//! Records and batches: what a caller appends and what a reader gets back.

mod age;
mod batch;
mod body;
pub(crate) mod cut;
mod derived;
mod given;
mod opaque;
mod view;

#[doc(hidden)]
pub use age::{AgeRule, RunTimes, is_ahead};
pub(crate) use age::{opaque_base_ms, records_base_ms};
pub use batch::{BATCH_HEADER_BYTES, BatchHeader, BatchKind, check_batch};
pub use body::{RecordRef, RecordRefs, encoded_len_max, write_record};
#[doc(hidden)]
pub use derived::MarkerEffect;
pub use derived::{DerivedState, StateSnapshot};
pub use given::{Batch, Header, Record};
pub use opaque::{OpaqueBatch, OpaqueFormat, OpaqueRecord, OpaqueRecords, OpaqueTransaction};
pub use view::{BatchView, RecordView};
