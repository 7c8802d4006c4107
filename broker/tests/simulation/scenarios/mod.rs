//! Scripted scenarios, one file for each area.

mod busy_bucket;
mod clones;
mod corruption;
mod diskless;
mod fetch_sessions;
mod follower_reads;
mod full_disks;
mod half_dead;
mod issuer_keys;
mod kafka_tools;
mod large_records;
mod life_cycle;
mod metadata;
mod mirroring;
mod mode_changes;
mod producers;
mod racks;
mod rebuilt_quorum;
mod recovery;
mod replicas;
mod restarts;
mod retention;
mod shards;
mod spreading;
mod transactions;
mod weeks;
