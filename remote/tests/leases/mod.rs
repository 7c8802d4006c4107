//! What a store of metadata promises, stated once and tried on each; then what only one of them can suffer.

mod contract;
mod embedded;
#[cfg(feature = "etcd")]
mod etcd;
mod owners;
mod races;
mod uploads;

use std::sync::Arc;
use std::time::Duration;

use thalweg_remote::internal::leases::Metadata;
use thalweg_remote::leases::MetadataError;

/// Makes a test of every case for a store, which `$start` begins; none where it can't be had.
macro_rules! contract {
    ($store:ident: $start:expr) => {
        mod $store {
            contract!(@cases $start,
                contract::a_value_is_there_as_it_was_put
                contract::of_all_who_create_a_key_one_does
                contract::a_write_at_an_old_revision_is_refused_with_what_is_there
                contract::a_key_that_was_made_again_is_another_one
                contract::a_condition_on_another_key_counts
                contract::no_increment_of_many_is_lost
                contract::a_value_over_the_limit_is_refused
                contract::a_watch_tells_every_change_once_and_in_order
                contract::a_watch_without_a_revision_begins_with_what_is_there
                contract::a_lease_lives_as_long_as_it_is_kept_and_takes_its_keys
                contract::a_revoked_lease_is_over_at_once
                contract::another_layout_is_refused
                contract::progress_never_goes_backwards
                races::a_store_that_decides_who_was_first_is_trusted
                owners::an_owner_keeps_others_out_until_it_lets_go
                owners::who_lost_its_lease_is_fenced_whether_somebody_came_or_not
                owners::a_session_gets_anew_what_it_had
                uploads::uploads_continue_only_under_the_lease
                uploads::a_fenced_owner_does_not_take_the_lease
            );
        }
    };
    (@cases $start:expr, $($module:ident::$case:ident)*) => {$(
        #[tokio::test]
        async fn $case() {
            if let Some(store) = $start.await {
                crate::leases::$module::$case(&store.metadata()).await;
            }
        }
    )*};
}

contract!(in_the_log: crate::leases::embedded::Store::start());
#[cfg(feature = "etcd")]
contract!(in_etcd: crate::leases::etcd::Store::start());

/// A lease that outlasts any test.
const LONG: Duration = Duration::from_secs(3600);

/// A store as the cases get it.
type Shared = Arc<dyn Metadata>;

/// What is there instead, from the error of a write that lost.
#[track_caller]
fn conflict<T: std::fmt::Debug>(answer: Result<T, MetadataError>) -> (String, Option<String>) {
    match answer {
        Err(MetadataError::Conflict { key, found }) => {
            (key, found.map(|entry| String::from_utf8(entry.value.into()).expect("text")))
        }
        other => panic!("not a conflict: {other:?}"),
    }
}
