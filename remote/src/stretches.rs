//! Work on whole objects, in stretches between which the thread makes way: 16 MiB take
//! milliseconds, and a commit may be waiting for the core.

use thalweg_io::priority::stretches;

/// The CRC-32C of `bytes`.
pub(crate) fn checksum(bytes: &[u8]) -> u32 {
    checksum_on(0, bytes)
}

/// The CRC-32C of what had `crc`, with `bytes` behind it.
pub(crate) fn checksum_on(crc: u32, bytes: &[u8]) -> u32 {
    stretches(bytes).fold(crc, crc32c::crc32c_append)
}

/// Puts `bytes` behind what is in `to`.
pub(crate) fn append(to: &mut Vec<u8>, bytes: &[u8]) {
    stretches(bytes).for_each(|stretch| to.extend_from_slice(stretch));
}

#[cfg(test)]
mod tests {
    use thalweg_io::priority::STRETCH_BYTES;

    use super::*;

    #[test]
    fn stretches_come_to_the_same_as_the_whole() {
        for len in [0, 1, STRETCH_BYTES, 3 * STRETCH_BYTES + 5] {
            let bytes: Vec<u8> = (0..len).map(|at| (at / 251 + at) as u8).collect();
            assert_eq!(checksum(&bytes), crc32c::crc32c(&bytes));
            let mut copy = vec![7];
            append(&mut copy, &bytes);
            assert!(copy[0] == 7 && copy[1..] == bytes);
        }
    }
}
