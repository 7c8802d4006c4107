//! The records that a reader has read without the GIL, and that Python has not taken yet.

use std::sync::{Arc, Mutex};
use std::task::{Context, Poll, ready};
use std::time::Duration;

use thalweg::{NamedReader, PositionError};
use thalweg_c::status::Failure;
use thalweg_c::stream::RecordStream;
use thalweg_c::wait::poll_paced;

use crate::columns::Columns;
use crate::operation::lock;

/// A reader takes about this much each time it has released the GIL, which is slow to get back.
const READ_BYTES: usize = 1 << 20;

/// Ready with none at the end.
pub(crate) type Next<T> = Poll<Result<Option<T>, Failure>>;

#[derive(Default)]
struct Buffer {
    columns: Arc<Columns>,
    taken: usize,
    /// The end or the error that follows the records.
    ending: Option<Result<(), Failure>>,
}

/// Records stay here until they are taken, so an interrupted or cancelled wait loses none.
pub(crate) struct ReadAhead {
    stream: Mutex<RecordStream>,
    /// Never locked during I/O, because a thread waits for it with the GIL.
    buffer: Mutex<Buffer>,
}

impl ReadAhead {
    pub(crate) fn new(stream: RecordStream) -> ReadAhead {
        ReadAhead { stream: Mutex::new(stream), buffer: Mutex::default() }
    }

    /// Ready when there is something to take. Also returns the longest sleep before the next poll.
    pub(crate) fn poll(&self, context: &mut Context<'_>) -> (Poll<()>, Duration) {
        let mut stream = lock(&self.stream);
        (self.fill(&mut stream, context), stream.pause())
    }

    /// Call it without the GIL, because it may wait for a sync.
    pub(crate) fn with_named<T>(
        &self,
        call: impl FnOnce(&mut NamedReader) -> Result<T, PositionError>,
    ) -> Result<T, Failure> {
        let mut stream = lock(&self.stream);
        call(stream.named_reader()?).map_err(Failure::from)
    }

    /// Also drops the records that have not been taken. Call it without the GIL.
    pub(crate) fn close(&self) -> Result<(), Failure> {
        let mut stream = lock(&self.stream);
        *lock(&self.buffer) = Buffer::default();
        stream.close()
    }

    fn fill(&self, stream: &mut RecordStream, context: &mut Context<'_>) -> Poll<()> {
        let previous = match &*lock(&self.buffer) {
            Buffer { columns, taken, ending: None } if *taken == columns.len() => columns.clone(),
            _ => return Poll::Ready(()),
        };
        let (mut columns, mut ending) = (Columns::default(), None);
        while ending.is_none() && columns.bytes() < READ_BYTES {
            let polled = stream.poll_each(context, |it| {
                if columns.len() == 0 {
                    columns.reserve_like(&previous);
                }
                columns.end_offset = it.end_offset().0;
                columns.push((
                    it.offset.0.cast_signed(),
                    it.timestamp_ms,
                    it.key(),
                    it.value(),
                    it.headers(),
                ));
            });
            match polled {
                Poll::Ready(Ok(true)) => {}
                Poll::Ready(ended) => ending = Some(ended.map(drop)),
                Poll::Pending if columns.len() == 0 => return Poll::Pending,
                Poll::Pending => break,
            }
        }
        *lock(&self.buffer) = Buffer { columns: Arc::new(columns), taken: 0, ending };
        Poll::Ready(())
    }

    /// Takes up to `count_max` records, and returns their columns with the index of the first.
    pub(crate) fn take(&self, count_max: usize) -> Next<(Arc<Columns>, usize)> {
        let Buffer { columns, taken, ending } = &mut *lock(&self.buffer);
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

    pub(crate) fn wait_for_batch(&self) -> Result<Option<Arc<Columns>>, Failure> {
        loop {
            if let Poll::Ready(next) = self.take_batch() {
                return next;
            }
            let _ = poll_paced(Duration::MAX, |context| self.poll(context));
        }
    }
}
