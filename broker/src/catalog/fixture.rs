//! The engine and the topic registry that unit tests run on.

use thalweg::Engine;
use thalweg::internal::block_on;

use crate::catalog::{Catalog, TopicPolicy};
pub(super) use crate::fixture::open_engine;
use crate::metadata::Journal;
use crate::partition::ProducerStates;

/// Loads the topic registry, as the broker does at startup.
pub(crate) fn open_catalog(engine: &Engine) -> Catalog {
    let (journal, mut found) = Journal::open(engine).unwrap();
    let producers = block_on(ProducerStates::open(engine));
    let catalog = Catalog::load(journal, &mut found, TopicPolicy::new(10), producers).unwrap();
    block_on(catalog.lead_all(engine, None, None, None)).unwrap();
    catalog
}
