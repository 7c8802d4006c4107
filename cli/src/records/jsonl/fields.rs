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

    pub(super) fn optional(&self, value: Option<&RawValue>) -> Result<Option<Bytes>, String> {
        value.filter(|value| value.get() != "null").map(|value| self.bytes(value)).transpose()
    }

    fn bytes(&self, value: &RawValue) -> Result<Bytes, String> {
        let start = value.get().as_ptr().addr() - self.json.as_ptr().addr();
        let original = &self.line[start..][..value.get().len()];
        match original {
            // Unlike bytes, a `String` refuses half of a surrogate pair.
            [b'"', ..] if self.is_utf8() => parse::<String>(value).map(Bytes::from),
            [b'"', ..] => {
                serde_json::Deserializer::from_slice(original).deserialize_bytes(Binary).map_err(message)
            }
            [b'{', ..] => Ok(decode_base64(value)?.unwrap_or_else(|| Bytes::copy_from_slice(original))),
            // A number or an array could stand for its text or for binary data.
            _ => Err(format!(
                "expected a string, null, an object or {{\"base64\": ...}}, not {:.40}",
                value.get()
            )),
        }
    }

    /// Reads an object, a list of headers, or kcat's list in which names and values alternate.
    pub(super) fn headers(&self, json: &RawValue, is_from_kcat: bool) -> Result<Vec<Header>, String> {
        let header = |name: &RawValue, value: Option<&RawValue>| -> Result<Header, String> {
            Ok(Header { name: self.bytes(name)?, value: self.optional(value)? })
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
fn decode_base64(object: &RawValue) -> Result<Option<Bytes>, String> {
    let entries = entries(object)?;
    let found = entries.iter().find(|entry| parse::<String>(entry.0).is_ok_and(|name| name == "base64"));
    let Some(&(_, encoded)) = found else { return Ok(None) };
    if entries.len() > 1 {
        return Err("an object with a `base64` field stands for those bytes, so its other fields would be \
                    lost: remove them, or write the whole object as a string"
            .to_owned());
    }
    let decoded = BASE64_STANDARD.decode(parse::<String>(encoded)?);
    Ok(Some(decoded.map_err(|error| format!("bad base64: {error}"))?.into()))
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

struct Binary;

impl Visitor<'_> for Binary {
    type Value = Bytes;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a string")
    }

    fn visit_bytes<E>(self, bytes: &[u8]) -> Result<Bytes, E> {
        Ok(Bytes::copy_from_slice(bytes))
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
