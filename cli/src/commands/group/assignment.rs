//! What a member of a group has to read, as its leader told it.

use serde::Serialize;

/// Partitions of one topic.
#[derive(Debug, PartialEq, Eq, Serialize)]
pub(super) struct Assigned {
    pub(super) topic: String,
    pub(super) partitions: Vec<i32>,
}

/// Reads the bytes of an assignment; none if they are not of the kind that consumers use. Connect, for one,
/// has its own. They come from another client, so nothing in them is believed.
///
/// | bytes | field | meaning (big-endian)        |
/// |-------|-------|-----------------------------|
/// | 2     |       | version                     |
/// | 4     |       | topics, then for each:      |
/// | 2     |       | length of the name, and it  |
/// | 4     |       | partitions, 4 bytes for each|
///
/// Source: `ConsumerProtocolAssignment` in Kafka's protocol; later versions only add behind this.
pub(super) fn read(bytes: &[u8]) -> Option<Vec<Assigned>> {
    let mut rest = bytes.get(2..)?;
    let topics = count(&mut rest)?;
    let topic = |_| {
        let len = u16::from_be_bytes(*take(&mut rest, 2)?.first_chunk()?);
        let topic = std::str::from_utf8(take(&mut rest, len.into())?).ok()?.to_owned();
        let count = count(&mut rest)?;
        let (partitions, _) = take(&mut rest, count.checked_mul(4)?)?.as_chunks();
        Some(Assigned { topic, partitions: partitions.iter().copied().map(i32::from_be_bytes).collect() })
    };
    (0..topics).map(topic).collect()
}

fn take<'a>(rest: &mut &'a [u8], len: usize) -> Option<&'a [u8]> {
    let (taken, behind) = rest.split_at_checked(len)?;
    *rest = behind;
    Some(taken)
}

fn count(rest: &mut &[u8]) -> Option<usize> {
    usize::try_from(i32::from_be_bytes(*take(rest, 4)?.first_chunk()?)).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_assignment_is_read_and_nothing_else_is_taken_for_one() {
        let bytes = b"\0\x03\0\0\0\x01\0\x01t\0\0\0\x02\0\0\0\0\0\0\0\x05\xff\xff\xff\xff";
        assert_eq!(read(bytes), Some(vec![Assigned { topic: "t".to_owned(), partitions: vec![0, 5] }]));
        assert_eq!(read(b"\0\0\0\0\0\0"), Some(Vec::new()));
        assert_eq!(read(&bytes[..20]), None);
        assert_eq!(read(b"\0\0\x7f\xff\xff\xff"), None);
        assert_eq!(read(b"\0\0\0\0\0\x01\0\x01t\x7f\xff\xff\xff"), None);
        assert_eq!(read(b""), None);
    }
}
