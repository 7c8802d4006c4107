//! Settings that are `auto` until they are set. Serde spells that value as the word, through this module.

use std::fmt;

use serde::de::{Error, Unexpected, Visitor};
use serde::{Deserializer, Serializer};

/// The default of a size that follows the memory limit or the data directory. Settings files spell it `auto`.
///
/// Opening a log chooses the number, so do not calculate with a field that has this value. For a `u32`, it is
/// `AUTO as u32`.
///
/// ```
/// let mut config = thalweg::Config::new("./data");
/// assert_eq!(config.cache.bytes, thalweg::config::AUTO);
/// config.cache.bytes = 128 << 20; // under any memory limit
/// ```
pub const AUTO: u64 = u64::MAX - 1; // 0 and `u64::MAX` are valid values of some sizes

/// How a file spells [`AUTO`].
pub const WORD: &str = "auto";
/// The newtype that a number announces itself as, for a deserializer that parses text by type.
pub const NUMBER: &str = "AutoOrNumber";
/// The same for a boolean.
pub const BOOLEAN: &str = "AutoOrBoolean";

/// The type of a setting that can be [`AUTO`].
pub trait Auto: Copy + Eq + Into<u64> + TryFrom<u64> {
    /// [`AUTO`] in this type.
    const AUTO: Self;

    /// The value, unless it is `auto`.
    fn explicit(self) -> Option<Self> {
        (self != Self::AUTO).then_some(self)
    }
}

impl Auto for u64 {
    const AUTO: u64 = AUTO;
}

impl Auto for u32 {
    const AUTO: u32 = AUTO as u32;
}

/// Writes a number, or `auto`.
///
/// # Errors
/// Those of the serializer.
pub fn serialize<T: Auto, S: Serializer>(value: &T, serializer: S) -> Result<S::Ok, S::Error> {
    match value.explicit() {
        Some(number) => serializer.serialize_u64(number.into()),
        None => serializer.serialize_str(WORD),
    }
}

/// Reads a number, or `auto`.
///
/// # Errors
/// If it is neither, or the number is too large.
pub fn deserialize<'de, T: Auto, D: Deserializer<'de>>(deserializer: D) -> Result<T, D::Error> {
    let Some(number) = deserializer.deserialize_newtype_struct(NUMBER, AutoOr::Number)? else {
        return Ok(T::AUTO);
    };
    let value = T::try_from(number).map_err(|_| D::Error::custom(format!("{number} is too large")))?;
    value.explicit().ok_or_else(|| D::Error::custom(format!("{number} is reserved for `{WORD}`")))
}

/// Reads `threads.pin`, whose `auto` is the host's default.
pub(super) fn deserialize_pin<'de, D: Deserializer<'de>>(deserializer: D) -> Result<bool, D::Error> {
    let given = deserializer.deserialize_newtype_struct(BOOLEAN, AutoOr::Boolean)?;
    Ok(given.map_or_else(thalweg_io::pin::helps, |pin| pin != 0))
}

/// Gives `None` for `auto`, and 0 or 1 for a boolean.
#[derive(PartialEq)]
enum AutoOr {
    Number,
    Boolean,
}

impl<'de> Visitor<'de> for AutoOr {
    type Value = Option<u64>;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "`{WORD}`, or {}", if *self == AutoOr::Number { "a whole number" } else { "a boolean" })
    }

    fn visit_newtype_struct<D: Deserializer<'de>>(self, inner: D) -> Result<Option<u64>, D::Error> {
        inner.deserialize_any(self)
    }

    fn visit_str<E: Error>(self, text: &str) -> Result<Option<u64>, E> {
        if text == WORD { Ok(None) } else { Err(E::invalid_type(Unexpected::Str(text), &self)) }
    }

    fn visit_bool<E: Error>(self, value: bool) -> Result<Option<u64>, E> {
        match self {
            AutoOr::Boolean => Ok(Some(value.into())),
            AutoOr::Number => Err(E::invalid_type(Unexpected::Bool(value), &self)),
        }
    }

    fn visit_u64<E: Error>(self, number: u64) -> Result<Option<u64>, E> {
        match self {
            AutoOr::Number => Ok(Some(number)),
            AutoOr::Boolean => Err(E::invalid_type(Unexpected::Unsigned(number), &self)),
        }
    }

    fn visit_i64<E: Error>(self, number: i64) -> Result<Option<u64>, E> {
        let unsigned = u64::try_from(number).map_err(|_| E::invalid_value(Unexpected::Signed(number), &self));
        self.visit_u64(unsigned?)
    }
}
