//! The period in which the scrub reads a log's objects. The log keeps it, so it can precede the tier.

use std::sync::Mutex;

use thalweg::{Log, MaintenanceConfig};

use crate::mutex::lock;

#[derive(Default)]
struct Period(Mutex<Option<u64>>);

/// Has the scrub read each of the log's objects once in this time, ms, or never if it is 0. Pass it the
/// [period of the disk's scrub](MaintenanceConfig::scrub_period_ms), whose default it has. It applies from
/// the next maintenance pass, and is not stored.
pub fn set_scrub_period(log: &Log, period_ms: u64) {
    *lock(&log.extension::<Period>().0) = Some(period_ms);
}

pub(crate) fn scrub_period_ms(log: &Log) -> u64 {
    let period = *lock(&log.extension::<Period>().0);
    period.unwrap_or(MaintenanceConfig::default().scrub_period_ms)
}
