//! Who may write for a thing.

use thalweg_remote::internal::leases::keys::Resource;
use thalweg_remote::internal::leases::owner::{ClaimError, OwnedError, Session};
use thalweg_remote::internal::leases::{Condition, Put};

use crate::leases::{LONG, Shared, conflict};

fn orders() -> Resource {
    Resource::Topic("orders".to_owned())
}

pub(crate) async fn an_owner_keeps_others_out_until_it_lets_go(store: &Shared) {
    let first = Session::begin(store.clone(), "first", LONG).await.unwrap();
    let second = Session::begin(store.clone(), "second", LONG).await.unwrap();
    let owned = first.claim(orders()).await.unwrap();
    let Err(ClaimError::Held { by, .. }) = second.claim(orders()).await else { panic!("two owners") };
    assert_eq!((by.epoch, by.writer.as_deref()), (owned.epoch(), Some(first.writer())));
    owned.put_if(Put::new("/t/a", "1"), &[Condition::absent("/t/a")]).await.unwrap();
    let lost = owned.put_if(Put::new("/t/a", "2"), &[Condition::absent("/t/a")]).await;
    let Err(OwnedError::Metadata(lost)) = lost else { panic!("{lost:?}") };
    assert_eq!(conflict::<()>(Err(lost)).0, "/t/a");
    let epoch = owned.epoch();
    owned.release().await.unwrap();
    let owned = second.claim(orders()).await.unwrap();
    assert!(owned.epoch() > epoch);
    // What a session has is free when it ends.
    second.end().await.unwrap();
    assert!(first.claim(orders()).await.unwrap().epoch() > owned.epoch());
}

pub(crate) async fn who_lost_its_lease_is_fenced_whether_somebody_came_or_not(store: &Shared) {
    let first = Session::begin(store.clone(), "first", LONG).await.unwrap();
    let owned = first.claim(orders()).await.unwrap();
    store.revoke(lease_of(store, first.writer()).await).await.unwrap();
    let refused = owned.put_if(Put::new("/t/a", "1"), &[]).await;
    assert!(matches!(refused, Err(OwnedError::Fenced { by: None, .. })), "{refused:?}");
    assert!(matches!(first.claim(orders()).await, Err(ClaimError::SessionOver { .. })));
    let second = Session::begin(store.clone(), "second", LONG).await.unwrap();
    let next = second.claim(orders()).await.unwrap();
    let refused = owned.delete_if("/t/a", &[]).await;
    let Err(OwnedError::Fenced { by: Some(by), thing }) = refused else { panic!("{refused:?}") };
    assert_eq!((by.epoch, by.writer.as_deref(), thing), (next.epoch(), Some(second.writer()), orders()));
    next.put_if(Put::new("/t/a", "2"), &[]).await.unwrap();
    let refused = owned.release().await;
    assert!(matches!(refused, Err(OwnedError::Fenced { .. })), "{refused:?}");
    assert_eq!(store.get("/t/a").await.unwrap().unwrap().value, "2");
}

/// The lease that a session's entry is bound to.
pub(crate) async fn lease_of(store: &Shared, writer: &str) -> thalweg_remote::internal::leases::LeaseId {
    let key = thalweg_remote::internal::leases::keys::writer(writer);
    store.get(&key).await.unwrap().expect("it is alive").lease.expect("it has a lease")
}

pub(crate) async fn a_session_gets_anew_what_it_had(store: &Shared) {
    let session = Session::begin(store.clone(), "only", LONG).await.unwrap();
    let before = session.claim(orders()).await.unwrap();
    let after = session.claim(orders()).await.unwrap();
    assert!(after.epoch() > before.epoch());
    let refused = before.put_if(Put::new("/t/a", "1"), &[]).await;
    assert!(matches!(refused, Err(OwnedError::Fenced { by: Some(_), .. })), "{refused:?}");
    after.put_if(Put::new("/t/a", "1"), &[]).await.unwrap();
}
