//! Reads a file sequentially, with several requests in flight while the caller processes earlier data.

use std::collections::VecDeque;
use std::io;
use std::ops::Range;

use thalweg_io::{AlignedBuf, BLOCK, Buffer, FileId, Op, Pending, Reactor, Reply};

use crate::files::reread::{Writer, settle};
use crate::segment::is_host_fault;

/// The smallest and the largest request. They grow with the position, because the reader may stop early.
const REQUEST_BYTES: (u64, u64) = (64 << 10, 1 << 20);
/// Requests in flight.
const DEPTH: usize = 4;

/// A piece of a file, in order.
pub(super) struct Piece {
    /// First byte in the file.
    pub at: u64,
    /// The buffer, which has the length of the request.
    pub buf: AlignedBuf,
    /// How many bytes were read. The count is short only at the end of the file.
    pub read: io::Result<usize>,
}

/// Reads whole blocks of a file, in order.
pub(super) struct Sweep {
    reactor: Reactor,
    file: FileId,
    next: u64,
    end: u64,
    in_flight: VecDeque<(u64, Pending)>,
}

impl Sweep {
    /// Starts to read from `start` to the last whole block before `end`.
    pub(super) fn new(reactor: &Reactor, file: FileId, start: u64, end: u64) -> Sweep {
        let end = end / BLOCK as u64 * BLOCK as u64;
        Sweep { reactor: reactor.clone(), file, next: start, end, in_flight: VecDeque::new() }
    }

    /// Starts requests until `DEPTH` of them are in flight.
    fn start(&mut self) {
        while self.in_flight.len() < DEPTH && self.next < self.end {
            let len = (self.next / DEPTH as u64).next_multiple_of(BLOCK as u64);
            let len = len.clamp(REQUEST_BYTES.0, REQUEST_BYTES.1).min(self.end - self.next) as usize;
            let op = Op::Read { file: self.file, position: self.next, buf: AlignedBuf::to_fill(len) };
            self.in_flight.push_back((self.next, self.reactor.start(op)));
            self.next += len as u64;
        }
    }

    /// The next piece, or none at the end.
    pub(super) async fn next(&mut self) -> Option<Piece> {
        self.start();
        let (at, pending) = self.in_flight.pop_front()?;
        let done = pending.await;
        let Some(Buffer::Aligned(buf)) = done.buffer else { unreachable!("a read gives its buffer back") };
        let read = done.result.map(|reply| if let Reply::Read(len) = reply { len } else { 0 });
        Some(Piece { at, buf, read })
    }

    /// Waits for the requests in flight, so that the file can be closed.
    pub(super) async fn stop(&mut self) {
        self.next = self.end;
        while let Some((_, pending)) = self.in_flight.pop_front() {
            pending.await;
        }
    }

    /// Submits the next requests, after the caller has processed a piece.
    pub(super) async fn go_on(&mut self) {
        self.start();
        // The reactor submits started requests to the kernel on its next turn.
        self.reactor.yield_now().await;
    }
}

/// A sliding window over a file that is read from its start. Bytes before the caller's position are
/// discarded, so that the window stays in the CPU cache.
pub(crate) struct FileBytes {
    sweep: Sweep,
    /// Bytes `start..start + held.len()` of the file.
    held: Vec<u8>,
    start: usize,
    len: usize,
    /// Bytes that repeated reads agree on.
    settled: Range<usize>,
    /// The position and error of the first failed read. Unreadable blocks appear as zeros.
    pub unreadable: Option<(u64, io::Error)>,
}

impl FileBytes {
    /// Covers the whole blocks of a file of `len` bytes, and reads them on demand.
    pub(crate) fn new(reactor: &Reactor, file: FileId, len: u64) -> FileBytes {
        let len = len as usize / BLOCK * BLOCK;
        let sweep = Sweep::new(reactor, file, 0, len as u64);
        FileBytes { sweep, held: Vec::new(), start: 0, len, settled: 0..0, unreadable: None }
    }

    /// The length of the file's whole blocks, whether they have been read or not.
    pub(crate) fn len(&self) -> usize {
        self.len
    }

    /// Bytes that were read or are in flight.
    pub(crate) fn requested(&self) -> u64 {
        self.sweep.next
    }

    /// Returns at least `len` bytes from `at` on, unless the file ends first. Later calls must not request
    /// bytes before `at`.
    pub(crate) async fn from(&mut self, at: usize, len: usize) -> &[u8] {
        let end = at.saturating_add(len).min(self.len);
        while self.start + self.held.len() < end {
            self.let_go(at);
            let Some(piece) = self.sweep.next().await else { break };
            self.take(piece).await;
        }
        debug_assert!(at >= self.start);
        &self.held[at.saturating_sub(self.start).min(self.held.len())..]
    }

    /// Rereads the buffered bytes from `at`, a multiple of 4,096, because a decision depends on them. Returns
    /// whether they changed.
    pub(crate) async fn settle(&mut self, at: usize) -> bool {
        let end = self.start + self.held.len();
        let known = self.settled.start <= at && end <= self.settled.end;
        if known || at >= end || self.unreadable.is_some() {
            return false;
        }
        self.settled = at..end;
        let from = at - self.start;
        let settled =
            settle(&self.sweep.reactor, self.sweep.file, at as u64, &self.held[from..], Writer::Excluded)
                .await;
        match settled {
            Ok(None) => false,
            Ok(Some(bytes)) => {
                self.held[from..].copy_from_slice(&bytes);
                true
            }
            Err(error) => {
                self.unreadable = Some((at as u64, error));
                false
            }
        }
    }

    fn let_go(&mut self, at: usize) {
        let gone = at.saturating_sub(self.start).min(self.held.len());
        self.held.drain(..gone);
        self.start += gone;
    }

    /// The whole file. A repair drops what it does not find here, so each piece is read until reads agree.
    pub(crate) async fn into_all(mut self) -> (Vec<u8>, Option<(u64, io::Error)>) {
        self.from(0, usize::MAX).await;
        let step = REQUEST_BYTES.1 as usize;
        for (at, piece) in (0..).step_by(step).zip(self.held.chunks_mut(step)) {
            // After a read error, the blocks that the first pass could read still count.
            if let Ok(Some(bytes)) =
                settle(&self.sweep.reactor, self.sweep.file, at, piece, Writer::Excluded).await
            {
                piece.copy_from_slice(&bytes);
            }
        }
        (self.held, self.unreadable)
    }

    /// Waits for the requests in flight, so that the file can be closed.
    pub(crate) async fn stop(mut self) {
        self.sweep.stop().await;
    }

    async fn take(&mut self, piece: Piece) {
        match piece.read {
            Ok(read) => {
                self.held.extend_from_slice(&piece.buf[..read]);
                self.held.resize(self.held.len() + piece.buf.len() - read, 0);
            }
            Err(_) => self.take_blocks(piece.at, piece.buf.len()).await,
        }
        self.sweep.go_on().await;
    }

    /// Retries a failed read block by block, so that only the unreadable blocks are lost.
    async fn take_blocks(&mut self, start: u64, len: usize) {
        for at in (start..start + len as u64).step_by(BLOCK) {
            let reactor = &self.sweep.reactor;
            let (buf, read) = reactor.read(self.sweep.file, at, AlignedBuf::zeroed(BLOCK)).await;
            let read = read.unwrap_or_else(|error| {
                // A fault of the host outranks a bad block, because the caller must not give up any data.
                if self.unreadable.is_none() || is_host_fault(&error) {
                    self.unreadable = Some((at, error));
                }
                0
            });
            self.held.extend_from_slice(&buf[..read]);
            self.held.resize(self.held.len() + BLOCK - read, 0);
        }
    }
}
