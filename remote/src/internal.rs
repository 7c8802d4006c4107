//! What only this project's other crates and tests use. Any release may change it.
//!
//! Each module here has items of the crate's module of that name.

pub use crate::throttle::LogThrottle;

pub mod archive {
    pub use crate::archive::view::{Source, open_view_of};
}

pub mod leases {
    pub use crate::leases::embedded::{Embedded, PARTITION, read};
    pub use crate::leases::entry::{
        Change, Condition, Entry, Lease, LeaseId, Listing, Put, Revision, VALUE_BYTES_MAX, WatchEvent,
    };
    #[cfg(feature = "etcd")]
    pub use crate::leases::etcd::{Etcd, EtcdOptions};
    pub use crate::leases::metadata::{Metadata, MetadataFuture, Watch};
    pub use crate::leases::race::race;

    pub mod keys {
        pub use crate::leases::keys::*;
    }

    pub mod owner {
        pub use crate::leases::owner::*;
    }

    pub mod progress {
        pub use crate::leases::progress::*;
    }
}

pub mod modes {
    pub use crate::modes::copy::PartitionCopy;
    pub use crate::modes::object_log::directory::has_object_log;
    pub use crate::modes::positions::Positions;
    pub use crate::modes::storage::{Storage, StorageConfig};
    pub use crate::modes::table::Table;
}

pub mod names {
    pub use crate::names::*;
}

pub mod pem {
    pub use crate::pem::*;
}

pub mod redact {
    pub use crate::redact::*;
}

pub mod store {
    pub use crate::store::conditional::{PutOutcome, put_if_absent};
    pub use crate::store::hooked::{Hook, Hooked, Request};
    #[cfg(not(feature = "remote"))]
    pub use crate::store::no_http::Download;
    pub use crate::store::prefixed::Prefixed;
    pub use crate::store::race::{RaceReport, race};
    #[cfg(feature = "remote")]
    pub use crate::store::remote::Download;
    #[cfg(feature = "sim")]
    pub use crate::store::simulated::SimulatedStores;
    pub use crate::store::url::{folder_of, open_configured, open_with_environment};
}

pub mod subscriptions {
    pub use crate::subscriptions::cursors::cursors_in_store;
    pub use crate::subscriptions::erase::include_cursors_in_erasure;
}

pub mod text_file {
    pub use crate::text_file::*;
}

pub mod threads {
    pub use crate::threads::*;
}

#[cfg(feature = "tls")]
pub mod tls {
    pub use crate::tls::*;
}

pub mod tiered {
    pub use crate::tiered::{Attachment, MANIFEST_COPY, absolute_url, has_given_up};
}

pub mod tier {
    pub use crate::tier::config::{fit_tier, tier_bytes};
    pub use crate::tier::handle::{Ownership, TierExt, open_tier};
    pub use crate::tier::maintenance::offline_gc::{UnusedObject, delete_unused, find_unused};
    pub use crate::tier::manifest::index::expand;
    pub use crate::tier::manifest::lease::LeaseTerms;
    pub use crate::tier::manifest::{catalog, edit};
    pub use crate::tier::owner::OWNER_CHECK_INTERVAL;
    pub use crate::tier::recovery::inspect::{
        CorruptObject, read_catalog, read_catalog_root, verify, verify_partition,
    };
    pub use crate::tier::recovery::recover::rehearse;
    pub use crate::tier::restored::check_restored;
    pub use crate::tier::roles::Roles;
    pub use crate::tier::starts::{KnownStarts, StartCheck, Starts};
}
