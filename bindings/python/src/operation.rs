//! Results on their way to Python: one of a request, or the many of a reader.

use std::pin::Pin;
use std::sync::{Arc, Mutex};
use std::task::{Context, Poll, Wake, Waker};
use std::time::Duration;

use pyo3::IntoPyObjectExt;
use pyo3::prelude::*;
use thalweg::AppendError;
use thalweg_c::status::Failure;
use thalweg_c::wait::Signal;
use thalweg_io::fork::ProcessLocal;
use thalweg_io::mutex::lock;
use thalweg_io::parker::Parker;

use crate::values::raise;

/// Fails in a forked child, where a lock may be held for ever.
pub(crate) fn own<T>(value: &ProcessLocal<T>) -> PyResult<&T> {
    if value.is_inherited() { Err(raise(AppendError::Forked)) } else { Ok(value) }
}

/// Results stay in their source until they are taken, so an interrupted or cancelled wait loses none.
pub(crate) trait Source: Send + Sync + 'static {
    /// Ready when there is a result to take.
    fn poll(&self, context: &mut Context<'_>) -> Poll<()>;

    /// As `poll`, on a thread that must not wait for files.
    fn poll_in_loop(&self, context: &mut Context<'_>) -> Poll<()> {
        self.poll(context)
    }

    fn take(&self, py: Python<'_>) -> Poll<PyResult<Py<PyAny>>>;

    /// Drops the results that have not been taken.
    fn discard(&self) {}
}

struct Request<F: Future> {
    /// None once it has finished.
    future: Mutex<Option<Pin<Box<F>>>>,
    result: Mutex<Option<F::Output>>,
}

impl<F, T> Source for Request<F>
where
    F: Future<Output: FnOnce() -> Result<T, Failure> + Send> + Send + 'static,
    T: for<'py> IntoPyObject<'py> + Send + 'static,
{
    fn poll(&self, context: &mut Context<'_>) -> Poll<()> {
        let mut future = lock(&self.future);
        if let Some(Poll::Ready(result)) = future.as_mut().map(|future| future.as_mut().poll(context)) {
            (*future, *lock(&self.result)) = (None, Some(result));
        }
        if future.is_some() { Poll::Pending } else { Poll::Ready(()) }
    }

    fn take(&self, py: Python<'_>) -> Poll<PyResult<Py<PyAny>>> {
        let Some(result) = lock(&self.result).take() else { return Poll::Pending };
        Poll::Ready(result().map_err(raise)?.into_py_any(py))
    }

    fn discard(&self) {
        drop((lock(&self.future).take(), lock(&self.result).take()));
    }
}

#[pyclass(frozen)]
pub(crate) struct Operation(ProcessLocal<Box<dyn Source>>);

impl Operation {
    pub(crate) fn new(source: impl Source) -> Operation {
        Operation(ProcessLocal::new(Box::new(source)))
    }

    /// Polls `request` once, which sends it or finds its result.
    pub(crate) fn start<T>(request: impl Future<Output = Result<T, Failure>> + Send + 'static) -> Operation
    where
        T: for<'py> IntoPyObject<'py> + Send + 'static,
    {
        Operation::start_deferred(async {
            let result = request.await;
            || result
        })
    }

    /// As [`start`](Self::start), for a result that must be read only when Python takes it.
    pub(crate) fn start_deferred<T>(
        request: impl Future<Output: FnOnce() -> Result<T, Failure> + Send> + Send + 'static,
    ) -> Operation
    where
        T: for<'py> IntoPyObject<'py> + Send + 'static,
    {
        let request = Request { future: Mutex::new(Some(Box::pin(request))), result: Mutex::default() };
        let _ = request.poll(&mut Context::from_waker(Waker::noop()));
        Operation::new(request)
    }
}

#[pymethods]
impl Operation {
    /// The next result, or `...` if there is none yet.
    fn take(&self, py: Python<'_>) -> PyResult<Py<PyAny>> {
        match own(&self.0)?.take(py) {
            Poll::Ready(result) => result,
            Poll::Pending => Ok(py.Ellipsis()),
        }
    }

    /// Gives up on the result now. A traceback may refer to the operation for a long time.
    fn discard(&self) {
        if !self.0.is_inherited() {
            self.0.discard();
        }
    }

    /// Sleeps until there may be a result or a signal arrives, and for at most so many seconds.
    fn sleep(&self, py: Python<'_>, seconds: f64) -> PyResult<()> {
        let (source, timeout) = (own(&self.0)?, Duration::try_from_secs_f64(seconds).unwrap_or_default());
        py.detach(|| {
            let parker = Arc::new(Parker::default());
            let waker = Waker::from(parker.clone());
            let context = &mut Context::from_waker(&waker);
            if source.poll(context).is_pending() && !timeout.is_zero() {
                parker.park(Some(timeout));
                let _ = source.poll(context);
            }
        });
        Ok(())
    }

    /// Whether there is a result. If not, `notifier` gets `token` when there may be one.
    fn poll(&self, notifier: &Notifier, token: u64) -> PyResult<bool> {
        let waker = Waker::from(Arc::new(TokenWaker(notifier.0.clone(), token)));
        Ok(own(&self.0)?.poll_in_loop(&mut Context::from_waker(&waker)).is_ready())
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
