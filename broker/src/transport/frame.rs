//! Reads length-prefixed requests. A length alone reserves no memory: the client must first send the request,
//! or the start of a large one.
//!
//! A request cannot be read a second time, so it holds its memory while it arrives. A client that was slow to
//! send its start, or the previous large request, first waits for a share of the memory for slow clients.

use std::cell::RefCell;
use std::future::{pending, poll_fn};
use std::pin::Pin;
use std::task::{Poll, ready};
use std::time::Instant;

use bytes::{Buf, BufMut, Bytes, BytesMut};
use thalweg_io::AlignedBuf;
use tokio::io::{AsyncRead, AsyncReadExt, ReadBuf};

use crate::transport::oversized;
use crate::transport::pool::{Held, Pool};
use crate::transport::progress::{Progress, is_slow};
use crate::transport::queue::{OVERHEAD_BYTES, Turn};

/// Without a memory permit, a connection may hold this much of a partial request, and as much for its first
/// request in flight. With 20,000 connections that is 2.6 GB at worst.
const SMALL_BYTES: usize = 64 << 10;
/// Most that the buffer grows ahead of what has arrived.
const AHEAD_BYTES: usize = 1 << 20;

thread_local! {
    /// Reads without a permit go here first, so that an idle connection needs no buffer of its own.
    static SCRATCH: RefCell<Vec<u8>> = RefCell::new(vec![0; SMALL_BYTES]);
}

/// Why no further request can be read from a connection.
#[derive(Debug, thiserror::Error)]
pub(crate) enum FrameError {
    /// The length prefix is not positive, or exceeds the limit.
    #[error("a request of {len} bytes is not within 1 to {limit} bytes: {}", likely_cause(*len))]
    Length { len: i32, limit: u32 },
    /// The connection ended in the middle of a request.
    #[error("the connection ended in the middle of a request")]
    Truncated,
    /// The connection is broken.
    #[error(transparent)]
    Io(#[from] std::io::Error),
}

/// What a client probably did if its first four bytes read as this length.
fn likely_cause(len: i32) -> &'static str {
    match &len.to_be_bytes() {
        [0x16, 0x03, ..] => "the client uses TLS, and this listener does not",
        b"GET " | b"POST" | b"HEAD" | b"PUT " => "the client uses HTTP, and this is the Kafka port",
        _ => {
            "see limits.frame_bytes_max, or limits.unauthenticated_frame_bytes_max before authentication; \
              a memory limit lowers the first"
        }
    }
}

/// A request's bytes, and the permit to keep them in memory.
pub(crate) struct Frame {
    /// Without the length in front.
    pub bytes: Bytes,
    /// Released when the response is ready.
    pub permit: Held,
    /// The size of a Produce request whose records were [discarded](FrameReader::discard_records).
    pub oversized: Option<u32>,
}

/// The result of [`FrameReader::next`].
pub(crate) enum ReadEvent {
    /// A request.
    Complete(Frame),
    /// No request is complete yet, but [`FrameReader::partial_since`] may have changed, and with it the
    /// deadline.
    Partial,
    /// The next request has this size, which is over the limit. No earlier one is in flight.
    Oversized(u32),
    /// The client has closed the connection.
    End,
}

/// A large request that is still arriving. Its buffer is pooled: an allocator returns large blocks to the
/// kernel, and faulting them in again takes longer than filling them.
struct LargeFrame {
    buffer: AlignedBuf,
    filled: usize,
    frame_len: usize,
}

impl LargeFrame {
    /// A buffer for `frame_len` bytes that starts with `prefix`.
    fn new(prefix: &[u8], frame_len: usize) -> LargeFrame {
        let mut buffer = AlignedBuf::to_fill(frame_len);
        buffer[..prefix.len()].copy_from_slice(prefix);
        LargeFrame { buffer, filled: prefix.len(), frame_len }
    }

    /// Reads the rest of the request. Cancel safe.
    async fn fill(
        &mut self,
        stream: &mut (impl AsyncRead + Unpin),
        progress: &mut Progress,
    ) -> Result<(), FrameError> {
        while self.filled < self.frame_len {
            match stream.read(&mut self.buffer[self.filled..self.frame_len]).await? {
                0 => return Err(FrameError::Truncated),
                read => {
                    self.filled += read;
                    progress.add(read);
                }
            }
        }
        Ok(())
    }
}

impl AsRef<[u8]> for LargeFrame {
    /// Only the bytes received: the rest of a pooled buffer has data from its earlier uses.
    fn as_ref(&self) -> &[u8] {
        &self.buffer[..self.filled]
    }
}

/// Assembles requests from a stream. [`next`](Self::next) is cancel safe.
pub(crate) struct FrameReader {
    buffer: BytesMut,
    /// While there is one, `buffer` is empty.
    large: Option<LargeFrame>,
    permit: Option<Held>,
    memory: Pool,
    /// Held until the request has arrived.
    slow_permit: Option<Held>,
    slow_memory: Pool,
    is_slow: bool,
    /// A request over the limit is [reported](ReadEvent::Oversized) up to this size, and then is an error.
    oversized_max: u32,
    progress: Progress,
    /// Whether a request waits for a permit.
    awaits_permit: bool,
    partial_since: Option<Instant>,
}

impl FrameReader {
    /// Takes permits for requests from `memory`, and for those of a slow client from `slow_memory` too.
    pub(crate) fn new(memory: Pool, slow_memory: Pool, oversized_max: u32) -> FrameReader {
        FrameReader {
            buffer: BytesMut::new(),
            large: None,
            permit: None,
            memory,
            slow_permit: None,
            slow_memory,
            is_slow: false,
            oversized_max,
            progress: Progress::default(),
            awaits_permit: false,
            partial_since: None,
        }
    }

    /// Since when the reader has waited for the rest of a partial request. None while it waits for a permit.
    pub(crate) fn partial_since(&self) -> Option<Instant> {
        self.partial_since
    }

    /// The time from which the client counts as stalled in its partial request.
    pub(crate) fn stalls_at(&self) -> Option<Instant> {
        self.partial_since.map(|since| self.progress.stalls_at(since))
    }

    pub(crate) fn has_permit(&self) -> bool {
        self.permit.is_some()
    }

    /// Whether others wait for the memory of its partial request.
    pub(crate) fn is_wanted(&self) -> bool {
        (self.has_permit() && self.memory.is_wanted())
            || (self.slow_permit.is_some() && self.slow_memory.is_wanted())
    }

    /// Restarts the timeout of a partial request, after a delay that the broker has caused.
    pub(crate) fn restart_timeout(&mut self) {
        let has_part = !self.buffer.is_empty() || self.large.is_some();
        self.partial_since = (has_part && !self.awaits_permit).then(Instant::now);
    }

    /// Reads until the next event. A request may have at most `limit` bytes.
    pub(crate) async fn next(
        &mut self,
        stream: &mut (impl AsyncRead + Unpin),
        limit: u32,
        turn: Turn,
    ) -> Result<ReadEvent, FrameError> {
        loop {
            if let Some(large) = &mut self.large {
                large.fill(stream, &mut self.progress).await?;
            }
            if let Some(large) = self.large.take() {
                return Ok(ReadEvent::Complete(self.frame(Bytes::from_owner(large))));
            }
            let mut missing = 0;
            if let Some(len) = self.buffer.first_chunk::<4>() {
                let len = i32::from_be_bytes(*len);
                if len <= 0 || len.unsigned_abs() > limit.max(self.oversized_max) {
                    return Err(FrameError::Length { len, limit });
                } else if len.unsigned_abs() > limit && turn == Turn::First {
                    return Ok(ReadEvent::Oversized(len.unsigned_abs()));
                } else if len.unsigned_abs() > limit {
                    // The client's timeout is suspended until the earlier requests end. If one of them
                    // authenticates it, the limit rises.
                    let was_timed = self.partial_since.take().is_some();
                    return if was_timed { Ok(ReadEvent::Partial) } else { pending().await };
                }
                let frame_len = 4 + len as usize;
                if self.needs_permit(frame_len, turn) && !self.try_acquire_permit(frame_len, turn) {
                    self.wait_for_permit(frame_len, turn).await;
                    return Ok(ReadEvent::Partial);
                }
                if self.buffer.len() >= frame_len {
                    let bytes = self.buffer.split_to(frame_len).freeze();
                    return Ok(ReadEvent::Complete(self.frame(bytes)));
                }
                missing = frame_len - self.buffer.len();
            }
            if self.partial_since.is_none() && !self.buffer.is_empty() {
                self.restart_timeout();
                return Ok(ReadEvent::Partial);
            }
            let read = match self.permit {
                Some(_) if self.buffer.len() + missing <= SMALL_BYTES + AHEAD_BYTES => {
                    let prefix = std::mem::take(&mut self.buffer);
                    self.large = Some(LargeFrame::new(&prefix, prefix.len() + missing));
                    continue;
                }
                Some(_) => {
                    self.buffer.reserve(missing.min(AHEAD_BYTES));
                    // Stop at the end of this request, because the permit covers no more.
                    stream.read_buf(&mut (&mut self.buffer).limit(missing)).await?
                }
                None => self.read_without_permit(stream).await?,
            };
            if read == 0 {
                return if self.buffer.is_empty() { Ok(ReadEvent::End) } else { Err(FrameError::Truncated) };
            }
            self.progress.add(read);
        }
    }

    /// Reads an [oversized](ReadEvent::Oversized) request without its records. It is not cancel safe.
    pub(crate) async fn discard_records(
        &mut self,
        stream: &mut (impl AsyncRead + Unpin),
        len: u32,
        limit: u32,
    ) -> Result<Frame, FrameError> {
        let start = self.buffer.split_to(self.buffer.len().min(4 + len as usize));
        let mut request = AsyncReadExt::take(AsyncReadExt::chain(&start[4..], stream), len.into());
        let read = oversized::without_records(&mut request).await;
        let bytes = match read {
            Ok(bytes) if request.limit() == 0 => bytes,
            Ok(_) => return Err(FrameError::Truncated),
            Err(error) if error.kind() == std::io::ErrorKind::InvalidData => {
                return Err(FrameError::Length { len: len.cast_signed(), limit });
            }
            Err(error) => return Err(error.into()),
        };
        self.end_request();
        Ok(Frame { bytes, permit: self.permit.take().unwrap_or_default(), oversized: Some(len) })
    }

    /// Reads into the buffer, which may hold at most `SMALL_BYTES`.
    async fn read_without_permit(&mut self, stream: &mut (impl AsyncRead + Unpin)) -> std::io::Result<usize> {
        let capacity = SMALL_BYTES - self.buffer.len();
        poll_fn(|context| {
            SCRATCH.with_borrow_mut(|scratch| {
                let mut read = ReadBuf::new(&mut scratch[..capacity]);
                ready!(Pin::new(&mut *stream).poll_read(context, &mut read))?;
                self.buffer.extend_from_slice(read.filled());
                Poll::Ready(Ok(read.filled().len()))
            })
        })
        .await
    }

    /// A small request with none in flight before it needs no permit. Any other needs one once it has
    /// arrived, or `SMALL_BYTES` of it have, so that a length prefix alone cannot reserve memory.
    fn needs_permit(&self, frame_len: usize, turn: Turn) -> bool {
        let is_free = turn == Turn::First && frame_len <= SMALL_BYTES;
        !is_free && self.permit.is_none() && self.buffer.len() >= frame_len.min(SMALL_BYTES)
    }

    fn try_acquire_permit(&mut self, frame_len: usize, turn: Turn) -> bool {
        self.is_slow |= frame_len > SMALL_BYTES && self.was_slow_to_send(SMALL_BYTES);
        if turn != Turn::Blocked && !self.awaits_permit && !self.needs_slow_permit(frame_len) {
            self.permit = self.memory.try_reserve(permit_bytes(frame_len, turn));
        }
        self.permit.is_some()
    }

    fn was_slow_to_send(&self, bytes: usize) -> bool {
        self.partial_since.is_some_and(|since| is_slow(bytes, since.elapsed()))
    }

    fn needs_slow_permit(&self, frame_len: usize) -> bool {
        self.is_slow && self.slow_permit.is_none() && frame_len > SMALL_BYTES
    }

    /// The first call only suspends the client's timeout, because the wait is not the client's fault. The
    /// next call waits for the permit.
    async fn wait_for_permit(&mut self, frame_len: usize, turn: Turn) {
        if !std::mem::replace(&mut self.awaits_permit, true) {
            self.partial_since = None;
            return;
        }
        if turn == Turn::Blocked {
            // A blocked request takes no memory from others. The connection calls again after its next
            // response.
            return pending().await;
        }
        if self.needs_slow_permit(frame_len) {
            self.slow_permit = Some(self.slow_memory.reserve(frame_len).await);
        }
        self.permit = Some(self.memory.wait_for_request(permit_bytes(frame_len, turn)).await);
        self.awaits_permit = false;
        self.restart_timeout();
    }

    /// Finishes a request. `bytes` includes its length prefix.
    fn frame(&mut self, mut bytes: Bytes) -> Frame {
        if bytes.len() > SMALL_BYTES {
            self.is_slow = self.was_slow_to_send(bytes.len());
        }
        bytes.advance(4);
        self.end_request();
        Frame { bytes, permit: self.permit.take().unwrap_or_default(), oversized: None }
    }

    fn end_request(&mut self) {
        (self.awaits_permit, self.slow_permit) = (false, None);
        if self.buffer.is_empty() {
            // The empty buffer would keep this request's allocation alive.
            self.buffer = BytesMut::new();
            self.partial_since = None;
        } else {
            self.partial_since = Some(Instant::now());
        }
    }
}

/// A request's size, plus its overhead if it is pipelined.
fn permit_bytes(frame_len: usize, turn: Turn) -> usize {
    frame_len + if turn == Turn::Pipelined { OVERHEAD_BYTES } else { 0 }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt as _;
    use tokio::io::AsyncWriteExt;

    use super::*;

    fn reader() -> FrameReader {
        FrameReader::new(Pool::new(2 << 20), Pool::new(1 << 20), 0)
    }

    /// The next request, in however many parts it comes.
    async fn next_frame(
        reader: &mut FrameReader,
        stream: &mut (impl AsyncRead + Unpin),
        limit: u32,
    ) -> Result<Option<Bytes>, FrameError> {
        loop {
            match reader.next(stream, limit, Turn::First).await? {
                ReadEvent::Complete(frame) => return Ok(Some(frame.bytes)),
                ReadEvent::Partial => {}
                ReadEvent::Oversized(_) => unreachable!(),
                ReadEvent::End => return Ok(None),
            }
        }
    }

    fn frame(body: &[u8]) -> Vec<u8> {
        [&(body.len() as i32).to_be_bytes(), body].concat()
    }

    #[tokio::test]
    async fn requests_come_out_whole_however_they_arrive() {
        let body = |len: usize| (0..len).map(|at| (at % 251) as u8).collect::<Vec<u8>>();
        let bodies = [3, 100_000, SMALL_BYTES - 3, SMALL_BYTES + AHEAD_BYTES, 5].map(body);
        let sent = bodies.each_ref().map(|body| frame(body)).concat();
        for piece in [1, 3, 4096, sent.len()] {
            let (mut client, mut stream) = tokio::io::duplex(1 << 16);
            let sent = sent.clone();
            tokio::spawn(async move {
                for piece in sent.chunks(piece) {
                    client.write_all(piece).await.unwrap();
                }
            });
            let mut reader = reader();
            for want in &bodies {
                assert_eq!(next_frame(&mut reader, &mut stream, 2 << 20).await.unwrap().unwrap(), want);
            }
            assert!(next_frame(&mut reader, &mut stream, 1 << 20).await.unwrap().is_none());
        }
    }

    #[tokio::test]
    async fn a_partial_large_request_keeps_its_timeout_and_fails_if_truncated() {
        let (mut client, mut stream) = tokio::io::duplex(1 << 20);
        let (mut reader, sent) = (reader(), frame(&[7; 100_000]));
        client.write_all(&sent[..80_000]).await.unwrap();
        assert!(next_frame(&mut reader, &mut stream, 1 << 20).now_or_never().is_none());
        reader.restart_timeout();
        assert!(reader.partial_since().is_some(), "its client could stall for ever");
        client.write_all(&[&sent[80_000..], &sent[..80_000]].concat()).await.unwrap();
        assert_eq!(next_frame(&mut reader, &mut stream, 1 << 20).await.unwrap().unwrap(), sent[4..]);
        assert!(reader.partial_since().is_none());
        drop(client);
        assert!(matches!(next_frame(&mut reader, &mut stream, 1 << 20).await, Err(FrameError::Truncated)));
    }

    #[tokio::test]
    async fn an_idle_connection_holds_no_memory() {
        let (mut client, mut stream) = tokio::io::duplex(1 << 20);
        let mut reader = reader();
        client.write_all(&frame(&[7; 1020]).repeat(64)).await.unwrap();
        for _ in 0..64 {
            assert!(next_frame(&mut reader, &mut stream, 1 << 20).await.unwrap().is_some());
        }
        assert!(reader.next(&mut stream, 1 << 20, Turn::First).now_or_never().is_none());
        assert_eq!(reader.buffer.capacity(), 0);
    }

    #[tokio::test]
    async fn only_a_small_request_that_is_alone_needs_no_permit() {
        let memory = Pool::new(1 << 20);
        let (mut others, mut reader) =
            (memory.take(1 << 20), FrameReader::new(memory.clone(), Pool::new(1 << 20), 0));
        let mut sent = &frame(b"small").repeat(3)[..];
        let mut next = |turn| match reader.next(&mut sent, 1 << 20, turn).now_or_never() {
            Some(Ok(ReadEvent::Complete(frame))) => Ok(frame.permit.bytes()),
            Some(Ok(ReadEvent::Partial)) => Err("in line"),
            None => Err("waits"),
            _ => panic!("not what was sent"),
        };
        let (mut first, mut beside) = (Vec::new(), Vec::new());
        while !matches!(first.last(), Some(Ok(_))) {
            first.push(next(Turn::First));
        }
        assert_eq!(first.last(), Some(&Ok(0)));
        // The second request gets its permit once memory is free and it is not blocked.
        assert_eq!([next(Turn::Pipelined), next(Turn::Pipelined)], [Err("in line"), Err("waits")]);
        let cost = 9 + OVERHEAD_BYTES;
        drop(others.split(cost));
        assert_eq!(next(Turn::Blocked), Err("waits"));
        while !matches!(beside.last(), Some(Ok(_))) {
            beside.push(next(Turn::Pipelined));
        }
        assert_eq!((beside.last(), memory.take(1 << 20).bytes()), (Some(&Ok(cost)), cost));
        // The third needs no permit once nothing is in flight before it.
        assert_eq!([next(Turn::Blocked), next(Turn::Blocked)], [Err("in line"), Err("waits")]);
        assert_eq!(next(Turn::First), Ok(0));
    }

    #[tokio::test]
    async fn a_request_that_waits_over_the_limit_is_read_once_the_limit_rises() {
        let (mut client, mut stream) = tokio::io::duplex(1000);
        let (mut reader, sent) = (FrameReader::new(Pool::new(1000), Pool::new(1000), 1000), frame(&[7; 100]));
        client.write_all(&sent[..50]).await.unwrap();
        for (limit, turn) in [(10, Turn::Blocked), (100, Turn::First)] {
            assert!((0..3).any(|_| reader.next(&mut stream, limit, turn).now_or_never().is_none()));
            assert_eq!(reader.partial_since().is_some(), turn == Turn::First);
        }
        client.write_all(&sent[50..]).await.unwrap();
        assert_eq!(next_frame(&mut reader, &mut stream, 100).await.unwrap().unwrap(), sent[4..]);
    }

    #[tokio::test]
    async fn an_announced_length_takes_no_memory() {
        let mut reader = reader();
        let mut sent = &frame(&[0; 60_000])[..10];
        assert!(matches!(next_frame(&mut reader, &mut sent, 1 << 30).await, Err(FrameError::Truncated)));
        assert!(reader.buffer.capacity() < 100, "{}", reader.buffer.capacity());
        for len in [-1, 0, 11, i32::MAX] {
            let sent = len.to_be_bytes();
            let read = next_frame(&mut self::reader(), &mut &sent[..], 10).await;
            assert!(matches!(read, Err(FrameError::Length { limit: 10, .. })), "{len}");
        }
    }
}
