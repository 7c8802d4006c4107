//! Recovery of a broker from its object store.

mod bucket;
mod heal;

pub use bucket::bring_metadata_home;
pub use heal::heal_metadata;
