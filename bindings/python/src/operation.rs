//! Results on their way to Python: one of a request, or the many of a reader.

use std::collections::VecDeque;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::task::{Context, Poll, Wake, Waker};
use std::time::Duration;

use pyo3::prelude::*;
use thalweg::AppendError;
use thalweg_c::status::Failure;
use thalweg_c::stream::RecordStream;
use thalweg_c::wait::{Signal, poll_for};
use thalweg_io::fork::ProcessLocal;

use crate::values::{Value, raise, record_value, value};

/// A reader takes about this much each time it has released the GIL, which is slow to get back.
const READ_BYTES: usize = 1 << 20;
/// What a record counts besides its data.
const RECORD_BYTES: usize = 256;

/// No thread asks for the GIL while it holds one of the module's locks.
pub(crate) fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Fails in a forked child, where a lock may be held for ever.
pub(crate) fn own<T>(value: &ProcessLocal<T>) -> PyResult<&T> {
    if value.is_inherited() { Err(raise(AppendError::Forked)) } else { Ok(value) }
}

/// Returns the new results, or none if it is pending.
type Source = Box<dyn FnMut(&mut Context<'_>) -> Vec<Value> + Send>;

struct State {
    source: Mutex<Source>,
    /// Results stay here until they are taken, so an interrupted or cancelled wait loses none.
    results: Mutex<VecDeque<Value>>,
    pause: Duration,
}

impl State {
    fn poll(&self, context: &mut Context<'_>) -> Poll<()> {
        let mut source = lock(&self.source);
        if lock(&self.results).is_empty() {
            let new = source(context);
            if new.is_empty() {
                return Poll::Pending;
            }
            lock(&self.results).extend(new);
        }
        Poll::Ready(())
    }
}

#[pyclass(frozen)]
pub(crate) struct Operation(ProcessLocal<State>);

impl Operation {
    fn new(pause: Duration, source: Source) -> Operation {
        Operation(ProcessLocal::new(State { source: Mutex::new(source), results: Mutex::default(), pause }))
    }

    /// Polls `request` once, which sends it or finds its result.
    pub(crate) fn start<T>(request: impl Future<Output = Result<T, Failure>> + Send + 'static) -> Operation
    where
        T: for<'py> IntoPyObject<'py> + Send + 'static,
    {
        let mut request = Box::pin(request);
        let source: Source = Box::new(move |context| match request.as_mut().poll(context) {
            Poll::Ready(result) => vec![value(result)],
            Poll::Pending => Vec::new(),
        });
        let operation = Operation::new(Duration::MAX, source);
        let _ = operation.0.poll(&mut Context::from_waker(Waker::noop()));
        operation
    }

    pub(crate) fn reading(mut stream: RecordStream) -> Operation {
        Operation::new(stream.pause(), Box::new(move |context| read(&mut stream, context)))
    }
}

fn read(stream: &mut RecordStream, context: &mut Context<'_>) -> Vec<Value> {
    let (mut values, mut bytes) = (Vec::new(), 0);
    while bytes < READ_BYTES
        && let Poll::Ready(next) = stream.poll(context)
    {
        let Ok(Some((offset, record))) = next else {
            values.push(value(next.map(|_| None::<u64>)));
            break;
        };
        let headers = record.headers.iter().flat_map(|header| header.value.iter().chain([&header.name]));
        let data = record.key.iter().chain(&record.value).chain(headers);
        bytes += RECORD_BYTES + data.map(|data| data.len()).sum::<usize>();
        values.push(record_value(offset, record));
    }
    values
}

#[pymethods]
impl Operation {
    /// The next result, or `...` if there is none yet.
    fn take(&self, py: Python<'_>) -> PyResult<Py<PyAny>> {
        let next = lock(&own(&self.0)?.results).pop_front();
        next.map_or_else(|| Ok(py.Ellipsis()), |value| value(py))
    }

    /// Whether there is a result within so many seconds.
    fn wait(&self, py: Python<'_>, seconds: f64) -> PyResult<bool> {
        let (state, timeout) = (own(&self.0)?, Duration::try_from_secs_f64(seconds).unwrap_or_default());
        Ok(py.detach(|| poll_for(timeout, state.pause, |context| state.poll(context)).is_ready()))
    }

    /// Whether there is a result. If not, `notifier` gets `token` when there may be one.
    fn poll(&self, notifier: &Notifier, token: u64) -> PyResult<bool> {
        let waker = Waker::from(Arc::new(TokenWaker(notifier.0.clone(), token)));
        Ok(own(&self.0)?.poll(&mut Context::from_waker(&waker)).is_ready())
    }
}

struct Woken {
    signal: Arc<Signal>,
    tokens: Mutex<Vec<u64>>,
}

struct TokenWaker(Arc<Woken>, u64);

impl Wake for TokenWaker {
    fn wake(self: Arc<Self>) {
        lock(&self.0.tokens).push(self.1);
        self.0.signal.notify();
    }
}

/// Tells one event loop which operations to poll again.
#[pyclass(frozen)]
pub(crate) struct Notifier(Arc<Woken>);

#[pymethods]
impl Notifier {
    #[new]
    fn new() -> PyResult<Notifier> {
        Ok(Notifier(Arc::new(Woken { signal: Signal::new().map_err(raise)?, tokens: Mutex::default() })))
    }

    fn fileno(&self) -> i32 {
        self.0.signal.fd()
    }

    fn take(&self) -> PyResult<Vec<u64>> {
        self.0.signal.reset().map_err(raise)?;
        Ok(std::mem::take(&mut *lock(&self.0.tokens)))
    }
}
