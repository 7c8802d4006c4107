//! Makes compressed records visible to tests that search files. The suites of other crates include this file.

use thalweg::internal::record::{BATCH_HEADER_BYTES, BatchKind, check_batch, unpack};

/// The bytes of a file or object, followed by the batches of every intact unit in it. It uses no index, so it
/// also finds the units that nothing refers to any more.
#[must_use]
pub fn unpacked(bytes: &[u8]) -> Vec<u8> {
    let mut all = bytes.to_vec();
    for at in (0..bytes.len().saturating_sub(BATCH_HEADER_BYTES)).step_by(8) {
        if bytes[at + 48] == 3
            && let Ok(header) = check_batch(&bytes[at..])
            && matches!(header.kind, BatchKind::Unit(_))
        {
            let batches = unpack(&header, &bytes[at..at + header.len as usize]).expect("it has its checksum");
            batches.iter().for_each(|batch| all.extend_from_slice(batch.bytes()));
        }
    }
    all
}
