//! Frames as bytes: the two addresses, then one message after the other, each in postcard's encoding.

use crate::replication::frame::{Address, Frame, Message};

/// A frame is sent in parts of about this size, so that its receiver needs little memory.
const PART_BYTES: usize = 1 << 20;
/// The most messages in one part. A decoded message is much larger than a short encoded one.
const MESSAGES_MAX: usize = 16_384;

impl Frame {
    /// Encodes the frame as one or more frames. Each starts with `prefix`.
    pub(crate) fn encode(&self, prefix: &[u8]) -> Vec<Vec<u8>> {
        let (mut parts, mut messages) = (Vec::new(), self.messages.iter().peekable());
        while messages.peek().is_some() {
            let (mut part, mut count) = (prefix.to_vec(), 0);
            append(&(self.from, self.to), &mut part);
            while let Some(message) = messages.next_if(|_| part.len() < PART_BYTES && count < MESSAGES_MAX) {
                append(message, &mut part);
                count += 1;
            }
            parts.push(part);
        }
        parts
    }

    /// Decodes one part, without its prefix, and verifies the checksums of its batches.
    pub(crate) fn decode(bytes: &[u8]) -> Result<Frame, String> {
        let malformed = |error| format!("a replication frame is malformed: {error:?}");
        let ((from, to), mut rest) =
            postcard::take_from_bytes::<(Address, Address)>(bytes).map_err(malformed)?;
        let mut messages = Vec::new();
        while !rest.is_empty() {
            if messages.len() == MESSAGES_MAX {
                return Err(format!("a replication frame has more than {MESSAGES_MAX} messages"));
            }
            let message: Message;
            (message, rest) = postcard::take_from_bytes(rest).map_err(malformed)?;
            messages.push(message);
        }
        Ok(Frame::new(from, to, messages))
    }
}

fn append(value: &impl serde::Serialize, out: &mut Vec<u8>) {
    postcard::to_extend(value, out).expect("messages have no sequence of unknown length");
}

/// A batch travels as the engine stores it.
pub(super) mod batch {
    use serde::de::Error;
    use serde::{Deserialize, Deserializer, Serializer};
    use thalweg::BatchView;

    pub(crate) fn serialize<S: Serializer>(batch: &BatchView, to: S) -> Result<S::Ok, S::Error> {
        to.serialize_bytes(batch.bytes())
    }

    pub(crate) fn deserialize<'de, D: Deserializer<'de>>(from: D) -> Result<BatchView, D::Error> {
        BatchView::read(<&[u8]>::deserialize(from)?).map_err(D::Error::custom)
    }
}

#[cfg(test)]
mod tests {
    use thalweg::{LeaderEpoch, Offset};

    use super::*;
    use crate::image::PartitionKey;
    use crate::messages::Lane;
    use crate::peer::{golden, wire};
    use crate::replication::frame::{Body, Handshake};

    #[tokio::test]
    async fn replication_reads_and_writes_the_golden_frames() {
        golden::check_variants::<Body>("replication");
        for (bytes, meaning) in golden::frames("replication") {
            let payload = wire::receive(&mut &bytes[..], bytes.len()).await.unwrap();
            let lane = [Lane::Metadata, Lane::Data].into_iter().find(|it| *it as u8 == payload[0]).unwrap();
            let frame = Frame::decode(&payload[1..]).unwrap();
            assert_eq!(golden::json(&(format!("{lane:?}"), frame.from, frame.to, &frame.messages)), meaning);
            let prefix = [&[0; wire::HEADER_BYTES][..], &[lane as u8]].concat();
            golden::check_sent(frame.encode(&prefix).concat(), &bytes, meaning).await;
        }
    }

    #[test]
    fn a_frame_has_the_documented_bytes() {
        let (epoch, start, end) = (LeaderEpoch(3), Offset(5), Offset(300));
        let handshake = Handshake { number: 1, log_start: start, log_end: end, epochs: vec![(epoch, start)] };
        let bodies: [(Body, &[u8]); 5] = [
            (Body::Handshake(handshake), &[0, 1, 5, 0xac, 2, 1, 3, 5]),
            (Body::Gap { start, end, epoch }, &[2, 5, 0xac, 2, 3]),
            (Body::Reset(start), &[3, 5]),
            (Body::Commit(start), &[4, 5]),
            (Body::Ack { handshake: 1, flushed: start }, &[5, 1, 5]),
        ];
        let (from, to) = (Address { node: 1, incarnation: 7 }, Address { node: 2, incarnation: 8 });
        for (body, bytes) in bodies {
            let frame = Frame::new(from, to, vec![Message { key: PartitionKey::new(9, 6), epoch, body }]);
            assert_eq!(frame.encode(&[]), [[&[2, 7, 4, 8, 9, 6, 3], bytes].concat()]);
        }
    }

    #[test]
    fn a_long_frame_is_split_and_no_prefix_of_a_part_panics() {
        let address = Address { node: 1, incarnation: 2 };
        let message = |index| {
            let (key, body) = (PartitionKey::new(7, index), Body::Commit(Offset(9)));
            Message { key, epoch: LeaderEpoch(1), body }
        };
        let frame = Frame::new(address, address, (0..20_000).map(message).collect());
        let parts = frame.encode(&[]);
        let counts: Vec<_> = parts.iter().map(|part| Frame::decode(part).unwrap().messages.len()).collect();
        assert_eq!(counts, [MESSAGES_MAX, 20_000 - MESSAGES_MAX]);
        assert!((0..100).any(|end| Frame::decode(&parts[0][..end]).is_err()));
        let too_long = [&parts[0][..], &parts[1][4..]].concat();
        assert!(Frame::decode(&too_long).unwrap_err().contains("more than"));
    }
}
