//! Reads records as JSON Lines: from `log export`, `kcat -J`, `rpk topic consume` and scripts.

mod arena;
mod fields;

use serde::Deserialize;
use serde::de::IgnoredAny;
use serde_json::Value;
use serde_json::value::RawValue;
use thalweg::Record;

use crate::records::jsonl::arena::Arena;
use crate::records::jsonl::fields::Fields;
use crate::terminal::output::warn;
use crate::values::time;

/// Other fields are refused, because they would be lost.
#[derive(Deserialize)]
#[serde(deny_unknown_fields, expecting = "an object with a key, a value, headers or a timestamp")]
struct Line<'a> {
    #[serde(borrow)]
    key: Option<&'a RawValue>,
    value: Option<&'a RawValue>,
    headers: Option<&'a RawValue>,
    timestamp_ms: Option<i64>,
    #[serde(rename = "offset")]
    _offset: Option<IgnoredAny>,
    timestamp: Option<&'a RawValue>,
    topic: Option<String>,
    partition: Option<Value>,
    payload: Option<&'a RawValue>,
    ts: Option<&'a RawValue>,
    tstype: Option<String>,
    broker: Option<IgnoredAny>,
}

impl Line<'_> {
    fn is_from_kcat(&self) -> bool {
        self.tstype.is_some() || self.broker.is_some() || (self.topic.is_some() && self.payload.is_some())
    }

    fn timestamp_ms(&self) -> Result<Option<i64>, String> {
        let json = match (self.timestamp_ms, self.timestamp, self.ts) {
            (None, Some(json), None) | (None, None, Some(json)) => json.get(),
            // An export has the same time in `timestamp_ms` and in `timestamp`.
            (given, _, None) => return Ok(given),
            _ => return Err("the record has both `ts` and a timestamp: remove one".to_owned()),
        };
        let text = json.starts_with('"').then(|| serde_json::from_str::<String>(json));
        let parsed = match (json.parse::<i64>(), text) {
            // The unit of kcat is known, and -1 is Kafka's value for a missing timestamp.
            (Ok(millis), _) if self.tstype.is_some() || millis == -1 => Ok(millis),
            (_, Some(Ok(text))) => time::timestamp_ms(&text),
            _ => time::timestamp_ms(json).map_err(|error| {
                format!("{error} (as a JSON string); a field named timestamp_ms is always milliseconds")
            }),
        };
        parsed.map(Some).map_err(|error| format!("timestamp: {error}"))
    }
}

/// Parses the lines of one input.
#[derive(Default)]
pub(super) struct Parser {
    /// The first topic and partition that a line named.
    topic: Option<String>,
    partition: Option<Value>,
    /// Whether all records go to one partition.
    merges: bool,
    /// The partition that the last line named, if that was a number.
    pub(super) last_partition: Option<i64>,
    arena: Arena,
}

impl Parser {
    pub(super) fn new(merges: bool) -> Parser {
        Parser { merges, ..Parser::default() }
    }

    /// The record of a line; none if the line is blank.
    pub(super) fn parse(&mut self, bytes: &[u8]) -> Result<Option<Record>, String> {
        let bytes = trimmed(bytes);
        if bytes.is_empty() {
            return Ok(None);
        }
        refuse_array(bytes)?;
        let fields = Fields::new(bytes);
        let line: Line<'_> = serde_json::from_str(fields.json()).map_err(|error| explain(bytes, &error))?;
        if !fields.is_utf8() && !line.is_from_kcat() {
            let fix = "save the file as UTF-8, and write binary data as {\"base64\": ...}";
            return Err(format!("the line is not valid UTF-8: {fix}"));
        }
        if line.value.is_some() && line.payload.is_some() {
            return Err("the record has both `value` and `payload`: remove one".to_owned());
        }
        let (arena, value) = (&mut self.arena, line.value.or(line.payload));
        let headers = line.headers.map(|json| fields.headers(json, line.is_from_kcat(), arena)).transpose();
        let record = Record {
            key: fields.optional(line.key, arena).map_err(|error| format!("key: {error}"))?,
            value: fields.optional(value, arena).map_err(|error| format!("value: {error}"))?,
            headers: headers.map_err(|error| format!("headers: {error}"))?.unwrap_or_default(),
            timestamp_ms: line.timestamp_ms()?,
        };
        self.warn_of_losses(&line, &fields);
        self.last_partition = line.partition.as_ref().and_then(Value::as_i64);
        Ok(Some(record))
    }

    /// Each warning is printed once.
    fn warn_of_losses(&mut self, line: &Line<'_>, fields: &Fields<'_>) {
        let topics =
            line.topic.as_ref().is_some_and(|it| *self.topic.get_or_insert_with(|| it.clone()) != *it);
        let partitions = line
            .partition
            .as_ref()
            .is_some_and(|it| *self.partition.get_or_insert_with(|| it.clone()) != *it);
        if !self.merges && line.timestamp_ms.is_some_and(|ms| time::PLAUSIBLE_SECONDS.contains(&ms)) {
            warn(format_args!("a timestamp_ms looks like seconds, but is stored as milliseconds, in 1970"));
        }
        if topics && !self.merges {
            warn(format_args!("records of several topics are merged into one"));
        } else if self.merges && (topics || partitions) {
            warn(format_args!(
                "records of several {} are merged into one partition, in the order of the input; to keep \
                 them apart, dump and import each on its own",
                if topics { "topics" } else { "partitions" }
            ));
        }
        if line.topic.is_some() && !line.is_from_kcat() && line.value.is_none() {
            warn(format_args!(
                "records without a value are imported as tombstones, but rpk also omits empty values; \
                 `kcat -J` keeps the two apart"
            ));
        }
        let has_replacement = || ["\u{fffd}", "\\ufffd"].into_iter().any(|it| fields.json().contains(it));
        if line.topic.is_some() && fields.is_utf8() && has_replacement() {
            warn(format_args!(
                "the dump contains U+FFFD, which rpk and jq write in place of binary data; for binary \
                 records, import the unchanged output of `kcat -J`"
            ));
        }
    }
}

fn trimmed(line: &[u8]) -> &[u8] {
    line.strip_prefix("\u{feff}".as_bytes()).unwrap_or(line).trim_ascii()
}

/// Fails if a line starts as an array, whose items serde would take for the fields in their order.
pub(super) fn refuse_array(start: &[u8]) -> Result<(), String> {
    if !trimmed(start).starts_with(b"[") {
        return Ok(());
    }
    Err("found a JSON array, but JSON Lines has one object on each line: convert an array of records with \
         `jq -c '.[]' FILE`, or store each whole line as a value with --format lines"
        .to_owned())
}

fn explain(line: &[u8], error: &serde_json::Error) -> String {
    let message = error.to_string().replace(" at line 1 ", " at ");
    if error.is_eof() {
        format!(
            "{message}: the input is truncated or pretty-printed; `jq -c . FILE` puts each object on one line"
        )
    } else if message.starts_with("unknown field") {
        format!("{message}; to import each whole line as a value, use --format lines")
    } else if error.is_syntax() {
        let near: Vec<u8> = line.iter().copied().skip(error.column().saturating_sub(10)).take(30).collect();
        let near = String::from_utf8_lossy(&near);
        format!("invalid JSON near `{near}`: {message}; each line must be one object, and end in LF or CRLF")
    } else {
        message
    }
}

#[cfg(test)]
mod tests {
    use thalweg::Header;

    use super::*;

    #[track_caller]
    fn record(line: &str) -> Record {
        Parser::default().parse(line.as_bytes()).unwrap().unwrap()
    }

    #[test]
    fn timestamps_are_milliseconds_or_text() {
        for (fields, want) in [
            (r#""timestamp":1790000000000"#, Some(1_790_000_000_000)),
            (r#""timestamp":1.79e12"#, Some(1_790_000_000_000)),
            (r#""timestamp":1790000000.25"#, Some(1_790_000_000_250)),
            (r#""timestamp":"@1790000000""#, Some(1_790_000_000_000)),
            (r#""timestamp":-1"#, Some(-1)),
            (r#""timestamp":null"#, None),
            (r#""timestamp":"not read","timestamp_ms":1790000000"#, Some(1_790_000_000)),
            (r#""tstype":"create","ts":1790000000"#, Some(1_790_000_000)),
        ] {
            assert_eq!(record(&format!("{{{fields}}}")).timestamp_ms, want, "{fields}");
        }
    }

    #[test]
    fn every_form_of_headers_keeps_order_duplicates_and_nulls() {
        let want = [("b", Some("1")), ("a", None), ("b", Some(""))]
            .map(|(name, value)| Header { name: name.into(), value: value.map(Into::into) });
        for headers in [
            r#"[{"name":"b","value":{"base64":"MQ=="}},{"name":"a"},{"name":"b","value":""}]"#,
            r#"[{"key":"b","value":"1"},{"key":"a","value":null},{"key":"b","value":""}]"#,
            r#"[["b","1"],["a",null],["b",""]]"#,
            r#"{"b":"1","a":null,"b":""}"#,
            r#"["b", "1", "a", null, "b", ""],"broker":1"#,
        ] {
            assert_eq!(record(&format!("{{\"headers\": {headers}}}")).headers, want, "{headers}");
        }
    }

    #[test]
    fn an_object_is_stored_as_written() {
        let object = r#"{"z": 1.10, "id":123456789012345678901234567890,"a":["\u00e9"]}"#;
        assert_eq!(record(&format!("{{\"value\": {object} }}")).value.unwrap(), object);
    }

    #[test]
    fn base64_is_recognized_however_its_name_is_written() {
        assert_eq!(record(r#"{"value":{ "\u0062ase64" : "\/wA=" }}"#).value.unwrap(), &[0xff, 0][..]);
        assert_eq!(record(r#"{"value":{"a":{"base64":"!"}}}"#).value.unwrap(), r#"{"a":{"base64":"!"}}"#);
    }

    #[test]
    fn records_of_any_size_keep_their_bytes_while_later_lines_are_parsed() {
        let mut parser = Parser::default();
        let values = [0, 6, 40_000, 40_000, 70_000, 12].map(|len| format!("{len}\n").repeat(len / 6));
        let lines = values.each_ref().map(|value| serde_json::json!({ "value": value }).to_string());
        let records = lines.map(|line| parser.parse(line.as_bytes()).unwrap().unwrap());
        assert_eq!(records, values.map(Record::new));
    }

    #[test]
    fn ambiguous_and_incomplete_lines_are_refused_with_the_cause() {
        let cases: &[(&[u8], &str)] = &[
            (br#"{"timestamp":1790000000}"#, "looks like seconds"),
            (br#"{"ts":1790000000000000}"#, "looks like microseconds"),
            (br#"{"timestamp":true}"#, "timestamp: "),
            (br#"{"ts":1,"timestamp":2}"#, "both"),
            (br#"{"value":"a","payload":"b"}"#, "both"),
            (br#"{"value":"a","value":"b"}"#, "duplicate"),
            (br#"{"value":[104,105]}"#, "value: expected a string"),
            (br#"{"key":7}"#, "key: expected a string"),
            (br#"{"value":"\ud800"}"#, "escape"),
            (br#"{"value":{"base64":"!"}}"#, "bad base64"),
            (br#"{"value":{"base64":null}}"#, "expected a string"),
            (br#"{"headers":["a=1","b=2"]}"#, "a name and a value"),
            (br#"{"broker":1,"headers":["a","1","b"]}"#, "no value"),
            (br#"{"payload":null,"payload_error":"no schema"}"#, "payload_error"),
            (br#"{"topic":"t","value_size":3}"#, "value_size"),
            (b"{\"value\":\"gr\xf6\xdfe\"}", "not valid UTF-8"),
            (br#"{"value":{"base64":"aGk=","size":2}}"#, "other fields"),
            (br#"[null,"hi",null,1,null,null]"#, "JSON array"),
            (b"{", "pretty-printed"),
            (br#"{"value":NaN}"#, "NaN"),
            (b"% Reached end of topic", "invalid JSON near `% Reached"),
            (b"[]", "JSON array"),
            (b"[{},{},{},{},{},{}]", "JSON array"),
        ];
        for (line, cause) in cases {
            let error = Parser::default().parse(line).unwrap_err();
            assert!(error.contains(cause), "{}: {error}", line.escape_ascii());
        }
    }
}
