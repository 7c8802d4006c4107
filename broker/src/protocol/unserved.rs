//! Answers to versions that are not served, where a client would understand one.

use bytes::{Buf, BufMut, Bytes, BytesMut};
use kafka_protocol::error::ResponseError::UnsupportedVersion;
use kafka_protocol::messages::{
    ApiKey, ApiVersionsResponse, DescribeLogDirsResponse, FetchResponse, InitProducerIdResponse,
    ListGroupsResponse, ResponseKind,
};

use super::apis::{Api, advertise};
use super::{bounds, request, response};

/// A whole frame with error 35, or none if the connection is better closed. `rest` is the frame behind its
/// first eight bytes.
pub(super) fn answer(api: &Api, version: i16, correlation_id: i32, rest: Bytes) -> Option<Bytes> {
    let code = UnsupportedVersion.code();
    let body = match api.key {
        // Version 0 is what a client of any age can read; it asks again with what it finds there (KIP-511).
        ApiKey::ApiVersions => {
            let range = ApiVersionsResponse::default().with_api_keys(vec![advertise(api)]);
            let body = ResponseKind::ApiVersions(range.with_error_code(code));
            return response::encode(correlation_id, api.key, 0, &body).ok();
        }
        ApiKey::Produce if (0..3).contains(&version) => return produce(api, version, correlation_id, rest),
        ApiKey::Fetch => ResponseKind::Fetch(FetchResponse::default().with_error_code(code)),
        ApiKey::InitProducerId => {
            ResponseKind::InitProducerId(InitProducerIdResponse::default().with_error_code(code))
        }
        ApiKey::ListGroups => ResponseKind::ListGroups(ListGroupsResponse::default().with_error_code(code)),
        ApiKey::DescribeLogDirs => {
            ResponseKind::DescribeLogDirs(DescribeLogDirsResponse::default().with_error_code(code))
        }
        _ => return None,
    };
    // The codec knows some versions above ours; it refuses all others.
    response::encode(correlation_id, api.key, version, &body).ok()
}

/// Error 35 for every partition of a Produce request in a version before 3. Those versions are advertised,
/// and a client that was told to use them shall read why it cannot.
fn produce(api: &Api, version: i16, correlation_id: i32, mut rest: Bytes) -> Option<Bytes> {
    request::client_id(&mut rest)?;
    bounds::check(api, version, &rest).ok()?; // so that no read below can pass the end
    let acks = rest.get_i16();
    if acks == 0 {
        return None; // nobody waits for an answer
    }
    rest.advance(4);
    let mut out = BytesMut::new();
    out.put_i32(0);
    out.put_i32(correlation_id);
    let topics = rest.get_i32().max(0);
    out.put_i32(topics);
    for _ in 0..topics {
        let name = rest.get_i16().max(0);
        out.put_i16(name);
        out.put(rest.split_to(name.unsigned_abs().into()));
        let partitions = rest.get_i32().max(0);
        out.put_i32(partitions);
        for _ in 0..partitions {
            out.put_i32(rest.get_i32());
            out.put_i16(UnsupportedVersion.code());
            out.put_i64(-1); // base offset
            if version >= 2 {
                out.put_i64(-1); // log append time
            }
            let records = rest.get_i32().max(0);
            rest.advance(records.unsigned_abs() as usize);
        }
    }
    if version >= 1 {
        out.put_i32(0); // throttle time
    }
    response::put_length(&mut out, 0, api.key, version).ok()?;
    Some(out.freeze())
}
