use std::num::NonZeroU64;
use std::sync::Arc;
use std::time::{Duration, Instant};

use kafka_protocol::messages::alter_client_quotas_request::{EntityData, EntryData, OpData};
use kafka_protocol::messages::{AlterClientQuotasRequest, DescribeClientQuotasRequest};

use super::bucket::{Buckets, PAUSE_MAX, UNUSED_MAX};
use super::command::ENTITIES_MAX;
use super::entity::{Entity, KEYS, Part};
use super::{Meter, Quotas, Rate, alter_client_quotas, describe_client_quotas};
use crate::metadata::{Change, Found, Journal};
use crate::security::Access;
use crate::session::{Identity, Principal};

fn quotas() -> Arc<Quotas> {
    Quotas::open(Journal::closed(), &mut Found::default()).unwrap()
}

/// `-` is absent, and `*` the default.
fn entity(user: &str, client_id: &str) -> Entity {
    let part = |name: &str| match name {
        "-" => Part::Absent,
        "*" => Part::Default,
        name => Part::Named(name.to_owned()),
    };
    Entity { user: part(user), client_id: part(client_id) }
}

fn rate(bytes: u64) -> NonZeroU64 {
    NonZeroU64::new(bytes).unwrap()
}

fn meter(quotas: &Arc<Quotas>, user: &str) -> Meter {
    let user = Identity { principal: Principal::user(user), former: Some(Principal::user("former")) };
    Meter::new(quotas.clone(), user, "app".into())
}

fn setting(users: &[&str]) -> AlterClientQuotasRequest {
    let entry = |user: &&str| {
        let part = EntityData::default().with_entity_type("user".into());
        EntryData::default()
            .with_entity(vec![part.with_entity_name(Some((*user).to_owned().into()))])
            .with_ops(vec![OpData::default().with_key("producer_byte_rate".into()).with_value(5.0)])
    };
    AlterClientQuotasRequest::default().with_entries(users.iter().map(entry).collect())
}

#[test]
fn a_bucket_takes_a_burst_and_then_drains_at_its_rate() {
    let (start, seconds) = (Instant::now(), Duration::from_secs);
    let bucket = Buckets::default().of("a", rate(1000), start);
    assert_eq!(bucket.add(10_000, start), None);
    assert_eq!(bucket.add(2000, start), Some(start + seconds(2)));
    assert_eq!(bucket.add(1000, start + seconds(2)), Some(start + seconds(3)));
    let later = start + seconds(3600);
    assert_eq!(bucket.add(11_000, later), Some(later + seconds(1)), "idle time earns only one burst");
    assert_eq!(bucket.add(usize::MAX, later), Some(later + PAUSE_MAX));
    assert_eq!(bucket.add(0, later + PAUSE_MAX), None);
}

#[test]
fn unused_buckets_are_bounded_and_used_ones_stay() {
    let (now, mut buckets) = (Instant::now(), Buckets::default());
    let used = buckets.of("used", rate(1), now);
    for owner in 0..3 * UNUSED_MAX {
        buckets.of(owner, rate(1), now).add(1, now);
        assert!(buckets.count() <= 2 * (UNUSED_MAX + 1));
    }
    assert!(Arc::ptr_eq(&used, &buckets.of("used", rate(1), now)));
}

#[test]
fn the_most_specific_quota_applies() {
    let order = [
        ("alice", "app"),
        ("former", "app"),
        ("alice", "*"),
        ("alice", "-"),
        ("former", "-"),
        ("*", "app"),
        ("*", "*"),
        ("*", "-"),
        ("-", "app"),
        ("-", "*"),
    ];
    let quotas = quotas();
    for (bytes, (user, client_id)) in (1..).zip(order) {
        quotas.set(entity(user, client_id), Rate::Consumer, Some(rate(bytes)));
    }
    quotas.set(entity("alice", "app"), Rate::Producer, Some(rate(99)));
    let meter = meter(&quotas, "alice");
    for (bytes, (user, client_id)) in (1..).zip(order) {
        assert_eq!(meter.allowance().unwrap().bytes_max(), 10 * bytes, "{user} {client_id}");
        quotas.set(entity(user, client_id), Rate::Consumer, None);
    }
    assert!(meter.allowance().is_none());
    quotas.set(entity("alice", "app"), Rate::Producer, None);
    assert_eq!((quotas.version(), quotas.entity_count()), (0, 0));
}

#[test]
fn clients_share_a_bucket_across_what_the_entity_leaves_out() {
    for (user, client_id, across_users, across_ids) in
        [("*", "*", false, false), ("*", "-", false, true), ("-", "*", true, false)]
    {
        let quotas = quotas();
        quotas.set(entity(user, client_id), Rate::Producer, Some(rate(1)));
        let bucket = |user, client_id| {
            quotas.bucket(Rate::Producer, &Principal::user(user).into(), client_id).unwrap()
        };
        let shares = |user, client_id| Arc::ptr_eq(&bucket("alice", "app"), &bucket(user, client_id));
        assert_eq!((shares("bob", "app"), shares("alice", "")), (across_users, across_ids));
    }
}

#[test]
fn a_new_connection_pauses_before_it_reads_and_then_gets_its_turn() {
    let quotas = quotas();
    quotas.set(entity("alice", "-"), Rate::Consumer, Some(rate(1)));
    let (first, second) = (meter(&quotas, "alice"), meter(&quotas, "alice"));
    assert_eq!(first.allowance().unwrap().pause_first(), None);
    assert!(first.allowance().unwrap().fetched(200).is_some());
    assert!(second.allowance().unwrap().pause_first().is_some());
    assert_eq!(second.allowance().unwrap().pause_first(), None);
}

#[test]
fn keys_lead_back_to_entities_and_unknown_ones_are_refused() {
    let odd = entity("a/\"b\n", "*");
    let key = odd.key(Rate::Consumer);
    assert_eq!(key, r#"quota/consumer_byte_rate/{"client-id":null,"user":"a/\"b\n"}"#);
    assert_eq!(Entity::parse_key(&key[KEYS.len()..]), Ok((odd, Rate::Consumer)));
    let unknown = [r#"quota/request_percentage/{"user":null}"#, "quota/producer_byte_rate/{}", "quota/x"];
    for (key, value) in unknown.map(|key| (key, 1)).into_iter().chain([(&*key, 0)]) {
        let mut found = Found::from_iter([Change::put(key, &value)]);
        assert!(Quotas::open(Journal::closed(), &mut found).is_err(), "{key}");
    }
}

#[tokio::test]
async fn entities_are_bounded_and_an_unconfirmed_write_is_not_applied() {
    let stored =
        (1..ENTITIES_MAX).map(|number| Change::put(entity(&number.to_string(), "-").key(Rate::Consumer), &1));
    let quotas = Quotas::open(Journal::closed(), &mut stored.collect()).unwrap();
    let access = Access::everything(Principal::anonymous());
    for (only_check, codes) in [(true, [0, 44, 0]), (false, [7, 7, 7])] {
        let request = setting(&["last", "beyond", "1"]).with_validate_only(only_check);
        let response = alter_client_quotas(&quotas, &access, request).await;
        assert_eq!(Vec::from_iter(response.entries.iter().map(|entry| entry.error_code)), codes);
        assert_eq!(quotas.entity_count(), ENTITIES_MAX - 1);
    }
}

#[tokio::test]
async fn both_requests_need_a_permission_on_the_cluster() {
    let (quotas, access) = (quotas(), Access::nothing(Principal::user("alice")));
    let described = describe_client_quotas(&quotas, &access, &DescribeClientQuotasRequest::default());
    assert_eq!((described.error_code, described.entries), (31, None));
    assert_eq!(alter_client_quotas(&quotas, &access, setting(&["alice"])).await.entries[0].error_code, 31);
}
