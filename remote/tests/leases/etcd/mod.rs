//! The store in etcd: real servers, which are killed, cut off and compacted.

mod interruptions;
mod paused;
mod secured;
mod servers;

use std::sync::Arc;

use thalweg_remote::internal::leases::Etcd;

pub(crate) use self::servers::Servers;
use crate::leases::Shared;
use crate::leases::races::races;

/// How often two owners race, unless `THALWEG_RACES` says otherwise.
const RACES: u64 = 300;

/// One server of its own for each case.
pub(crate) struct Store {
    metadata: Etcd,
    _servers: Servers,
}

impl Store {
    pub(crate) async fn start() -> Option<Store> {
        let servers = Servers::start(1).await?;
        Some(Store { metadata: servers.client().await, _servers: servers })
    }

    pub(crate) fn metadata(&self) -> Shared {
        Arc::new(self.metadata.clone())
    }
}

#[tokio::test]
async fn races_have_one_winner_each_and_one_lineage() {
    let Some(store) = Store::start().await else { return };
    let count = std::env::var("THALWEG_RACES").map_or(RACES, |count| count.parse().unwrap());
    races(&store.metadata(), count).await;
}
