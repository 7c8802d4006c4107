//! A recovery lets a running owner finish.

use std::thread;

use thalweg_remote::store::{ObjectStore, Operation};
use thalweg_remote::tier::{TierConfig, TierError};

use super::*;
use crate::tier::embedded::until;
use crate::tier::world::block_on;

/// A recovery with these settings never ends by itself.
fn waiting() -> TierConfig {
    TierConfig { recovery_wait_ms: u64::MAX, ..asked() }
}

/// Fails the requests of a recovery that follow its first request for the store.
#[derive(Default)]
struct Cancelled(AtomicI64);

impl Hook for Cancelled {
    async fn handle<T: Any + Send>(
        &self,
        it: Request<'_>,
        send: StoreFuture<'_, T>,
    ) -> Result<T, StoreError> {
        if self.0.load(Ordering::SeqCst) > 0 {
            return Err(it.error(Failure::Refused));
        }
        if it.operation == Operation::Create && it.name.starts_with("catalog/request-") {
            self.0.fetch_add(1, Ordering::SeqCst);
        }
        send.await
    }
}

impl Site {
    fn recover_waiting(&self, data: &str) -> Engine {
        open_or_recover(Config::small(self.path(data)), &self.url("store"), waiting()).unwrap()
    }

    fn requests(&self) -> BTreeSet<String> {
        names(&Folder::open(&self.path("store")).unwrap(), "catalog/request-")
    }

    fn cancel_a_recovery(&self) {
        let attachment = Attachment::new(&self.path("cancelled"), &self.url("store"), waiting()).unwrap();
        let store = Hooked::new(attachment.store.clone(), Cancelled::default());
        let open = || Engine::open(Config::small(self.path("cancelled")));
        Attachment { store, ..attachment }.open_or_recover(open).unwrap_err();
        fs::remove_dir_all(self.path("cancelled")).unwrap();
        assert_eq!(self.requests().len(), 1);
    }

    fn withdraw_requests(&self) {
        for name in self.requests() {
            block_on(Folder::open(&self.path("store")).unwrap().delete(&name)).unwrap();
        }
    }

    fn is_released(&self) -> bool {
        self.objects().iter().any(|name| name.contains("/released-"))
    }
}

#[test]
fn a_running_owner_uploads_every_acknowledged_record_first() {
    // It finds the request when it uploads, or when it checks its store.
    let uploading = TierConfig { upload_age_max_ms: 50, ..asked() };
    let checking = TierConfig { check_interval_ms: 50, ..asked() };
    for tier in [uploading, checking] {
        let site = Site::new();
        let old = open_with(Config::small(site.path("old")), &site.url("store"), tier).unwrap();
        let p = old.create("p", PartitionConfig::default()).unwrap();
        let appending = thread::spawn(move || (0..).find(|_| p.append_blocking("a").is_err()).unwrap());
        let new = site.recover_waiting("new");
        let acknowledged: u64 = appending.join().unwrap();
        append(&new, "p", "b", acknowledged..acknowledged + 1);
        assert_eq!(read(&new, "p").1, "a".repeat(acknowledged as usize) + "b");
        assert!(is_refused(&old) && site.requests().is_empty());
        old.close().unwrap();
        new.close().unwrap();
        assert!(is_refused(&site.open("old")));
    }
}

#[test]
fn a_recovery_waits_for_a_close_but_not_after_one() {
    let site = Site::new();
    site.run("first", "a", 0..1);
    let second = site.recover_waiting("second");
    append(&second, "p", "b", 1..2);
    thread::scope(|scope| {
        let recovering = scope.spawn(|| site.recover_waiting("third"));
        until("a request", || !site.requests().is_empty());
        append(&second, "p", "b", 2..3);
        assert!(!recovering.is_finished());
        second.close().unwrap();
        assert_eq!(read(&recovering.join().unwrap(), "p").1, "abb");
    });
}

#[test]
fn a_silent_owner_is_replaced_after_the_wait() {
    let site = Site::new();
    site.run("lost", "a", 0..1);
    let engine = site.open("lost");
    assert!(!site.is_released(), "an opening ends the release");
    append(&engine, "p", "a", 1..2);
    let brief = TierConfig { recovery_wait_ms: 30, ..asked() };
    let new = open_or_recover(Config::small(site.path("new")), &site.url("store"), brief).unwrap();
    assert_eq!(read(&new, "p").1, "a");
    assert!(engine.close().unwrap_err().to_string().contains("does not own"));
}

#[test]
fn the_owner_goes_on_if_no_takeover_follows() {
    for is_running in [true, false] {
        let site = Site::new();
        let mut engine = site.open("data");
        append(&engine, "p", "a", 0..1);
        if is_running {
            site.cancel_a_recovery();
            // Its commit finds the request, and the call may already see the refusal.
            assert!(matches!(upload(&engine), Ok(()) | Err(TierError::NotOwner(_))));
        } else {
            engine.close().unwrap();
            site.cancel_a_recovery();
            engine = site.open("data");
            assert!(is_refused(&engine), "the recovery may have seen the close's mark");
        }
        until("the release", || site.is_released());
        assert!(is_refused(&engine) && status(&engine).unwrap().last_failure.unwrap().contains("a recovery"));
        site.withdraw_requests();
        until("the end of the refusal", || status(&engine).unwrap().is_owner);
        assert!(!site.is_released());
        append(&engine, "p", "a", 1..2);
        engine.close().unwrap();
        assert_eq!(read(&site.recover_waiting("new"), "p").1, "aa");
    }
}

#[test]
fn the_request_of_a_cancelled_recovery_does_not_stop_the_next_owner() {
    let site = Site::new();
    site.run("data", "a", 0..1);
    site.copy("data", "copy");
    site.cancel_a_recovery();
    let engine = site.open("copy");
    assert_eq!(take_over(&engine).unwrap(), []);
    append(&engine, "p", "b", 1..2);
    engine.close().unwrap();
    site.cancel_a_recovery();
    append(&site.recover_waiting("new"), "p", "c", 2..3);
}
