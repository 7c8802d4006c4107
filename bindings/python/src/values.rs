//! Conversions between the engine's values and Python's.

use pyo3::prelude::*;
use pyo3::types::PyBytes;
use thalweg::{Bytes, Header, Record};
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

/// Names, with their values as JSON.
pub(crate) fn to_texts(fields: Vec<(String, impl ToString)>) -> Vec<(String, String)> {
    fields.into_iter().map(|(name, value)| (name, value.to_string())).collect()
}
