//! The bytes of keys, values and headers in a line of JSON.

use std::borrow::Cow;
use std::fmt;

use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use bytes::Bytes;
use serde::Deserialize;
use serde::de::{Deserializer, MapAccess, Visitor};
use serde_json::value::RawValue;
use thalweg::Header;

use crate::records::jsonl::arena::Arena;

#[derive(Deserialize)]
#[serde(deny_unknown_fields, expecting = "an object with a name and a value")]
struct JsonHeader<'a> {
    #[serde(borrow, alias = "key")]
    name: &'a RawValue,
    value: Option<&'a RawValue>,
}

/// A line, and the text that is parsed in its place.
///
/// kcat writes binary data into strings unescaped, which is not JSON. The text has `?` for each such byte, so
/// a value has the same position in both.
pub(super) struct Fields<'a> {
    line: &'a [u8],
    json: Cow<'a, str>,
}

impl<'a> Fields<'a> {
    pub(super) fn new(line: &'a [u8]) -> Fields<'a> {
        let mask = |&byte: &u8| if byte.is_ascii() { char::from(byte) } else { '?' };
        let json = match str::from_utf8(line) {
            Ok(text) => Cow::Borrowed(text),
            Err(_) => Cow::Owned(line.iter().map(mask).collect::<String>()),
        };
        Fields { line, json }
    }

    /// The text to parse. The other methods take only values that borrow from it.
    pub(super) fn json(&self) -> &str {
        &self.json
    }

    pub(super) fn is_utf8(&self) -> bool {
        matches!(self.json, Cow::Borrowed(_))
    }

    pub(super) fn optional(
        &self,
        value: Option<&RawValue>,
        arena: &mut Arena,
    ) -> Result<Option<Bytes>, String> {
        value.filter(|value| value.get() != "null").map(|value| self.bytes(value, arena)).transpose()
    }

    fn bytes(&self, value: &RawValue, arena: &mut Arena) -> Result<Bytes, String> {
        let start = value.get().as_ptr().addr() - self.json.as_ptr().addr();
        let original = &self.line[start..][..value.get().len()];
        match original {
            // Unlike bytes, a string refuses half of a surrogate pair.
            [b'"', ..] if self.is_utf8() => with_string(value, |text| arena.copy(text)),
            [b'"', ..] => serde_json::Deserializer::from_slice(original)
                .deserialize_bytes(Unescaped(|bytes: &[u8]| arena.copy(bytes)))
                .map_err(message),
            [b'{', ..] => Ok(arena.copy(decode_base64(value)?.as_deref().unwrap_or(original))),
            // A number or an array could stand for its text or for binary data.
            _ => Err(format!(
                "expected a string, null, an object or {{\"base64\": ...}}, not {:.40}",
                value.get()
            )),
        }
    }

    /// Reads an object, a list of headers, or kcat's list in which names and values alternate.
    pub(super) fn headers(
        &self,
        json: &RawValue,
        is_from_kcat: bool,
        arena: &mut Arena,
    ) -> Result<Vec<Header>, String> {
        let mut header = |name: &RawValue, value: Option<&RawValue>| -> Result<Header, String> {
            Ok(Header { name: self.bytes(name, arena)?, value: self.optional(value, arena)? })
        };
        if json.get().starts_with('{') {
            return entries(json)?.into_iter().map(|(name, value)| header(name, Some(value))).collect();
        }
        let items: Vec<&RawValue> = parse(json)?;
        if is_from_kcat && items.first().is_some_and(|item| item.get().starts_with('"')) {
            let (pairs, []) = items.as_chunks::<2>() else {
                return Err("the last name has no value".to_owned());
            };
            return pairs.iter().map(|&[name, value]| header(name, Some(value))).collect();
        }
        items
            .into_iter()
            .map(|item| parse::<JsonHeader<'_>>(item).and_then(|it| header(it.name, it.value)))
            .collect()
    }
}

/// The bytes of `{"base64": ...}`; none for an object without that field.
fn decode_base64(object: &RawValue) -> Result<Option<Vec<u8>>, String> {
    // Most objects need not be parsed again. An escape could hide a letter of the name.
    if !object.get().contains("base64") && !object.get().contains("\\u") {
        return Ok(None);
    }
    let entries = entries(object)?;
    let found = entries.iter().find(|entry| with_string(entry.0, |name| name == b"base64") == Ok(true));
    let Some(&(_, encoded)) = found else { return Ok(None) };
    if entries.len() > 1 {
        return Err("an object with a `base64` field stands for those bytes, so its other fields would be \
                    lost: remove them, or write the whole object as a string"
            .to_owned());
    }
    let decoded = with_string(encoded, |text| BASE64_STANDARD.decode(text))?;
    decoded.map(Some).map_err(|error| format!("bad base64: {error}"))
}

/// Lends the contents of a JSON string to `take`.
fn with_string<T>(value: &RawValue, take: impl FnOnce(&[u8]) -> T) -> Result<T, String> {
    serde_json::Deserializer::from_str(value.get()).deserialize_str(Unescaped(take)).map_err(message)
}

fn parse<'a, T: Deserialize<'a>>(value: &'a RawValue) -> Result<T, String> {
    serde_json::from_str(value.get()).map_err(message)
}

/// The fields of an object in their order, with duplicates.
fn entries(object: &RawValue) -> Result<Vec<(&RawValue, &RawValue)>, String> {
    serde_json::Deserializer::from_str(object.get()).deserialize_map(Entries).map_err(message)
}

/// Leaves out the position, which counts from the start of the value and not of the line.
fn message(error: serde_json::Error) -> String {
    let text = error.to_string();
    text.rsplit_once(" at line ").map_or(text.as_str(), |(cause, _)| cause).to_owned()
}

/// Calls its function with the contents of a string.
struct Unescaped<F>(F);

impl<T, F: FnOnce(&[u8]) -> T> Visitor<'_> for Unescaped<F> {
    type Value = T;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a string")
    }

    fn visit_str<E>(self, text: &str) -> Result<T, E> {
        Ok(self.0(text.as_bytes()))
    }

    fn visit_bytes<E>(self, bytes: &[u8]) -> Result<T, E> {
        Ok(self.0(bytes))
    }
}

struct Entries;

impl<'a> Visitor<'a> for Entries {
    type Value = Vec<(&'a RawValue, &'a RawValue)>;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("an object")
    }

    fn visit_map<A: MapAccess<'a>>(self, mut map: A) -> Result<Self::Value, A::Error> {
        std::iter::from_fn(|| map.next_entry().transpose()).collect()
    }
}
