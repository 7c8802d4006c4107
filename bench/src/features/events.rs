//! Generated records that shrink about as real ones do. Each function makes the `nth` event from random bits.

use crate::peers::split_mix;

/// Far more than a codec's window, so that an input may repeat these bytes.
const STREAM_BYTES: usize = 8 << 20;

pub(super) fn generate(event: fn(u64, u64) -> Vec<u8>) -> Vec<u8> {
    let mut state = 0;
    (0..).flat_map(|nth| event(nth, split_mix(&mut state))).take(STREAM_BYTES).collect()
}

/// A line of a service's log, of about 430 bytes. Several lines share a request, and many an instance.
pub(super) fn json(nth: u64, bits: u64) -> Vec<u8> {
    const STEPS: [(&str, &str); 6] = [
        ("api.server", "GET /v2/servers/detail HTTP/1.1 has been served from the regional database"),
        ("compute.manager", "During the synchronization of power states, the instance has a pending task"),
        ("compute.claims", "Attempting a claim of 2048 MB of memory, 20 GB of disk and 1 virtual CPU"),
        ("image.cache", "The base image is in use on this node, and on no other that shares its storage"),
        ("network.ports", "Received the external event network-vif-plugged for the primary interface"),
        ("scheduler.hosts", "Successfully synced the instances from the host, and updated its resources"),
    ];
    let id = |mut of: u64| format!("{:016x}{:016x}", split_mix(&mut of), split_mix(&mut of));
    let (component, message) = STEPS[(bits % 16).saturating_sub(10) as usize];
    let (request, instance, project) = (id(nth / 2), id(!(nth / 40)), id(bits >> 4 & 1));
    let (ms, host, client) = (nth * 250 + (bits >> 8) % 250, bits >> 16 & 1, bits >> 20 & 127);
    let (bytes, us) = (1800 + (bits >> 28 & 255), bits >> 44);
    let (hour, minute, second) = (ms / 3_600_000, ms / 60_000 % 60, ms / 1000 % 60);
    let fields = [
        format!(r#""time":"2026-05-16T{hour:02}:{minute:02}:{second:02}.{:03}Z","level":"INFO""#, ms % 1000),
        format!(r#""host":"compute-{host}.example.org","component":"{component}","request":"{request}""#),
        format!(r#""project":"{project}","instance":"{instance}","message":"{message}""#),
        format!(r#""client":"10.11.21.{client}","status":200,"response_bytes":{bytes},"duration_us":{us}"#),
    ];
    format!("{{{}}}", fields.join(",")).into_bytes()
}

/// A trade's time in microseconds, symbol, price and size. With its number, it has 40 bytes.
pub(super) fn tick(nth: u64, bits: u64) -> Vec<u8> {
    let symbol = bits % 16;
    let time = 1_700_000_000_000_000 + nth * 1024 + (bits >> 8) % 1024;
    let price = 10_000 * (symbol + 1) + nth / 1000 % 100 + (bits >> 20) % 32;
    [time, symbol, price, 100 * (1 + (bits >> 28) % 16)].into_iter().flat_map(u64::to_le_bytes).collect()
}

pub(super) fn noise(_: u64, bits: u64) -> Vec<u8> {
    bits.to_le_bytes().into()
}
