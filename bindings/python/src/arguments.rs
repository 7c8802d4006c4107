//! Turns the arguments of an appender's `append` into a record's fields.

use pyo3::prelude::*;
use pyo3::types::{PyByteArray, PyBytes, PyDict, PyInt, PyList, PyString};

use crate::values::{Data, Fields, Headers};

type Object<'py> = Bound<'py, PyAny>;

/// None unless all have built-in types. `from_arguments` in `_records.py` converts the others, and has the
/// checks and their messages.
#[inline]
pub(crate) fn built_in_fields<'py>(
    value: &Object<'py>,
    key: &Object<'py>,
    headers: &Object<'py>,
    timestamp_ms: &Object<'py>,
) -> Option<Fields<'py>> {
    let key = built_in_or_none(key)?;
    let value = built_in_or_none(value).filter(|value| value.is_some() || key.is_some())?;
    let headers = if headers.is_none() { Vec::new() } else { built_in_headers(headers)? };
    let timestamp_ms = match timestamp_ms.is_none() {
        true => None,
        false => Some(timestamp_ms.cast_exact::<PyInt>().ok()?.extract().ok()?),
    };
    Some((value, key, headers, timestamp_ms))
}

#[inline]
fn built_in<'py>(data: &Object<'py>) -> Option<Data<'py>> {
    if let Ok(bytes) = data.cast_exact::<PyBytes>() {
        Some(bytes.clone())
    } else if let Ok(text) = data.cast_exact::<PyString>() {
        text.encode_utf8().ok()
    } else {
        data.cast_exact::<PyByteArray>().ok().map(|array| PyBytes::new(data.py(), &array.to_vec()))
    }
}

#[inline]
fn built_in_or_none<'py>(data: &Object<'py>) -> Option<Option<Data<'py>>> {
    if data.is_none() { Some(None) } else { built_in(data).map(Some) }
}

fn built_in_headers<'py>(headers: &Object<'py>) -> Option<Headers<'py>> {
    let header =
        |(name, value): (Object<'py>, Object<'py>)| Some((built_in(&name)?, built_in_or_none(&value)?));
    match headers.cast_exact::<PyDict>() {
        Ok(headers) => headers.iter().map(header).collect(),
        Err(_) => headers.cast_exact::<PyList>().ok()?.iter().map(|it| header(it.extract().ok()?)).collect(),
    }
}
