//! Reads a Produce request that is too large to keep, so that its producer can be told. A producer whose
//! connection is closed instead sends the same request until its timeout, and shows no reason.

use std::io::{self, ErrorKind};

use bytes::{Buf, BufMut, Bytes};
use kafka_protocol::messages::ApiKey;
use tokio::io::{AsyncRead, AsyncReadExt, BufReader};

use crate::batch::HEADER_BYTES;
use crate::protocol::Api;

/// The most that remains of a request: enough for over 3,000 partitions.
const KEPT_BYTES_MAX: usize = 256 << 10;

/// Reads the request to its end, and returns it with only the header of each batch.
///
/// # Errors
/// `InvalidData` if it is no Produce request of a served version, or has too many partitions.
pub(crate) async fn without_records(request: impl AsyncRead + Unpin) -> io::Result<Bytes> {
    let mut copier = Copier { from: BufReader::new(request), kept: Vec::new(), is_flexible: false };
    let mut start = copier.copy(8).await?;
    let (key, version) = (start.get_i16(), start.get_i16());
    let api = Api::of(key).filter(|api| api.key == ApiKey::Produce && api.served.contains(&version));
    let is_flexible = api.ok_or(ErrorKind::InvalidData)?.is_flexible(version);
    copier.string().await?; // client id, whose length is never compact
    copier.is_flexible = is_flexible;
    copier.tags().await?;
    copier.string().await?; // transactional id
    copier.copy(2 + 4).await?; // acks, timeout
    for _ in 0..copier.length(4).await? {
        copier.string().await?; // topic
        for _ in 0..copier.length(4).await? {
            copier.copy(4).await?; // partition
            copier.records().await?;
            copier.tags().await?;
        }
        copier.tags().await?;
    }
    copier.tags().await?;
    copier.skip(u64::MAX).await?;
    Ok(copier.kept.into())
}

/// Copies fields from a stream to a buffer.
struct Copier<R> {
    from: BufReader<R>,
    kept: Vec<u8>,
    is_flexible: bool,
}

impl<R: AsyncRead + Unpin> Copier<R> {
    async fn copy(&mut self, len: usize) -> io::Result<&[u8]> {
        let at = self.kept.len();
        if at + len > KEPT_BYTES_MAX {
            return Err(ErrorKind::InvalidData.into());
        }
        self.kept.resize(at + len, 0);
        self.from.read_exact(&mut self.kept[at..]).await?;
        Ok(&self.kept[at..])
    }

    /// Discards up to `len` bytes, and returns how many there were.
    async fn skip(&mut self, len: u64) -> io::Result<u64> {
        tokio::io::copy_buf(&mut (&mut self.from).take(len), &mut tokio::io::sink()).await
    }

    async fn varint(&mut self) -> io::Result<usize> {
        let mut value = 0;
        for shift in (0..35).step_by(7) {
            let byte = self.copy(1).await?[0];
            value |= usize::from(byte & 0x7f) << shift;
            if byte < 0x80 {
                return Ok(value);
            }
        }
        Err(ErrorKind::InvalidData.into())
    }

    /// A length or count, which has `width` bytes unless it is compact. 0 for null.
    async fn length(&mut self, width: usize) -> io::Result<usize> {
        match self.is_flexible {
            true => Ok(self.varint().await?.saturating_sub(1)),
            false => Ok(usize::try_from(self.copy(width).await?.get_int(width)).unwrap_or(0)),
        }
    }

    async fn string(&mut self) -> io::Result<()> {
        let len = self.length(2).await?;
        self.copy(len).await.map(drop)
    }

    async fn tags(&mut self) -> io::Result<()> {
        for _ in 0..if self.is_flexible { self.varint().await? } else { 0 } {
            self.varint().await?;
            let len = self.varint().await?;
            self.copy(len).await?;
        }
        Ok(())
    }

    /// Keeps the batch's header, because a refusal must know the sequence numbers of an idempotent producer.
    async fn records(&mut self) -> io::Result<()> {
        const _: () = assert!(HEADER_BYTES + 1 < 0x80, "its compact length is one byte");
        let at = self.kept.len();
        let len = self.length(4).await?;
        let header = len.min(HEADER_BYTES);
        self.kept.truncate(at);
        match self.is_flexible {
            true => self.kept.put_u8(header as u8 + 1),
            false => self.kept.put_u32(header as u32),
        }
        self.copy(header).await?;
        let rest = (len - header) as u64;
        if self.skip(rest).await? == rest { Ok(()) } else { Err(ErrorKind::UnexpectedEof.into()) }
    }
}

#[cfg(test)]
mod tests {
    use kafka_protocol::messages::produce_request::{PartitionProduceData, TopicProduceData};
    use kafka_protocol::messages::{ProduceRequest, RequestHeader};
    use kafka_protocol::protocol::{Encodable, HeaderVersion, StrBytes};

    use super::*;

    /// Two topics with batches of several sizes, of which it has at most `kept` bytes.
    fn request(version: i16, kept: usize) -> Vec<u8> {
        let partitions = (0..).zip([100_000, 0, 5, 300]).map(|(index, len)| {
            let records = Bytes::from_iter((0..kept.min(len)).map(|at| at as u8));
            PartitionProduceData::default().with_index(index).with_records(Some(records))
        });
        let mut topic = TopicProduceData::default().with_partition_data(partitions.collect());
        topic.name.0 = StrBytes::from_static_str("topic");
        topic.unknown_tagged_fields.extend((version >= 9).then(|| (7, Bytes::from_static(b"tag"))));
        let header = RequestHeader::default().with_request_api_version(version);
        let (header, mut frame) = (header.with_client_id(Some("client".into())), Vec::new());
        header.encode(&mut frame, ProduceRequest::header_version(version)).unwrap();
        ProduceRequest::default().with_topic_data(vec![topic; 2]).encode(&mut frame, version).unwrap();
        frame
    }

    #[tokio::test]
    async fn only_the_headers_of_batches_remain_in_every_version() {
        for version in Api::of(0).unwrap().served.clone() {
            let mut whole = request(version, usize::MAX);
            assert_eq!(without_records(&whole[..]).await.unwrap(), request(version, HEADER_BYTES));
            for len in [3, 30, 50_000, whole.len() - 1] {
                assert_eq!(
                    without_records(&whole[..len]).await.unwrap_err().kind(),
                    ErrorKind::UnexpectedEof
                );
            }
            whole[1] = ApiKey::Fetch as u8;
            assert_eq!(without_records(&whole[..]).await.unwrap_err().kind(), ErrorKind::InvalidData);
        }
    }
}
