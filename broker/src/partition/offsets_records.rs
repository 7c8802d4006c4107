//! Translates the broker's records of groups into those of Kafka's `__consumer_offsets`.
//!
//! The source also holds credentials and ACLs. So no stored byte is passed on as it is: a record is parsed
//! and encoded again, or it is left out.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use bytes::{BufMut, Bytes};
use serde::Deserialize;
use thalweg::BatchView;

use crate::batch::BatchBuilder;

/// A key starts with a number that says what the record is.
const OFFSET_KEY: i16 = 1;
const GROUP_KEY: i16 = 2;
/// The last version of both values without tagged fields, which every tool reads.
const VALUE_VERSION: i16 = 3;
/// The only version of an offset that has a time of expiry.
const EXPIRING_VERSION: i16 = 1;

/// The fields of the stored values that Kafka has too: see `docs/internals/format.md`, "Broker metadata".
#[derive(Deserialize)]
struct Committed {
    offset: i64,
    leader_epoch: i32,
    #[serde(default)]
    metadata: String,
    committed_ms: u64,
    expires_ms: Option<u64>,
}

#[derive(Deserialize)]
struct Group {
    generation: i32,
    since_ms: u64,
    protocol_type: Option<String>,
    protocol: Option<String>,
    leader: Option<String>,
    #[serde(default)]
    members: Vec<Member>,
}

#[derive(Deserialize)]
struct Member {
    id: String,
    instance: Option<String>,
    client_id: String,
    client_host: String,
    session_timeout_ms: i32,
    rebalance_timeout_ms: i32,
    metadata: String,
    assignment: String,
}

/// A Kafka batch that covers the same offsets. It may have no records.
pub(super) fn translate(batch: &BatchView) -> Bytes {
    let mut builder = BatchBuilder::new();
    for record in batch.records().map_while(Result::ok) {
        if let Some((key, value)) = record.key().and_then(|key| translate_record(key, record.value())) {
            let offset_delta = (record.offset.0 - batch.base_offset().0) as i32;
            builder.push(offset_delta, record.timestamp_ms, &key, value.as_deref());
        }
    }
    builder.finish(batch.header().offset_span.saturating_sub(1) as i32)
}

fn translate_record(key: &[u8], value: Option<&[u8]>) -> Option<(Vec<u8>, Option<Vec<u8>>)> {
    let mut out = Vec::new();
    let translate_value = match str::from_utf8(key).ok()?.split_once('/')? {
        ("offset", rest) => {
            let (topic, rest) = rest.split_once('/')?;
            let (partition, group) = rest.split_once('/')?;
            out.put_i16(OFFSET_KEY);
            put_string(&mut out, Some(group));
            put_string(&mut out, Some(topic));
            out.put_i32(partition.parse().ok()?);
            offset_value
        }
        ("group", group) => {
            out.put_i16(GROUP_KEY);
            put_string(&mut out, Some(group));
            group_value
        }
        _ => return None,
    };
    match value {
        Some(value) => Some((out, Some(translate_value(value)?))),
        None => Some((out, None)),
    }
}

fn offset_value(json: &[u8]) -> Option<Vec<u8>> {
    let (committed, mut out): (Committed, _) = (serde_json::from_slice(json).ok()?, Vec::new());
    out.put_i16(if committed.expires_ms.is_some() { EXPIRING_VERSION } else { VALUE_VERSION });
    out.put_i64(committed.offset);
    if committed.expires_ms.is_none() {
        out.put_i32(committed.leader_epoch);
    }
    put_string(&mut out, Some(&committed.metadata));
    for time_ms in [committed.committed_ms].into_iter().chain(committed.expires_ms) {
        out.put_i64(i64::try_from(time_ms).unwrap_or(i64::MAX));
    }
    Some(out)
}

fn group_value(json: &[u8]) -> Option<Vec<u8>> {
    let (group, mut out): (Group, _) = (serde_json::from_slice(json).ok()?, Vec::new());
    out.put_i16(VALUE_VERSION);
    put_string(&mut out, Some(group.protocol_type.as_deref().unwrap_or_default()));
    out.put_i32(group.generation);
    put_string(&mut out, group.protocol.as_deref());
    put_string(&mut out, group.leader.as_deref());
    out.put_u64(group.since_ms);
    out.put_i32(group.members.len() as i32);
    for member in &group.members {
        put_string(&mut out, Some(&member.id));
        put_string(&mut out, member.instance.as_deref());
        put_string(&mut out, Some(&member.client_id));
        put_string(&mut out, Some(&member.client_host));
        out.put_i32(member.rebalance_timeout_ms);
        out.put_i32(member.session_timeout_ms);
        for encoded in [&member.metadata, &member.assignment] {
            let bytes = STANDARD.decode(encoded).ok()?;
            out.put_i32(bytes.len() as i32);
            out.put_slice(&bytes);
        }
    }
    Some(out)
}

/// A string that is too long for the format is cut.
fn put_string(out: &mut Vec<u8>, text: Option<&str>) {
    let text = text.map(|text| &text[..text.floor_char_boundary(i16::MAX as usize)]);
    out.put_i16(text.map_or(-1, |text| text.len() as i16));
    out.put_slice(text.unwrap_or_default().as_bytes());
}

#[cfg(test)]
mod tests {
    use super::*;

    fn translated(key: &str, value: Option<&str>) -> Option<(Vec<u8>, Option<Vec<u8>>)> {
        translate_record(key.as_bytes(), value.map(str::as_bytes))
    }

    #[test]
    fn an_offset_has_kafkas_key_and_value() {
        let key = b"\0\x01\0\x03g/1\0\x01t\0\0\0\x07".to_vec();
        let stored = r#"{"offset":5,"leader_epoch":2,"metadata":"m","committed_ms":9}"#;
        let value = b"\0\x03\0\0\0\0\0\0\0\x05\0\0\0\x02\0\x01m\0\0\0\0\0\0\0\x09".to_vec();
        assert_eq!(translated("offset/t/7/g/1", Some(stored)), Some((key.clone(), Some(value))));
        let stored = r#"{"offset":5,"leader_epoch":-1,"committed_ms":9,"expires_ms":10}"#;
        let value = b"\0\x01\0\0\0\0\0\0\0\x05\0\0\0\0\0\0\0\0\0\x09\0\0\0\0\0\0\0\x0a".to_vec();
        assert_eq!(translated("offset/t/7/g/1", Some(stored)), Some((key.clone(), Some(value))));
        assert_eq!(translated("offset/t/7/g/1", None), Some((key, None)));
    }

    #[test]
    fn a_group_has_kafkas_key_and_value() {
        let stored = r#"{"generation":4,"since_ms":9,"protocol_type":"c","protocol":"r",
            "leader":"m","members":[
            {"id":"m","client_id":"i","client_host":"h","session_timeout_ms":6,"rebalance_timeout_ms":7,
             "metadata":"AQ==","assignment":""}]}"#;
        let group = b"\0\x03\0\x01c\0\0\0\x04\0\x01r\0\x01m\0\0\0\0\0\0\0\x09\0\0\0\x01";
        let member = b"\0\x01m\xff\xff\0\x01i\0\x01h\0\0\0\x07\0\0\0\x06\0\0\0\x01\x01\0\0\0\0";
        let wanted = (b"\0\x02\0\x01g".to_vec(), Some([&group[..], member].concat()));
        assert_eq!(translated("group/g", Some(stored)), Some(wanted));
    }

    #[test]
    fn every_other_record_is_left_out() {
        let offset = r#"{"offset":5,"leader_epoch":2,"committed_ms":9}"#;
        for key in
            ["user/offset/t/0/g", "login/secret", "txn/a", "pending-offset/1/t/0/g", "cluster", "offset/t"]
        {
            assert_eq!((translated(key, Some(offset)), translated(key, None)), (None, None), "{key}");
        }
        assert_eq!(translated("group/g", Some(offset)), None);
    }

    #[test]
    fn a_string_that_is_too_long_is_cut_between_characters() {
        let mut out = Vec::new();
        put_string(&mut out, Some(&"ö".repeat(20_000)));
        assert_eq!((&out[..2], out.len()), (&32_766_i16.to_be_bytes()[..], 2 + 32_766));
    }
}
