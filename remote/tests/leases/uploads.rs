//! Uploads under a lease.

use std::sync::Arc;
use std::time::Duration;

use tempfile::TempDir;
use thalweg::{Config, Engine, Offset, Partition, PartitionConfig, Record};
use thalweg_remote::internal::leases::keys::{self, Resource};
use thalweg_remote::internal::leases::owner::{ClaimError, Session};
use thalweg_remote::internal::tier::{LeaseTerms, Ownership, open_tier, read_catalog};
use thalweg_remote::store::Memory;
use thalweg_remote::tier::{Tier, TierConfig, TierError};

use crate::leases::Shared;

const TTL: Duration = Duration::from_secs(600);

/// Somebody else, who has the first shard.
async fn another(metadata: &Shared) -> Result<Session, ClaimError> {
    let session = Session::begin(metadata.clone(), "another", TTL).await?;
    session.claim(Resource::Shard { directory: "memory:".to_owned(), shard: 0 }).await?;
    Ok(session)
}

/// As if all writers had slept for longer than their leases last.
async fn end_leases(metadata: &Shared) {
    for writer in metadata.list(&keys::writer("")).await.unwrap().entries {
        metadata.revoke(writer.lease.unwrap()).await.unwrap();
    }
}

/// A log with a tiered partition.
async fn log() -> (TempDir, Engine, Partition) {
    let dir = tempfile::tempdir().unwrap();
    let mut config = Config::new(dir.path());
    (config.threads.pin, config.commit.strategy) = (false, thalweg::config::CommitSetting::Dsync);
    (config.shards, config.wal.file_bytes, config.cache.bytes) = (Some(2), 4 << 20, 16 << 20);
    let engine = Engine::open(config).unwrap();
    let a = engine.start_create("a", PartitionConfig::default().with_tiered(true)).await.unwrap();
    (dir, engine, a)
}

/// The log's tier, which uploads only on request.
async fn leased(engine: &Engine, store: &Arc<Memory>, metadata: &Shared) -> Tier {
    let config =
        TierConfig { upload_age_max_ms: u64::MAX, check_interval_ms: u64::MAX, ..Default::default() };
    let terms = LeaseTerms { metadata: metadata.clone(), ttl: TTL };
    let copy = Arc::new(Memory::default());
    open_tier(engine.log(), store.clone(), Some(copy), config, Ownership::Leased(terms), None).await.unwrap()
}

pub(crate) async fn a_fenced_owner_does_not_take_the_lease(metadata: &Shared) {
    let store = Arc::new(Memory::default());
    let ((_dir, engine, a), (_other_dir, other, b)) = (log().await, log().await);
    let (owner, loser) = (leased(&engine, &store, metadata).await, leased(&other, &store, metadata).await);
    a.append(Record::new("x")).await.unwrap();
    owner.flush().await.unwrap();
    end_leases(metadata).await;
    b.append(Record::new("x")).await.unwrap();
    assert!(matches!(loser.flush().await, Err(TierError::Fenced { .. })));
    a.append(Record::new("y")).await.unwrap();
    owner.flush().await.unwrap();
}

pub(crate) async fn uploads_continue_only_under_the_lease(metadata: &Shared) {
    let ((_dir, engine, a), store) = (log().await, Arc::new(Memory::default()));
    let tier = leased(&engine, &store, metadata).await;
    let one_more = async || {
        a.append(Record::new("x")).await.unwrap();
        tier.flush().await
    };
    let steps = async || read_catalog(&*store).await.unwrap().number;

    let before = another(metadata).await.unwrap();
    assert!(matches!(one_more().await, Err(TierError::Lease(ClaimError::Held { .. }))));
    assert_eq!(steps().await, 0);
    before.end().await.unwrap();
    one_more().await.unwrap();
    assert!(matches!(another(metadata).await, Err(ClaimError::Held { .. })));

    end_leases(metadata).await;
    one_more().await.expect("nobody has come");
    let (taken, head) = (steps().await, metadata.get(&keys::manifest("memory:")).await.unwrap().unwrap());
    assert_eq!(serde_json::from_slice::<serde_json::Value>(&head.value).unwrap()["step"], taken);

    end_leases(metadata).await;
    another(metadata).await.unwrap().end().await.unwrap();
    for _ in 0..2 {
        assert!(matches!(one_more().await, Err(TierError::LeaseLost(_))));
    }
    assert_eq!((steps().await, tier.remote_range(a.id())), (taken, Some(Offset(0)..Offset(3))));
}
