//! A program's log opens whatever is wrong with its store, and asks little of a store that it knows.

use std::any::Any;
use std::fs;
use std::sync::{Arc, Mutex};

use thalweg::{AppendError, Config, Engine};
use thalweg_remote::internal::store::{Hook, Hooked, Request};
use thalweg_remote::internal::tiered::Attachment;
use thalweg_remote::store::{Failure, Operation, StoreError, StoreFuture};
use thalweg_remote::tier::TierConfig;
use thalweg_remote::{Archive, open_with, status, upload};

use crate::tier::embedded::{config, fill, hooked, offsets, opened, store, tiered, until, url};
use crate::tier::ownership::contents;
use crate::tier::world::{asked, new_folder};

/// Fails every request in one way, or none.
#[derive(Clone, Default)]
pub(super) struct Trouble(Arc<Mutex<Option<Failure>>>);

impl Trouble {
    pub(super) fn set(&self, failure: Option<Failure>) {
        *self.0.lock().unwrap() = failure;
    }
}

impl Hook for Trouble {
    async fn handle<T: Any + Send>(
        &self,
        it: Request<'_>,
        send: StoreFuture<'_, T>,
    ) -> Result<T, StoreError> {
        let failure = *self.0.lock().unwrap();
        if let Some(failure) = failure { Err(it.error(failure)) } else { send.await }
    }
}

fn stored(url: &str) -> Vec<u64> {
    offsets(&Archive::open(url).unwrap().partition("p").unwrap())
}

#[track_caller]
fn assert_waits_for(engine: &Engine, cause: &str) {
    let status = status(engine).unwrap();
    assert!(status.is_owner && status.last_failure.as_ref().unwrap().contains(cause), "{status:?}");
    let error = upload(engine).unwrap_err().to_string();
    assert!(error.contains(cause), "{error}");
}

#[test]
fn any_failure_of_the_store_only_delays_uploads_even_at_the_first_boot() {
    let (dir, trouble) = (new_folder(), Trouble::default());
    let failures = [Failure::Refused, Failure::Refused, Failure::NotFound, Failure::Unreachable];
    for (at, failure) in (0..).zip(failures) {
        trouble.set(Some(failure));
        let engine = hooked(dir.path(), trouble.clone(), asked());
        fill(&engine.open_or_create("p", tiered()).unwrap(), at..at + 1);
        assert_waits_for(&engine, "an injected fault");
        trouble.set(None);
        upload(&engine).unwrap();
        assert_eq!(status(&engine).unwrap().last_failure, None);
        engine.close().unwrap();
    }
    assert_eq!(stored(&url(dir.path())), [0, 1, 2, 3]);
}

#[test]
fn uploads_start_by_themselves_once_the_store_accepts_the_key() {
    let (dir, trouble) = (new_folder(), Trouble::default());
    trouble.set(Some(Failure::Refused));
    let engine = hooked(dir.path(), trouble.clone(), TierConfig { upload_age_max_ms: 20, ..asked() });
    fill(&engine.create("p", tiered()).unwrap(), 0..1);
    until("an upload has failed", || status(&engine).unwrap().failures > 1);
    trouble.set(None);
    until("the record is uploaded", || status(&engine).unwrap().uploaded_objects > 0);
    assert_eq!(stored(&url(dir.path())), [0]);
}

#[test]
fn a_log_opens_for_the_first_time_while_no_request_gets_a_response() {
    struct BlackHole;
    impl Hook for BlackHole {
        async fn handle<T: Any + Send>(
            &self,
            _: Request<'_>,
            _: StoreFuture<'_, T>,
        ) -> Result<T, StoreError> {
            std::future::pending().await
        }
    }
    let dir = new_folder();
    let engine = hooked(dir.path(), BlackHole, asked());
    assert!(status(&engine).unwrap().last_failure.unwrap().contains("slow or out of reach"));
    fill(&engine.create("p", tiered()).unwrap(), 0..1);
    engine.close_timeout(std::time::Duration::ZERO).unwrap_err();
    opened(dir.path()).close().unwrap();
    assert_eq!(stored(&url(dir.path())), [0]);
}

#[test]
fn a_missing_mount_never_gets_a_new_store() {
    let dir = new_folder();
    let (root, [mounted, away]) = (dir.path(), ["store", "away"].map(|name| dir.path().join(name)));
    opened(root).close().unwrap();
    for (at, has_mount_point) in (0..).zip([false, true]) {
        fs::rename(&mounted, &away).unwrap();
        if has_mount_point {
            fs::create_dir(&mounted).unwrap();
        }
        let engine = opened(root);
        fill(&engine.open_or_create("p", tiered()).unwrap(), at..at + 1);
        assert_waits_for(&engine, "missing or empty");
        assert!(
            matches!(engine.close(), Err(AppendError::NotUploaded(it)) if it.contains("missing or empty"))
        );
        let engine = opened(root);
        assert_eq!((mounted.exists(), contents(&mounted).len()), (has_mount_point, 0));
        fs::rename(&away, &mounted).unwrap();
        engine.close().unwrap();
    }
    assert_eq!(stored(&url(root)), [0, 1]);
}

#[test]
fn a_running_log_does_not_write_to_another_disk_at_its_stores_path() {
    let dir = new_folder();
    let (root, [mounted, away, other]) =
        (dir.path(), ["store", "away", "other"].map(|it| dir.path().join(it)));
    open_with(Config::small(root.join("second")), other.to_str().unwrap(), asked()).unwrap().close().unwrap();
    let engine = opened(root);
    let p = engine.create("p", tiered()).unwrap();
    fill(&p, 0..1);
    upload(&engine).unwrap();
    fill(&p, 1..2);
    let before = contents(&other);
    fs::rename(&mounted, &away).and_then(|()| fs::rename(&other, &mounted)).unwrap();
    assert!(upload(&engine).unwrap_err().to_string().contains("another store has replaced"));
    fs::rename(&mounted, &other).and_then(|()| fs::rename(&away, &mounted)).unwrap();
    engine.close().unwrap();
    assert_eq!((stored(&url(root)), contents(&other)), (vec![0, 1], before));
}

/// Counts the trials, and the other creations.
#[derive(Clone, Default)]
struct Puts(Arc<Mutex<(u32, u32)>>);

impl Hook for Puts {
    async fn handle<T: Any + Send>(
        &self,
        it: Request<'_>,
        send: StoreFuture<'_, T>,
    ) -> Result<T, StoreError> {
        if matches!(it.operation, Operation::Create | Operation::Multipart) {
            let (trials, others) = &mut *self.0.lock().unwrap();
            *if it.is_trial() { trials } else { others } += 1;
        }
        send.await
    }
}

#[test]
fn a_store_is_tried_once_for_each_url_and_a_short_run_takes_few_puts() {
    let dir = new_folder();
    let run = |url: &str| {
        let (puts, attachment) =
            (Puts::default(), Attachment::new(&dir.path().join("data"), url, asked()).unwrap());
        let attachment = Attachment { store: Hooked::new(store(dir.path()), puts.clone()), ..attachment };
        let engine = attachment.open(|| Engine::open(config(dir.path()))).unwrap();
        engine.open_or_create("p", tiered()).unwrap().append_blocking("21.5").unwrap();
        engine.close().unwrap();
        *puts.0.lock().unwrap()
    };
    for url in ["file:///first", "file:///second"] {
        let runs = [run(url), run(url), run(url)];
        assert!(matches!(runs, [(1, _), (0, ..=8), (0, ..=8)]), "{runs:?}");
    }
}
