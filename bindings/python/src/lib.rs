//! `thalweg._native`, on which the Python package in `thalweg/` builds its API.
//!
//! The engine's threads never run Python or wait for the GIL. Whatever takes time is an `Operation`, which
//! Python waits for in short steps, or polls when a descriptor tells its event loop to.

#![forbid(unsafe_code)]

mod log;
mod operation;
mod partition;
mod subscription;
mod values;

use pyo3::prelude::*;

#[pymodule]
fn _native(module: &Bound<'_, PyModule>) -> PyResult<()> {
    module.add("__version__", env!("CARGO_PKG_VERSION"))?;
    module.add_class::<log::Log>()?;
    module.add_class::<operation::Notifier>()?;
    module.add_class::<operation::Operation>()?;
    module.add_class::<partition::Partition>()?;
    module.add_class::<subscription::Subscription>()?;
    module.add_function(wrap_pyfunction!(partition::attach, module)?)
}
