//! The engine on a simulated disk, compiled here once instead of in every suite.

use thalweg::internal::inspect::{InspectError, RepairReport, VerifyReport, repair_on, verify_on};
use thalweg::{Config, OpenError, OwnedShard};
use thalweg_io::Reactor;
use thalweg_io::sim::SimDisk;

/// Opens the disk's shards.
///
/// # Errors
/// The engine's.
#[inline(never)]
pub fn open(disk: &SimDisk, config: &Config) -> Result<OwnedShard, OpenError> {
    OwnedShard::open_on(disk.backend(), config.clone(), None)
}

/// What `thalweg verify` says of the disk.
///
/// # Errors
/// The engine's.
#[inline(never)]
pub fn verify(disk: &SimDisk) -> Result<VerifyReport, InspectError> {
    let reactor = Reactor::new(disk.backend());
    reactor.block_on(verify_on(&reactor, &mut |_| ()))
}

/// What `thalweg repair` finds, and does if it is to be applied.
///
/// # Errors
/// The engine's.
#[inline(never)]
pub fn repair(disk: &SimDisk, apply: bool) -> Result<RepairReport, InspectError> {
    let reactor = Reactor::new(disk.backend());
    reactor.block_on(repair_on(&reactor, apply))
}
