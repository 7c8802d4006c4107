//! The records that a reader has read without the GIL, and that Python has not taken yet.

use std::sync::{Arc, Mutex, OnceLock};
use std::task::{Context, Poll, Waker, ready};

use thalweg::{NamedReader, PositionError, ReadFrom};
use thalweg_c::columns::Columns;
use thalweg_c::status::{Failure, Status, catch_panic};
use thalweg_c::stream::RecordStream;
use thalweg_io::fork::ProcessLocal;
use thalweg_io::mutex::lock;

use crate::background::start_thread;

/// A reader takes about this much each time it has released the GIL, which is slow to get back.
const READ_BYTES: usize = 1 << 20;
/// The program may want only one record. So the first read takes one, and each later read this many times
/// more than the last.
const GROWTH: usize = 16;

/// Ready with none at the end.
pub(crate) type Next<T> = Poll<Result<Option<T>, Failure>>;

#[derive(Default)]
struct Buffer {
    columns: Arc<Columns>,
    taken: usize,
    /// The end or the error that follows the records.
    ending: Option<Result<(), Failure>>,
    /// The records that the last read was allowed to take.
    portion: usize,
    /// The last waiter, for a `close` and for the thread that reads for an event loop.
    waker: Option<Waker>,
    /// Whether that thread runs, and whether it has been polled since its read began.
    is_reading: bool,
    is_polled: bool,
}

impl Buffer {
    fn is_ready(&self) -> bool {
        self.taken < self.columns.len() || self.ending.is_some()
    }

    /// Drops what was read, and ends a wait.
    fn clear(&mut self) {
        self.columns = Arc::default();
        self.taken = 0;
        self.ending = None;
        self.portion = 0;
        self.waker.take().into_iter().for_each(Waker::wake);
    }
}

/// Records stay here until they are taken, so an interrupted or cancelled wait loses none.
pub(crate) struct ReadAhead {
    stream: Mutex<RecordStream>,
    /// Never locked during I/O, because a thread waits for it with the GIL.
    buffer: Mutex<Buffer>,
    /// Whether the first Arrow scan began where the reader was opened.
    was_scanned_whole: OnceLock<bool>,
}

/// Opens a reader's records again.
pub(crate) type Reopen = Arc<dyn Fn() -> Result<RecordStream, Failure> + Send + Sync>;

impl ReadAhead {
    pub(crate) fn new(stream: RecordStream) -> ReadAhead {
        ReadAhead { stream: Mutex::new(stream), buffer: Mutex::default(), was_scanned_whole: OnceLock::new() }
    }

    /// Begins an Arrow scan. The first one takes this reader's records, and gets none. A later one gets the
    /// records again, because a query engine expects the same from each scan.
    pub(crate) fn begin_scan(&self, reopen: Option<&Reopen>) -> Result<Option<RecordStream>, Failure> {
        let stream = lock(&self.stream);
        stream.check_open()?;
        if self.was_scanned_whole.set(stream.is_untouched()).is_ok() {
            return Ok(None);
        }
        drop(stream);
        let message = "this reader cannot be scanned again, because it stores its position or was used \
                       before its first scan; open a new one for each scan, or query a table made from it";
        let reopen = reopen.filter(|_| self.was_scanned_whole.get() == Some(&true));
        reopen.ok_or_else(|| Failure::new(Status::Invalid, message))?().map(Some)
    }

    /// As [`RecordStream::has_next`]. Call it without the GIL.
    pub(crate) fn has_next(&self) -> bool {
        let mut stream = lock(&self.stream);
        self.is_ready() || stream.has_next()
    }

    /// Whether there is something to take.
    pub(crate) fn is_ready(&self) -> bool {
        lock(&self.buffer).is_ready()
    }

    /// Also drops the records that have not been taken. Call it without the GIL.
    pub(crate) fn seek(&self, from: ReadFrom) -> Result<(), Failure> {
        let mut stream = lock(&self.stream);
        stream.seek(from)?;
        lock(&self.buffer).clear();
        Ok(())
    }

    /// Ready when there is something to take.
    pub(crate) fn poll(&self, context: &mut Context<'_>, in_batches: bool) -> Poll<()> {
        let mut stream = lock(&self.stream);
        let mut buffer = lock(&self.buffer);
        if buffer.is_ready() {
            return Poll::Ready(());
        }
        let portion = if in_batches { usize::MAX } else { buffer.portion.saturating_mul(GROWTH).max(1) };
        let previous = std::mem::take(&mut buffer.columns);
        buffer.taken = 0;
        drop(buffer);
        let mut columns = Columns::after(previous);
        let ending = read(&mut stream, context, &mut columns, portion);
        let mut buffer = lock(&self.buffer);
        (buffer.columns, buffer.ending) = (Arc::new(columns), ending);
        if !buffer.is_ready() {
            // A poll during this read has left a newer waker.
            if !buffer.is_polled {
                buffer.waker = Some(context.waker().clone());
            }
            return Poll::Pending;
        }
        buffer.portion = portion;
        Poll::Ready(())
    }

    /// As [`poll`](Self::poll), for an event loop and a stream that waits for files: another thread reads.
    pub(crate) fn poll_in_background(
        this: &Arc<ProcessLocal<ReadAhead>>,
        context: &mut Context<'_>,
        in_batches: bool,
    ) -> Poll<()> {
        let mut buffer = lock(&this.buffer);
        if buffer.is_ready() {
            return Poll::Ready(());
        }
        (buffer.waker, buffer.is_polled) = (Some(context.waker().clone()), true);
        if std::mem::replace(&mut buffer.is_reading, true) {
            return Poll::Pending;
        }
        let (ahead, waker) = (this.clone(), context.waker().clone());
        if start_thread(move || ahead.read_for(&waker, in_batches)).is_err() {
            // The host may be out of threads only for a moment, which must not end the reader.
            (buffer.is_reading, buffer.is_polled) = (false, false);
            drop(buffer);
            return this.poll(context, in_batches);
        }
        Poll::Pending
    }

    fn read_for(&self, waker: &Waker, in_batches: bool) {
        let mut buffer = lock(&self.buffer);
        let mut waker = waker.clone();
        // A poll during a read may be the answer to the stream's wake-up, which does not come twice.
        while std::mem::take(&mut buffer.is_polled) {
            waker = buffer.waker.take().unwrap_or(waker);
            drop(buffer);
            let polled = catch_panic(|| Ok(self.poll(&mut Context::from_waker(&waker), in_batches)));
            buffer = lock(&self.buffer);
            if let Err(failure) = polled {
                buffer.ending = Some(Err(failure));
            }
        }
        buffer.is_reading = false;
        if buffer.is_ready() {
            drop(buffer);
            waker.wake();
        }
    }

    /// Call it without the GIL, because it may wait for a sync.
    pub(crate) fn with_named<T>(
        &self,
        call: impl FnOnce(&mut NamedReader) -> Result<T, PositionError>,
    ) -> Result<T, Failure> {
        let mut stream = lock(&self.stream);
        call(stream.named_reader()?).map_err(Failure::from)
    }

    /// Also drops the records that have not been taken, and ends a wait. Call it without the GIL.
    pub(crate) fn close(&self) -> Result<(), Failure> {
        let mut stream = lock(&self.stream);
        lock(&self.buffer).clear();
        stream.close()
    }

    /// Takes up to `count_max` records, and returns their columns with the index of the first.
    pub(crate) fn take(&self, count_max: usize) -> Next<(Arc<Columns>, usize)> {
        let Buffer { columns, taken, ending, .. } = &mut *lock(&self.buffer);
        let first = *taken;
        if first == columns.len() {
            return ending.clone().map_or(Poll::Pending, |ending| Poll::Ready(ending.map(|()| None)));
        }
        *taken += count_max.min(columns.len() - first);
        Poll::Ready(Ok(Some((columns.clone(), first))))
    }

    pub(crate) fn take_batch(&self) -> Next<Arc<Columns>> {
        let batch = ready!(self.take(usize::MAX))?.map(|(columns, first)| match first {
            0 => columns,
            _ => Arc::new(columns.copy_from(first)),
        });
        Poll::Ready(Ok(batch))
    }
}

/// Reads up to `count_max` records that are at hand. Returns the end or the error that follows them.
fn read(
    stream: &mut RecordStream,
    context: &mut Context<'_>,
    columns: &mut Columns,
    count_max: usize,
) -> Option<Result<(), Failure>> {
    while columns.len() < count_max && columns.bytes() < READ_BYTES {
        match stream.poll_into(context, columns, count_max - columns.len()) {
            Poll::Ready(Ok(true)) => {}
            Poll::Ready(ended) => return Some(ended.map(drop)),
            Poll::Pending => break,
        }
    }
    None
}
