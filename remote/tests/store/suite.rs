//! What an object store is, stated once and tried on every kind.

use std::any::Any;
use std::sync::Arc;

use bytes::Bytes;
use thalweg_remote::internal::store::{Hook, Hooked, PutOutcome, Request, put_if_absent, race};
use thalweg_remote::store::{
    Created, Failure, Multipart, ObjectStore, PART_BYTES, StoreError, StoreFuture, UPLOADS,
};

type Store = Arc<dyn ObjectStore>;

/// Makes a function that tries one case after the other on an empty store, and says which.
macro_rules! cases {
    ($(#[$about:meta])* $together:ident: $($case:ident)*) => {
        $(#[$about])*
        pub(crate) async fn $together(store: &Store) {
            $(
                println!("{}: {}", store.url(), stringify!($case));
                $case(store).await;
            )*
        }
    };
}

cases! {
    /// What a store is.
    all:
    what_is_created_is_read_back
    a_name_is_given_once
    an_empty_object_is_an_object
    a_range_has_exactly_the_bytes_asked_for
    what_is_not_there_is_missed_without_a_fuss
    a_list_is_in_order_and_goes_on_behind_any_name
    a_deleted_name_can_be_used_again
    a_name_that_could_lead_elsewhere_is_refused
    a_claim_knows_whose_it_is
    a_large_object_is_whole
    parts_in_any_order_become_one_object
    a_closed_upload_leaves_nothing
    of_many_who_create_a_name_one_does
}

async fn create(store: &Store, name: &str, bytes: &'static str) {
    assert_eq!(store.create(name, Bytes::from(bytes)).await.unwrap(), Created::Yes, "{name}");
}

async fn what_is_created_is_read_back(store: &Store) {
    create(store, "made/a/b/c", "hello").await;
    assert_eq!(store.get("made/a/b/c").await.unwrap(), "hello");
    let info = store.info("made/a/b/c").await.unwrap().expect("it is there");
    assert_eq!((info.name.as_str(), info.bytes), ("made/a/b/c", 5));
    assert!(info.modified_ms > 1_700_000_000_000, "{info:?}");
    let listed = store.list("made/", "", 10).await.unwrap();
    assert_eq!(listed.len(), 1);
    assert_eq!((&listed[0].name, listed[0].bytes), (&info.name, 5));
    // Some stores list whole seconds.
    assert_eq!(listed[0].modified_ms / 1000, info.modified_ms / 1000);
}

async fn a_name_is_given_once(store: &Store) {
    create(store, "once", "first").await;
    assert_eq!(store.create("once", Bytes::from("second")).await.unwrap(), Created::Exists);
    assert_eq!(store.get("once").await.unwrap(), "first");
}

async fn an_empty_object_is_an_object(store: &Store) {
    create(store, "empty", "").await;
    assert_eq!(store.get("empty").await.unwrap(), "");
    assert_eq!(store.get_range("empty", 0..0).await.unwrap(), "");
    assert_eq!(store.info("empty").await.unwrap().expect("it is there").bytes, 0);
}

async fn a_range_has_exactly_the_bytes_asked_for(store: &Store) {
    create(store, "range", "0123456789").await;
    for (range, want) in [(0..10, "0123456789"), (3..5, "34"), (9..10, "9"), (4..4, "")] {
        assert_eq!(store.get_range("range", range.clone()).await.unwrap(), want, "{range:?}");
    }
    for range in [0..11, 9..12, 10..11, 20..30] {
        let error = store.get_range("range", range.clone()).await.unwrap_err();
        assert_eq!(error.failure, Failure::Short, "{range:?}: {error}");
    }
}

async fn what_is_not_there_is_missed_without_a_fuss(store: &Store) {
    create(store, "there/object", "x").await;
    for name in ["gone", "gone/too", "there/gone", "there/object/below"] {
        assert_eq!(store.get(name).await.unwrap_err().failure, Failure::NotFound, "{name}");
        assert_eq!(store.get_range(name, 0..1).await.unwrap_err().failure, Failure::NotFound, "{name}");
        assert_eq!(store.info(name).await.unwrap(), None, "{name}");
        store.delete(name).await.unwrap();
    }
    assert_eq!(store.info("there").await.unwrap(), None, "a folder is no object");
    assert_eq!(store.list("gone", "", 10).await.unwrap(), []);
    assert_eq!(store.list("../", "", 10).await.unwrap(), []);
}

async fn a_list_is_in_order_and_goes_on_behind_any_name(store: &Store) {
    let sorted =
        ["list/a-b", "list/a.b", "list/a/a", "list/a/b/c", "list/a/c", "list/a0", "list/aa", "list/b"];
    for at in [3, 0, 7, 5, 1, 6, 2, 4] {
        create(store, sorted[at], "x").await;
    }
    create(store, "listless", "x").await;
    let names = async |prefix: &str, after: &str, max| -> Vec<String> {
        store.list(prefix, after, max).await.unwrap().into_iter().map(|object| object.name).collect()
    };
    assert_eq!(names("list/", "", 100).await, sorted);
    assert_eq!(names("list/a", "", 100).await, sorted[..7]);
    assert_eq!(names("list/a/", "", 100).await, sorted[2..5]);
    assert_eq!(names("list/", "list/a/b", 2).await, sorted[3..5], "behind a name that is not there");
    assert_eq!(names("list/a/", "list", 1).await, sorted[2..3], "from before the prefix");
    assert_eq!(names("list/a/", "list/b", 100).await, [""; 0], "from behind it");
    let mut paged = Vec::new();
    while let Some(last) = names("list/", paged.last().map_or("", String::as_str), 3).await.last() {
        let after = paged.last().cloned().unwrap_or_default();
        paged.extend(names("list/", &after, 3).await);
        assert_eq!(paged.last(), Some(last));
    }
    assert_eq!(paged, sorted);
}

async fn a_deleted_name_can_be_used_again(store: &Store) {
    for bytes in ["first", "second"] {
        create(store, "again/object", bytes).await;
        assert_eq!(store.get("again/object").await.unwrap(), bytes);
        store.delete("again/object").await.unwrap();
        assert_eq!(store.info("again/object").await.unwrap(), None);
        assert_eq!(store.list("again", "", 10).await.unwrap(), []);
    }
}

async fn a_name_that_could_lead_elsewhere_is_refused(store: &Store) {
    for name in [
        "",
        "/",
        "/etc/passwd",
        "../up",
        "a/../../up",
        ".drafts/x",
        "a//b",
        "a/",
        "a b",
        "a?b=c",
        "%2e%2e/up",
    ] {
        let error = store.create(name, Bytes::new()).await.unwrap_err();
        assert_eq!(error.failure, Failure::Refused, "{error}");
        assert_eq!(store.get(name).await.unwrap_err().failure, Failure::Refused, "{name}");
        assert_eq!(store.delete(name).await.unwrap_err().failure, Failure::Refused, "{name}");
    }
}

async fn a_claim_knows_whose_it_is(store: &Store) {
    let (ours, theirs) = (Bytes::from("writer 1, attempt 1"), Bytes::from("writer 2, attempt 1"));
    assert_eq!(put_if_absent(&**store, "claim", ours.clone()).await.unwrap(), PutOutcome::Ours);
    assert_eq!(put_if_absent(&**store, "claim", theirs).await.unwrap(), PutOutcome::Theirs(ours.clone()));
    assert_eq!(
        put_if_absent(&**store, "claim", ours).await.unwrap(),
        PutOutcome::Ours,
        "as after a lost answer"
    );
}

async fn of_many_who_create_a_name_one_does(store: &Store) {
    let report = race(store.clone(), 10, 8).await.unwrap();
    assert!(report.is_trustworthy(), "{report}");
    assert_eq!(store.list("race", "", 10).await.unwrap(), [], "nothing stays behind");
}

async fn a_large_object_is_whole(store: &Store) {
    let bytes: Bytes = (0..9_000_000_u32).map(|at| (at.wrapping_mul(2_654_435_761) >> 24) as u8).collect();
    assert_eq!(store.create("large", bytes.clone()).await.unwrap(), Created::Yes);
    assert!(store.get("large").await.unwrap() == bytes);
    assert!(store.get_range("large", 1_000_000..2_000_001).await.unwrap() == bytes[1_000_000..2_000_001]);
    assert_eq!(store.read_back("large").await.unwrap(), (9_000_000, crc32c::crc32c(&bytes)));
    let attested = store.attest("large").await.unwrap();
    assert!(attested.is_none_or(|found| found == (9_000_000, crc32c::crc32c(&bytes))), "{attested:?}");
    assert_eq!(store.list("trial/", "", 10).await.unwrap(), [], "nothing stays behind");
}

async fn parts_in_any_order_become_one_object(store: &Store) {
    let step = async |step| store.multipart("in=parts/a", step).await.unwrap();
    let (id, full) = (&step(Multipart::Begin).await, Bytes::from(vec![7; PART_BYTES]));
    step(Multipart::Part { id, number: 2, bytes: "sent again".into() }).await;
    let last = step(Multipart::Part { id, number: 2, bytes: "the end".into() }).await;
    let receipts = &[step(Multipart::Part { id, number: 1, bytes: full.clone() }).await, last];
    assert_eq!(store.info("in=parts/a").await.unwrap(), None);
    step(Multipart::Complete { id, receipts }).await;
    step(Multipart::Close { id: Some(id) }).await;
    // It has no checksum by which the store could tell what was damaged on its way to us.
    let is_whole = async || store.get("in=parts/a").await.unwrap() == [&full[..], b"the end"].concat();
    assert!(is_whole().await || is_whole().await || is_whole().await);
    assert_eq!(store.list(UPLOADS, "", 10).await.unwrap(), []);
}

async fn a_closed_upload_leaves_nothing(store: &Store) {
    let step = |step| store.multipart("given-up", step);
    let id = &step(Multipart::Begin).await.unwrap();
    let receipts = &[step(Multipart::Part { id, number: 1, bytes: "x".into() }).await.unwrap()];
    for _ in 0..2 {
        step(Multipart::Close { id: Some(id) }).await.unwrap();
    }
    step(Multipart::Complete { id, receipts }).await.unwrap_err();
    assert_eq!(store.info("given-up").await.unwrap(), None);
    assert_eq!(store.list(UPLOADS, "", 10).await.unwrap(), []);
}

/// Tells every writer that it has created the object.
#[derive(Default)]
struct Unconditional;

impl Hook for Unconditional {
    async fn handle<T: Any + Send>(&self, _: Request<'_>, send: StoreFuture<'_, T>) -> Result<T, StoreError> {
        let mut response = send.await?;
        if let Some(created) = (&mut response as &mut dyn Any).downcast_mut::<Created>() {
            *created = Created::Yes;
        }
        Ok(response)
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_race_detects_a_store_without_conditional_create() {
    let store: Store = Arc::new(Hooked::<Unconditional>::default());
    let report = race(store.clone(), 5, 4).await.unwrap();
    assert!(!report.is_trustworthy() && report.several_winners == 5, "{report}");
    assert_eq!(store.list("", "", 10).await.unwrap(), [], "nothing stays behind");
}
