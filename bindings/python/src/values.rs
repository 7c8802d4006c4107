//! Conversions between the engine's values and Python's.

use pyo3::prelude::*;
use pyo3::types::{PyBytes, PyTuple};
use thalweg::{Batch, Bytes, Header, Offset, Record};
use thalweg_c::columns::row_of;
use thalweg_c::status::Failure;
use thalweg_remote::tier::Held;

/// The exception in `thalweg.errors` that is named after the failure's status.
pub(crate) fn raise(failure: impl Into<Failure>) -> PyErr {
    let Failure { status, message, missing_from, actual_offset, partition } = failure.into();
    let make = |py: Python<'_>| {
        let error = py.import("thalweg.errors")?.call_method1(format!("{status:?}Error"), (message,))?;
        if let Some(offset) = missing_from {
            error.setattr("missing_from", offset)?;
        }
        if let Some(offset) = actual_offset {
            error.setattr("actual_offset", offset)?;
        }
        if let Some(partition) = &partition {
            error.setattr("partition", &**partition)?;
        }
        Ok(PyErr::from_value(error))
    };
    Python::attach(make).unwrap_or_else(|error| error)
}

pub(crate) type Data<'py> = Bound<'py, PyBytes>;
pub(crate) type Headers<'py> = Vec<(Data<'py>, Option<Data<'py>>)>;
/// Value, key, headers and timestamp.
pub(crate) type Fields<'py> = (Option<Data<'py>>, Option<Data<'py>>, Headers<'py>, Option<i64>);

/// A copy, so that the shard holds no Python object.
pub(crate) fn to_batch(records: Vec<Fields<'_>>) -> Batch {
    Batch::Many(records.into_iter().map(to_record).collect())
}

fn to_record((value, key, headers, timestamp_ms): Fields<'_>) -> Record {
    fn copy(data: Data<'_>) -> Bytes {
        Bytes::copy_from_slice(data.as_bytes())
    }
    let headers =
        headers.into_iter().map(|(name, value)| Header { name: copy(name), value: value.map(copy) });
    Record { key: key.map(copy), value: value.map(copy), headers: headers.collect(), timestamp_ms }
}

/// It becomes the fields of `thalweg.Record`.
pub(crate) struct Stored(pub(crate) Offset, pub(crate) Record);

impl<'py> IntoPyObject<'py> for Stored {
    type Target = PyTuple;
    type Output = Bound<'py, PyTuple>;
    type Error = PyErr;

    fn into_pyobject(self, py: Python<'py>) -> PyResult<Bound<'py, PyTuple>> {
        let (offset, timestamp_ms, key, value, headers) = row_of(self.0, &self.1);
        (offset, timestamp_ms, key, value, Vec::from_iter(headers)).into_pyobject(py)
    }
}

/// The fields as one JSON object.
pub(crate) fn to_json(fields: Vec<(String, serde_json::Value)>) -> String {
    serde_json::Value::from_iter(fields).to_string()
}

/// The fields of each `thalweg.LostRange`.
pub(crate) fn to_ranges(lost: Vec<Held>) -> Vec<(String, u64, u64)> {
    lost.into_iter().map(|range| (range.partition, range.from.0, range.to.0)).collect()
}
