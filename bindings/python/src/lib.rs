//! `thalweg._native`, on which the Python package in `thalweg/` builds its API.
//!
//! The engine's threads never run Python or wait for the GIL. Whatever takes time is an `Operation`, which
//! Python waits for in short steps, or polls when a descriptor tells its event loop to.

#![deny(unsafe_code)]

#[allow(unsafe_code, reason = "it implements a C interface")]
mod arrow;
mod columns;
mod log;
mod operation;
mod owner;
mod partition;
mod read_ahead;
mod reader;
mod subscription;
mod values;
mod warnings;

use pyo3::prelude::*;

#[pymodule]
fn _native(module: &Bound<'_, PyModule>) -> PyResult<()> {
    module.add("__version__", env!("CARGO_PKG_VERSION"))?;
    module.add_class::<log::Log>()?;
    module.add_class::<operation::Notifier>()?;
    module.add_class::<operation::Operation>()?;
    module.add_class::<partition::Caller>()?;
    module.add_class::<partition::Partition>()?;
    module.add_class::<reader::Batch>()?;
    module.add_class::<reader::Reader>()?;
    module.add_class::<subscription::Subscription>()?;
    module.add_function(wrap_pyfunction!(arrow::schema_capsule, module)?)?;
    module.add_function(wrap_pyfunction!(log::restore, module)?)?;
    module.add_function(wrap_pyfunction!(reader::open_named_reader, module)?)?;
    module.add_function(wrap_pyfunction!(reader::open_reader, module)?)?;
    module.add_function(wrap_pyfunction!(warnings::take_warnings, module)?)?;
    thalweg_c::events::forward_to(warnings::enqueue).map_err(values::raise)?;
    owner::close_all_at_exit(module.py())
}
