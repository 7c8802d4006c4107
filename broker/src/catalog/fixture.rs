//! The engine and the topic registry that the unit tests of this folder run on.

use thalweg::Engine;

use crate::catalog::Catalog;
pub(super) use crate::fixture::open_engine;
use crate::metadata::Journal;

/// Loads the topic registry, as the broker does at startup.
pub(super) fn open_catalog(engine: &Engine) -> Catalog {
    let (journal, mut found) = Journal::open(engine).unwrap();
    Catalog::open(engine, journal, &mut found, 10).unwrap()
}
