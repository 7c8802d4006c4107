//! What a format cannot hold of a record. An export fails on it, and a command that prints records warns.

use crate::records::entry::Entry;
use crate::records::framing::Framing;

/// Why a record would be read back as something else. It completes the sentence "the record ...".
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum Loss {
    #[error("has a newline, so it would be read back as several records")]
    Newline,
    #[error("is a tombstone, and would be read back as an empty value")]
    Tombstone,
    #[error("has no key, and would be read back with an empty one")]
    NoKey,
    #[error("has the separator in its key, so the key would be read back shorter")]
    SeparatorInKey,
}

impl Loss {
    /// What is lost if the record's value is written with `framing`, after its key if there is a separator.
    pub(crate) fn of(record: &Entry<'_>, framing: Framing, key_separator: Option<&[u8]>) -> Option<Loss> {
        let has_newline = |bytes: &[u8]| memchr::memchr(b'\n', bytes).is_some();
        match (framing, record.value) {
            (Framing::Jsonl, _) | (Framing::LengthPrefixed, Some(_)) => return None,
            (_, None) => return Some(Loss::Tombstone),
            (Framing::Lines, Some(value)) if has_newline(value) => return Some(Loss::Newline),
            (Framing::Lines, Some(_)) => {}
        }
        let separator = key_separator?;
        let Some(key) = record.key else { return Some(Loss::NoKey) };
        if has_newline(key) {
            return Some(Loss::Newline);
        }
        // The end of the key and the start of the separator may form a separator too.
        let end = memchr::memmem::find(&[key, separator].concat(), separator);
        (end != Some(key.len())).then_some(Loss::SeparatorInKey)
    }
}
