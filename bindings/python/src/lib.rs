//! `thalweg._native`, on which the Python package in `thalweg/` builds its API.
//!
//! Whatever takes time is an `Operation`, which `_wait.py` waits for. No function here calls Python code, so
//! an exception, a switch of greenlets or the end of a daemon thread never has to pass Rust frames. The one
//! exception is in `arrow/signals.rs`. The engine's threads never wait for the GIL.

#![deny(unsafe_code)]

mod appender;
mod arguments;
#[allow(unsafe_code, reason = "it implements a C interface")]
mod arrow;
mod background;
mod log;
mod operation;
mod owner;
mod partition;
mod prefix;
mod read_ahead;
mod reader;
mod subscription;
mod values;
mod warnings;

use pyo3::prelude::*;

// An appender relies on the GIL to keep its callers apart.
#[pymodule(gil_used = true)]
fn _native(module: &Bound<'_, PyModule>) -> PyResult<()> {
    module.add("__version__", env!("CARGO_PKG_VERSION"))?;
    module.add("EXIT_SECONDS", thalweg::internal::EXIT_TIMEOUT.as_secs_f64())?;
    module.add_class::<appender::Appender>()?;
    module.add_class::<background::Transfer>()?;
    module.add_class::<log::Log>()?;
    module.add_class::<operation::Notifier>()?;
    module.add_class::<operation::Operation>()?;
    module.add_class::<partition::Mark>()?;
    module.add_class::<partition::Partition>()?;
    module.add_class::<prefix::PrefixReader>()?;
    module.add_class::<reader::Batch>()?;
    module.add_class::<reader::Reader>()?;
    module.add_class::<subscription::Subscription>()?;
    module.add_function(wrap_pyfunction!(arrow::schema_capsule, module)?)?;
    module.add_function(wrap_pyfunction!(log::open, module)?)?;
    module.add_function(wrap_pyfunction!(log::open_archive, module)?)?;
    module.add_function(wrap_pyfunction!(log::positions, module)?)?;
    module.add_function(wrap_pyfunction!(log::restore, module)?)?;
    module.add_function(wrap_pyfunction!(owner::close_all_logs, module)?)?;
    module.add_function(wrap_pyfunction!(prefix::open_prefix_reader, module)?)?;
    module.add_function(wrap_pyfunction!(reader::open_named_reader, module)?)?;
    module.add_function(wrap_pyfunction!(reader::open_reader, module)?)?;
    module.add_function(wrap_pyfunction!(warnings::end_warnings, module)?)?;
    module.add_function(wrap_pyfunction!(warnings::has_warnings, module)?)?;
    module.add_function(wrap_pyfunction!(warnings::take_warnings, module)?)?;
    thalweg_c::events::forward_to(warnings::enqueue).map_err(values::raise)?;
    thalweg_remote::read_archives();
    owner::close_all_at_exit(module.py())
}
