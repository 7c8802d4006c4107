//! Frames that another codec wrote: `frames.py` says how. And what becomes of them on a bad way.

use bytes::Bytes;
use kafka_protocol::messages::ApiKey;

/// One frame without its length in front.
pub(crate) struct Golden {
    pub(crate) key: ApiKey,
    pub(crate) version: i16,
    pub(crate) is_request: bool,
    pub(crate) frame: Bytes,
}

pub(crate) fn frames() -> Vec<Golden> {
    include_str!("golden/frames.txt").lines().map(parse).collect()
}

pub(crate) fn parse(line: &str) -> Golden {
    let [key, version, direction, hex] = line.split(' ').collect::<Vec<_>>()[..] else {
        panic!("not a golden frame: {line}");
    };
    let byte = |at| u8::from_str_radix(&hex[at..at + 2], 16).unwrap();
    Golden {
        key: ApiKey::try_from(key.parse::<i16>().unwrap()).unwrap(),
        version: version.parse().unwrap(),
        is_request: direction == "request",
        frame: (0..hex.len()).step_by(2).map(byte).collect(),
    }
}

/// Puts one to three errors somewhere behind key and version.
pub(crate) fn damage(frame: &[u8], random: &mut fastrand::Rng) -> Bytes {
    let mut frame = frame.to_vec();
    for _ in 0..random.usize(1..4) {
        let at = random.usize(4..frame.len().max(5));
        let put: &[u8] = match random.u8(..8) {
            0 => &[0x7f, 0xff, 0xff, 0xff],                // i32::MAX
            1 => &[0xff, 0xff, 0xff, 0xff, 0x0f],          // the largest compact length
            2 => &[0xff; 10],                              // one that never ends
            3 => &[0x80, 0x80, 0x80, 0x80, 0x80, 0x80, 0], // zero, at length
            4 => &[0x80, 0, 0, 0],                         // i32::MIN
            5 => {
                frame.truncate(at);
                continue;
            }
            _ => {
                frame.get_mut(at).into_iter().for_each(|byte| *byte ^= 1 << random.u8(..8));
                continue;
            }
        };
        let replaced = if random.bool() { put.len() } else { 0 };
        let at = at.min(frame.len());
        let until = (at + replaced).min(frame.len());
        frame.splice(at..until, put.iter().copied());
    }
    frame.into()
}
