//! The size of batches as they are stored, and once their compressed units are unpacked.

/// The bits of a saving that are significant, after the leading one.
const MANTISSA_BITS: u32 = 10;
/// A run has 15 bits for the code, which reach 2 TiB.
const CODE_MAX: u64 = (1 << 15) - 1;

/// Both sizes of some batches. They are equal unless some of the batches are compressed.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub struct Size {
    /// The bytes that they take in storage.
    pub bytes: u64,
    /// The bytes that readers get.
    pub unpacked_bytes: u64,
}

/// The bytes that compression saves in a run or a page.
///
/// It is a floating-point number, rounded down by less than 0.1%, so that it fits in bits that the formats
/// had to spare. Source: `docs/internals/format.md`, "Compressed units".
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Savings(pub u16);

impl Savings {
    /// The largest saving that does not exceed `bytes`.
    #[must_use]
    pub fn of(bytes: u64) -> Savings {
        let shift = u64::from((bytes >> MANTISSA_BITS).checked_ilog2().unwrap_or(0));
        Savings(((shift << MANTISSA_BITS) + (bytes >> shift)).min(CODE_MAX) as u16)
    }

    /// The bytes saved.
    #[must_use]
    pub fn bytes(self) -> u64 {
        let code = u64::from(self.0).min(CODE_MAX);
        let shift = (code >> MANTISSA_BITS).saturating_sub(1);
        (code - (shift << MANTISSA_BITS)) << shift
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn savings_have_the_documented_codes_and_lose_little() {
        assert_eq!([0, 2047, 2048, 2049, 2050].map(|it| Savings::of(it).0), [0, 2047, 2048, 2048, 2049]);
        for bytes in (0..41).flat_map(|bit| [(1 << bit) - 1, 1 << bit, (2 << bit) / 3]) {
            assert!((bytes - bytes / 1024..=bytes).contains(&Savings::of(bytes).bytes()), "{bytes}");
        }
        assert_eq!([Savings::of(u64::MAX).bytes(), Savings(u16::MAX).bytes()], [2047 << 30; 2]);
    }
}
