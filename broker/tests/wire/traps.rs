//! What a broker easily gets wrong on the wire. Search this crate for "Pitfall:" to find more such tests.

use std::ops::RangeInclusive;

use bytes::{Buf, BufMut, Bytes, BytesMut};
use kafka_protocol::messages::{
    ApiKey, ApiVersionsResponse, FetchResponse, ProduceResponse, RequestKind, ResponseKind,
};
use kafka_protocol::protocol::{Decodable, StrBytes};
use thalweg_broker::protocol::{
    APIS, Api, ProduceAnswer, ProducedPartition, ProducedTopic, Refused, api_versions, decode, encode,
    encode_produce,
};

fn advertised(key: i16) -> RangeInclusive<i16> {
    Api::of(key).unwrap().advertised.clone()
}

/// A frame with this header, version 1, and body.
fn frame(key: ApiKey, version: i16, body: &[u8]) -> Bytes {
    let mut frame = BytesMut::new();
    frame.put_i16(key as i16);
    frame.put_i16(version);
    frame.put_i32(7);
    frame.put_i16(-1);
    frame.put_slice(body);
    frame.freeze()
}

/// What a refused request is answered, behind length and number.
#[track_caller]
fn answer(frame: Bytes) -> Bytes {
    let mut answer = decode(frame).unwrap_err().answer().expect("an answer");
    assert_eq!(answer.get_i32() as usize, answer.len());
    assert_eq!(answer.get_i32(), 7);
    answer
}

/// Pitfall: the ApiVersions response header never has tagged fields, although newer bodies do.
#[test]
fn the_header_of_api_versions_has_no_tagged_fields_in_any_version() {
    for version in advertised(18) {
        let response = ResponseKind::ApiVersions(api_versions().with_error_code(0x1234));
        let mut frame = encode(7, ApiKey::ApiVersions, version, &response).unwrap();
        frame.advance(8);
        assert_eq!(frame.get_i16(), 0x1234, "version {version}");
    }
}

/// Pitfall: an unknown ApiVersions version needs a version 0 response, and the connection must stay open.
#[test]
fn an_unknown_version_of_api_versions_is_answered_in_version_0() {
    let mut answer = answer(frame(ApiKey::ApiVersions, 99, &[]));
    let response = ApiVersionsResponse::decode(&mut answer, 0).unwrap();
    assert!(answer.is_empty());
    assert_eq!(response.error_code, 35);
    let [range] = &response.api_keys[..] else { panic!("one range, not {:?}", response.api_keys) };
    assert_eq!((range.api_key, range.min_version, range.max_version), (18, 0, 4));
}

/// Pitfall: only the first eight bytes of a request with an unknown version may be parsed.
#[test]
fn a_version_is_judged_before_anything_behind_it_is_read() {
    answer(Bytes::from_static(&[0, 18, 0, 9, 0, 0, 0, 7])); // nothing behind
    answer(Bytes::from_static(&[0, 18, 0, 9, 0, 0, 0, 7, 0x80, 0, 0xff, 0xff])); // nonsense
}

/// Pitfall: the client id has a non-compact length even in flexible headers.
#[test]
fn the_client_id_of_a_flexible_header_has_a_plain_length() {
    let request = decode(Bytes::from_static(b"\0\x12\0\x03\0\0\0\x07\0\x02ab\0\x02c\x02d\0")).unwrap();
    assert_eq!(request.client_id.as_deref(), Some("ab"));
    let RequestKind::ApiVersions(body) = request.body else { panic!("{:?}", request.body) };
    assert_eq!((&*body.client_software_name, &*body.client_software_version), ("c", "d"));
}

/// Pitfall: librdkafka silently sends uncompressed records unless Produce is advertised from version 0,
/// though old versions get an error.
#[test]
fn produce_is_advertised_from_version_0() {
    assert_eq!(advertised(0), 0..=12);
    let told = api_versions().api_keys.into_iter().find(|api| api.api_key == 0).unwrap();
    assert_eq!((told.min_version, told.max_version), (0, 12));
}

#[test]
fn a_produce_request_before_version_3_is_told_why_not() {
    // acks 1, timeout 9, topic `t` with partitions 3 (two bytes of records) and 4 (null)
    let body = b"\0\x01\0\0\0\x09\0\0\0\x01\0\x01t\0\0\0\x02\0\0\0\x03\0\0\0\x02xy\0\0\0\x04\xff\xff\xff\xff";
    for version in 0..3 {
        let mut wanted = BytesMut::from(&b"\0\0\0\x01\0\x01t\0\0\0\x02"[..]);
        for partition in [3, 4] {
            wanted.put_i32(partition);
            wanted.put_i16(35);
            wanted.put_i64(-1);
            wanted.put_bytes(0xff, if version >= 2 { 8 } else { 0 });
        }
        wanted.put_bytes(0, if version >= 1 { 4 } else { 0 });
        assert_eq!(answer(frame(ApiKey::Produce, version, body)), wanted, "version {version}");
    }
    let unheard = frame(ApiKey::Produce, 2, b"\0\0\0\0\0\x09\0\0\0\0");
    assert!(decode(unheard).unwrap_err().answer().is_none(), "acks=0 waits for no answer");
}

/// Source: librdkafka, `src/rdkafka_feature.c`. It wants one version of each range.
/// Pitfall: librdkafka disables groups, codecs or idempotence if one old API version is missing.
#[test]
fn librdkafka_finds_every_feature() {
    type Need = (i16, RangeInclusive<i16>);
    let features: &[(&str, &[Need])] = &[
        ("message format 2", &[(0, 3..=3), (1, 4..=4)]),
        ("zstd", &[(0, 7..=7), (1, 10..=10)]),
        ("lz4", &[(10, 0..=0)]),
        ("offsets by time", &[(2, 1..=1)]),
        (
            "groups",
            &[(10, 0..=0), (8, 1..=2), (9, 1..=1), (11, 0..=0), (14, 0..=0), (12, 0..=0), (13, 0..=0)],
        ),
        ("idempotence", &[(22, 0..=0)]),
        ("SASL", &[(17, 0..=0), (17, 1..=1), (36, 0..=1)]),
    ];
    for (feature, needs) in features {
        for (key, versions) in *needs {
            let ours = advertised(*key);
            let overlap = ours.start() <= versions.end() && versions.start() <= ours.end();
            assert!(overlap, "{feature}: API {key}, versions {versions:?}, ours are {ours:?}");
        }
    }
}

/// Pitfall: librdkafka 2.6.0 sends Fetch version 12 whatever is advertised.
#[test]
fn fetch_version_12_is_served_which_librdkafka_2_6_0_sends_in_any_case() {
    assert!(Api::of(1).unwrap().served.contains(&12));
}

/// Pitfall: until 2025, Sarama sent its configured versions without negotiating. Source: IBM/sarama, with its
/// default `Version`, 2.8.
#[test]
fn sarama_finds_every_version_that_it_sends_unasked() {
    let sent = "Produce 9, Fetch 12, ListOffsets 6, Metadata 11, OffsetCommit 8, OffsetFetch 7, \
        FindCoordinator 3, JoinGroup 7, Heartbeat 4, LeaveGroup 4, SyncGroup 5, DescribeGroups 5, \
        ListGroups 4, SaslHandshake 1, SaslAuthenticate 2, ApiVersions 3, CreateTopics 7, DeleteTopics 6, \
        DeleteRecords 2, CreatePartitions 3, InitProducerId 4, DescribeAcls 2, CreateAcls 2, DeleteAcls 2, \
        DescribeConfigs 4, AlterConfigs 2, IncrementalAlterConfigs 1, DescribeLogDirs 2, DeleteGroups 2, \
        OffsetDelete 0";
    for request in sent.split(", ") {
        let (name, version) = request.split_once(' ').unwrap();
        let api = APIS.iter().find(|api| api.name == name).expect(request);
        assert!(api.served.contains(&version.parse().unwrap()), "{request}");
    }
}

/// Pitfall: kafka-python infers the broker's age from API versions, and may choose an old message format.
#[test]
fn kafka_python_takes_the_broker_for_a_recent_one() {
    assert!(advertised(29).contains(&2), "DescribeAcls 2 means Kafka 2.5 to it");
    assert!(advertised(0).contains(&8), "Produce 8 means Kafka 2.4 to it");
}

/// Pitfall: from version 8, Produce responses carry per-record errors.
#[test]
fn produce_responses_tell_what_is_wrong_with_records_from_version_8() {
    let message = Some(StrBytes::from_static_str("every record needs a key"));
    let refused = ProducedPartition { error: 87, message: message.clone(), ..ProducedPartition::default() };
    let topic = ProducedTopic { partitions: vec![refused], ..ProducedTopic::default() };
    let answer = ProduceAnswer { topics: vec![topic], throttle_ms: 0 };
    for version in 8..=11 {
        let mut frame = encode_produce(7, version, &answer).unwrap();
        frame.advance(if version >= 9 { 9 } else { 8 });
        let read = ProduceResponse::decode(&mut frame, version).unwrap();
        let partition = &read.responses[0].partition_responses[0];
        assert_eq!((partition.error_code, &partition.error_message), (87, &message), "version {version}");
        assert!(partition.record_errors.is_empty() && frame.is_empty(), "version {version}");
    }
}

/// Pitfall: a null list has length -1, which must not be used as a count.
#[test]
fn null_lists_are_null_and_never_a_length() {
    let topics = |frame| match decode(frame).unwrap().body {
        RequestKind::Metadata(body) => body.topics.map(|topics| topics.len()),
        other => panic!("{other:?}"),
    };
    assert_eq!(topics(frame(ApiKey::Metadata, 1, b"\xff\xff\xff\xff")), None);
    assert_eq!(topics(frame(ApiKey::Metadata, 1, b"\0\0\0\0")), Some(0));
    assert_eq!(topics(frame(ApiKey::Metadata, 9, b"\0\0\0\0\0\0")), None);
    let nonsense = decode(frame(ApiKey::CreateTopics, 2, b"\xff\xff\xff\xff\0\0\0\0\0"));
    assert!(matches!(nonsense, Err(Refused::Malformed { .. })), "{nonsense:?}");
}

/// Pitfall: Java 4 clients change their transaction protocol if a feature is announced, and older ones reject
/// a range from 0.
#[test]
fn everything_that_kip_890_needs_is_advertised_together() {
    // Produce, InitProducerId, EndTxn and TxnOffsetCommit
    for (key, version) in [(0, 12), (22, 5), (26, 5), (28, 5)] {
        assert!(advertised(key).contains(&version), "API {key}");
    }
    let finalized = api_versions().finalized_features;
    assert!(finalized.iter().any(|it| &*it.name == "transaction.version" && it.max_version_level == 2));
}

/// Pitfall: partial support for the KIP-848 protocol makes clients hang.
#[test]
fn the_consumer_protocol_is_advertised_with_the_versions_that_it_needs() {
    // ConsumerGroupHeartbeat and ConsumerGroupDescribe; member epochs in offsets; group types; topic ids.
    for (key, version) in [(68, 0), (68, 1), (69, 0), (69, 1), (8, 9), (9, 9), (16, 5), (3, 12)] {
        assert!(advertised(key).contains(&version), "API {key} version {version}");
    }
}

#[test]
fn no_feature_has_a_range_from_zero_which_older_java_clients_refuse() {
    let supported = api_versions().supported_features;
    assert!(!supported.is_empty() && supported.iter().all(|feature| feature.min_version > 0));
}

#[test]
fn a_version_above_ours_is_answered_where_the_codec_has_a_place_for_it() {
    let mut answer = answer(frame(ApiKey::Fetch, 17, &[]));
    assert_eq!(answer.get_u8(), 0, "no tagged fields in the header");
    assert_eq!(FetchResponse::decode(&mut answer, 17).unwrap().error_code, 35);
    assert!(decode(frame(ApiKey::Metadata, 99, &[])).unwrap_err().answer().is_none());
    assert!(decode(frame(ApiKey::Heartbeat, 99, &[])).unwrap_err().answer().is_none());
}
