//! Frames with errors in them, as damaged or hostile clients send them.

use bytes::{BufMut, Bytes, BytesMut};
use thalweg_broker::protocol::{ELEMENTS_MAX, Refused, decode, decoded_bytes_max};

use crate::frames::{damage, frames};

const ROUNDS: u64 = 500;

#[test]
fn no_damaged_request_takes_more_memory_than_stated() {
    let (mut read, mut refused) = (0, 0);
    for golden in frames().iter().filter(|golden| golden.is_request) {
        for seed in 0..ROUNDS {
            let frame = damage(&golden.frame, &mut fastrand::Rng::with_seed(seed));
            let allowed = decoded_bytes_max(frame.len()) as u64;
            let taken = allocation_counter::measure(|| match decode(frame.clone()) {
                Ok(_) => read += 1,
                Err(_) => refused += 1,
            });
            let what = format!("{:?} version {}, seed {seed}", golden.key, golden.version);
            assert!(taken.bytes_max <= allowed, "{what}: {taken:?}, allowed {allowed} B");
        }
    }
    assert!(read > 0 && refused > read, "{read} read, {refused} refused: the damage does not reach far");
}

#[test]
fn five_bytes_cannot_ask_for_gigabytes() {
    // Metadata version 0 about i32::MAX topics.
    let frame = Bytes::from_static(&[0, 3, 0, 0, 0, 0, 0, 1, 0xff, 0xff, 0x7f, 0xff, 0xff, 0xff, 0]);
    let refused = decode(frame).unwrap_err().to_string();
    assert!(refused.contains("`topics` declares 2147483647"), "{refused}");
}

#[test]
fn a_request_with_too_many_elements_is_refused_before_it_is_decoded() {
    let about = |topics: usize| {
        let mut frame = BytesMut::from(&b"\0\x03\0\0\0\0\0\x01\xff\xff"[..]); // Metadata version 0
        frame.put_i32(topics as i32);
        frame.put_bytes(0, 2 * topics);
        frame.freeze()
    };
    let (most, more) = (about(ELEMENTS_MAX), about(ELEMENTS_MAX + 1));
    let allowed = decoded_bytes_max(most.len()) as u64;
    let taken = allocation_counter::measure(|| assert!(decode(most).is_ok()));
    assert!(taken.bytes_max <= allowed, "{taken:?}, allowed {allowed} B");
    let taken =
        allocation_counter::measure(|| assert!(matches!(decode(more), Err(Refused::TooLarge { .. }))));
    assert!(taken.bytes_max < 1_024, "{taken:?}");
}
