//! Reads the lines that `log export --format jsonl` writes.

use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use bytes::Bytes;
use serde::Deserialize;
use serde::de::IgnoredAny;
use thalweg::{Header, Record};

#[derive(Deserialize)]
#[serde(untagged, expecting = "expected a string, null, or {\"base64\": ...}")]
enum Text {
    Utf8(String),
    Base64 { base64: String },
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct JsonHeader {
    name: Text,
    value: Option<Text>,
}

/// Other fields are refused, because they would be lost.
#[derive(Deserialize)]
#[serde(deny_unknown_fields, expecting = "an object with a key, a value, headers or a timestamp_ms")]
struct Line {
    key: Option<Text>,
    value: Option<Text>,
    headers: Option<Vec<JsonHeader>>,
    timestamp_ms: Option<i64>,
    #[serde(rename = "offset")]
    _offset: Option<IgnoredAny>,
    timestamp: Option<String>,
}

impl Text {
    fn bytes(self) -> Result<Bytes, String> {
        match self {
            Text::Utf8(text) => Ok(text.into()),
            Text::Base64 { base64 } => BASE64_STANDARD
                .decode(base64)
                .map(Bytes::from)
                .map_err(|error| format!("bad base64: {error}")),
        }
    }
}

/// The record of a line; none if the line is blank.
pub(super) fn parse(line: &[u8]) -> Result<Option<Record>, String> {
    let line = line.strip_prefix("\u{feff}".as_bytes()).unwrap_or(line).trim_ascii();
    if line.is_empty() {
        return Ok(None);
    }
    let line: Line =
        serde_json::from_slice(line).map_err(|it| it.to_string().replace(" at line 1 ", " at "))?;
    let optional = |text: Option<Text>| text.map(Text::bytes).transpose();
    let header = |it: JsonHeader| Ok(Header { name: it.name.bytes()?, value: optional(it.value)? });
    let timestamp_ms = match (line.timestamp_ms, line.timestamp) {
        (None, Some(text)) => Some(crate::values::time::timestamp_ms(&text)?),
        (given, _) => given,
    };
    let headers = line.headers.into_iter().flatten().map(header).collect::<Result<_, String>>()?;
    Ok(Some(Record { key: optional(line.key)?, value: optional(line.value)?, headers, timestamp_ms }))
}
