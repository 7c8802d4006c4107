//! Conversions between the engine's values and Python's.

use pyo3::IntoPyObjectExt;
use pyo3::prelude::*;
use pyo3::types::PyBytes;
use thalweg::{Bytes, Header, Offset, Record};
use thalweg_c::status::Failure;

/// The exception in `thalweg.errors` that is named after the failure's status.
pub(crate) fn raise(failure: impl Into<Failure>) -> PyErr {
    let Failure { status, message } = failure.into();
    Python::attach(|py| {
        let errors = py.import("thalweg.errors");
        let made = errors.and_then(|errors| errors.call_method1(format!("{status:?}Error"), (message,)));
        made.map_or_else(|error| error, PyErr::from_value)
    })
}

type Data<'py> = Bound<'py, PyBytes>;
/// Value, key, headers and timestamp.
pub(crate) type Fields<'py> =
    (Option<Data<'py>>, Option<Data<'py>>, Vec<(Data<'py>, Option<Data<'py>>)>, Option<i64>);

/// A copy, so that the shard holds no Python object.
pub(crate) fn to_record((value, key, headers, timestamp_ms): Fields<'_>) -> Record {
    fn copy(data: Data<'_>) -> Bytes {
        Bytes::copy_from_slice(data.as_bytes())
    }
    let headers =
        headers.into_iter().map(|(name, value)| Header { name: copy(name), value: value.map(copy) });
    Record { key: key.map(copy), value: value.map(copy), headers: headers.collect(), timestamp_ms }
}

/// A result that was found without the GIL, and becomes a Python object with it.
pub(crate) type Value = Box<dyn FnOnce(Python<'_>) -> PyResult<Py<PyAny>> + Send>;

pub(crate) fn value<T: for<'py> IntoPyObject<'py> + Send + 'static>(result: Result<T, Failure>) -> Value {
    Box::new(|py| result.map_err(raise)?.into_py_any(py))
}

/// The fields of `thalweg.Record`.
pub(crate) fn record_value(offset: Offset, record: Record) -> Value {
    Box::new(move |py| {
        let headers = Vec::from_iter(record.headers.iter().map(|it| (&it.name[..], it.value.as_deref())));
        (offset.0, record.timestamp_ms, record.key.as_deref(), record.value.as_deref(), headers)
            .into_py_any(py)
    })
}

/// Names, with their values as JSON.
pub(crate) fn to_texts(fields: Vec<(String, impl ToString)>) -> Vec<(String, String)> {
    fields.into_iter().map(|(name, value)| (name, value.to_string())).collect()
}
