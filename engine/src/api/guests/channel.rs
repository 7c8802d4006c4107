//! A connection's messages, each of which follows its length. Nothing here blocks.

use std::io::{self, ErrorKind};
use std::sync::Arc;

use serde::Serialize;
use serde::de::DeserializeOwned;
use thalweg_io::socket::{Directory, Interest, Poller, Stream};

const LEN_BYTES: usize = size_of::<u32>();
/// The longest message: the highest `limits.batch_bytes_max`, and room for the rest of a fetch.
pub(super) const MESSAGE_BYTES_MAX: usize = 5 << 28;
/// The input buffer's first size. It doubles whenever it is filled, so a length alone allocates nothing.
const INPUT_BYTES_MIN: usize = 4 << 10;
/// A buffer that has grown beyond this size is freed when it is empty.
const KEPT_BYTES_MAX: usize = 4 << 20;

pub(super) struct Channel {
    pub stream: Arc<Stream>,
    key: u64,
    interest: Interest,
    input: Vec<u8>,
    /// The part of `input` that was received, and not taken yet.
    unread: std::ops::Range<usize>,
    output: Vec<u8>,
    sent_len: usize,
    /// The directory that goes with the next bytes, or that has come with the last.
    pub directory: Option<Directory>,
}

/// Splits the first message off `bytes`. Returns it with its encoded length, or `None` if it is incomplete.
pub(super) fn decode<T: DeserializeOwned>(bytes: &[u8]) -> io::Result<Option<((u64, T), usize)>> {
    let Some((len, rest)) = bytes.split_first_chunk() else { return Ok(None) };
    let len = u32::from_le_bytes(*len) as usize;
    if len > MESSAGE_BYTES_MAX {
        return Err(malformed());
    }
    let decode = |body| postcard::from_bytes_exact(body).map_err(|_| malformed());
    Ok(rest.get(..len).map(decode).transpose()?.map(|message| (message, LEN_BYTES + len)))
}

pub(super) fn encode(out: &mut Vec<u8>, number: u64, message: &impl Serialize) {
    let start = out.len();
    out.extend([0; LEN_BYTES]);
    postcard::to_extend(&(number, message), out).expect("all lengths are known");
    let len = (out.len() - start - LEN_BYTES) as u32;
    out[start..start + LEN_BYTES].copy_from_slice(&len.to_le_bytes());
}

pub(super) fn malformed() -> io::Error {
    io::Error::new(ErrorKind::InvalidData, "a message is malformed")
}

impl Channel {
    /// Adds `stream` to `poller` under `key`.
    pub(super) fn new(stream: Stream, poller: &Poller, key: u64) -> io::Result<Channel> {
        poller.add(&stream, key)?;
        Ok(Channel {
            stream: Arc::new(stream),
            key,
            interest: Interest::READS,
            input: Vec::new(),
            unread: 0..0,
            output: Vec::new(),
            sent_len: 0,
            directory: None,
        })
    }

    /// Reads from the socket once. Returns whether anything has come.
    pub(super) fn receive(&mut self, directory: &mut Option<Directory>) -> io::Result<bool> {
        if self.unread.is_empty() && self.input.len() > KEPT_BYTES_MAX {
            (self.input, self.unread) = (Vec::new(), 0..0);
        }
        let was_filled = self.unread.end == self.input.len();
        if self.unread.start > 0 {
            self.input.copy_within(self.unread.clone(), 0);
            self.unread = 0..self.unread.len();
        }
        if was_filled && (self.input.len() < KEPT_BYTES_MAX / 16 || self.unread.len() > self.input.len() / 2)
        {
            self.input.resize((2 * self.input.len()).max(INPUT_BYTES_MIN), 0);
        }
        let len = self.stream.receive(&mut self.input[self.unread.end..], directory)?;
        self.unread.end += len;
        Ok(len > 0)
    }

    /// The next message that has been received whole.
    pub(super) fn take<T: DeserializeOwned>(&mut self) -> io::Result<Option<(u64, T)>> {
        let Some((message, len)) = decode(&self.input[self.unread.clone()])? else { return Ok(None) };
        self.unread.start += len;
        Ok(Some(message))
    }

    pub(super) fn push(&mut self, number: u64, message: &impl Serialize) {
        encode(&mut self.output, number, message);
    }

    pub(super) fn unsent_bytes(&self) -> usize {
        self.output.len() - self.sent_len
    }

    /// Sends what the socket takes. If the peer has gone, the rest is dropped: its last messages may still be
    /// unread, so only [`receive`](Self::receive) reports that.
    pub(super) fn flush(&mut self) {
        while self.unsent_bytes() > 0 {
            match self.stream.send(&self.output[self.sent_len..], self.directory.as_ref()) {
                Ok(0) => break,
                Ok(len) => (self.sent_len, self.directory) = (self.sent_len + len, None),
                Err(_) => {
                    self.stream.stop_sending();
                    self.sent_len = self.output.len();
                }
            }
        }
        if self.sent_len >= self.unsent_bytes() {
            self.output.drain(..std::mem::take(&mut self.sent_len));
        }
        if self.output.is_empty() {
            self.output.shrink_to(KEPT_BYTES_MAX);
        }
    }

    /// Makes the poller report room for unsent bytes, and input if it `reads`.
    pub(super) fn watch(&mut self, poller: &Poller, reads: bool) {
        let interest = Interest { reads, writes: self.unsent_bytes() > 0 };
        if std::mem::replace(&mut self.interest, interest) != interest {
            poller.set(&*self.stream, self.key, interest);
        }
    }

    pub(super) fn is_watched(&self) -> bool {
        self.interest.reads
    }
}
