//! Client quotas: how they are set and described, and what a client over its quota sees.

use std::time::{Duration, Instant};

use kafka_protocol::messages::alter_client_quotas_request::{EntityData, EntryData, OpData};
use kafka_protocol::messages::describe_client_quotas_request::ComponentData;
use kafka_protocol::messages::{
    AlterClientQuotasRequest, ApiVersionsRequest, DescribeClientQuotasRequest, ProduceRequest,
};

use crate::client::{FETCH, PRODUCE, Raw, api_versions, fetch, frame, produce};
use crate::wire::world::World;

const PRODUCER: &str = "producer_byte_rate";
const CONSUMER: &str = "consumer_byte_rate";
const ANONYMOUS: &[Part] = &[("user", Some("ANONYMOUS"))];

type Part = (&'static str, Option<&'static str>);

/// A value of none removes the quota.
fn entry(parts: &[Part], ops: &[(&'static str, Option<f64>)]) -> EntryData {
    let part = |(kind, name): &Part| {
        EntityData::default().with_entity_type((*kind).into()).with_entity_name(name.map(Into::into))
    };
    let op = |(key, value): &(&'static str, Option<f64>)| {
        OpData::default()
            .with_key((*key).into())
            .with_value(value.unwrap_or(0.0))
            .with_remove(value.is_none())
    };
    EntryData::default().with_entity(parts.iter().map(part).collect()).with_ops(ops.iter().map(op).collect())
}

async fn alter(client: &mut Raw, entries: Vec<EntryData>, validate_only: bool) -> Vec<i16> {
    let request = AlterClientQuotasRequest::default().with_entries(entries).with_validate_only(validate_only);
    client.call(&request, 1).await.entries.iter().map(|entry| entry.error_code).collect()
}

async fn set(client: &mut Raw, parts: &[Part], key: &'static str, value: Option<f64>) {
    assert_eq!(alter(client, vec![entry(parts, &[(key, value)])], false).await, [0]);
}

/// The values of the matching entities in ascending order, or the error code.
async fn describe(client: &mut Raw, filter: &[(Part, i8)], strict: bool) -> Result<Vec<u64>, i16> {
    let components = filter.iter().map(|((kind, name), how)| {
        let component = ComponentData::default().with_entity_type((*kind).into());
        component.with_match_type(*how).with_match(name.map(Into::into))
    });
    let request = DescribeClientQuotasRequest::default().with_components(components.collect());
    let response = client.call(&request.with_strict(strict), 0).await;
    let entries = response.entries.ok_or(response.error_code)?;
    let mut values = Vec::from_iter(entries.iter().flat_map(|it| &it.values).map(|it| it.value as u64));
    values.sort_unstable();
    Ok(values)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn quotas_survive_a_restart_and_are_found_by_filters() {
    let (alice, user, app) = (("user", Some("alice")), ("user", None), ("client-id", Some("app")));
    let world = World::start().await;
    let mut client = world.client().await;
    let entries = vec![
        entry(&[alice], &[(PRODUCER, Some(1.0)), (CONSUMER, Some(9.0))]),
        entry(&[app, alice], &[(PRODUCER, Some(2.0))]),
        entry(&[user], &[(CONSUMER, Some(3.0))]),
        entry(&[app], &[(CONSUMER, Some(4.0)), ("request_percentage", None)]),
    ];
    assert_eq!(alter(&mut client, entries.clone(), true).await, [0; 4]);
    assert_eq!(describe(&mut client, &[], false).await, Ok(vec![]));
    assert_eq!(alter(&mut client, entries, false).await, [0; 4]);
    set(&mut client, &[alice], CONSUMER, None).await;

    let world = world.restart().await;
    let mut client = world.client().await;
    for (filter, strict, wanted) in [
        (vec![], false, Ok(vec![1, 2, 3, 4])),
        (vec![], true, Ok(vec![])),
        (vec![(alice, 0)], false, Ok(vec![1, 2])),
        (vec![(alice, 0)], true, Ok(vec![1])),
        (vec![(user, 1)], false, Ok(vec![3])),
        (vec![(user, 2)], true, Ok(vec![1, 3])),
        (vec![(user, 2), (app, 0)], false, Ok(vec![2])),
        (vec![(("ip", None), 2)], false, Ok(vec![])),
        (vec![(("ip", None), 2), (user, 2)], false, Err(42)),
        (vec![(user, 0)], false, Err(42)),
        (vec![(alice, 2)], false, Err(42)),
        (vec![(user, 1), (alice, 0)], false, Err(42)),
        (vec![(("group", None), 2)], false, Err(35)),
    ] {
        assert_eq!(describe(&mut client, &filter, strict).await, wanted, "{filter:?}, strict: {strict}");
    }
    world.end().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_invalid_quota_is_refused_with_all_of_its_entity() {
    let world = World::start().await;
    let mut client = world.client().await;
    let (good, user) = ((CONSUMER, Some(5.0)), ("user", None));
    let values = [0.0, -1.0, 1.5, 1e19, f64::NAN, f64::INFINITY].map(|value| (PRODUCER, Some(value)));
    let keys = ["request_percentage", "controller_mutation_rate", "x", CONSUMER].map(|key| (key, Some(5.0)));
    let entities: [&[Part]; 5] =
        [&[], &[("ip", None)], &[("group", None)], &[("user", Some(""))], &[user, user]];
    let bad_ops = values.into_iter().chain(keys).map(|bad| entry(&[user], &[good, bad]));
    for bad in bad_ops.chain(entities.map(|parts| entry(parts, &[good]))) {
        assert_eq!(alter(&mut client, vec![bad.clone()], false).await, [42], "{bad:?}");
    }
    let twice = entry(&[user], &[good]);
    let entries = vec![twice.clone(), entry(ANONYMOUS, &[(PRODUCER, Some(7.0))]), twice];
    assert_eq!(alter(&mut client, entries, false).await, [42, 0, 42]);
    assert_eq!(describe(&mut client, &[], false).await, Ok(vec![7]));
    world.end().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_producer_over_its_quota_is_paused_even_without_acks() {
    let world = World::start().await;
    for (acks, rate) in [(-1, 10_000), (0, 10_001)] {
        let mut client = world.client().await;
        set(&mut client, ANONYMOUS, PRODUCER, Some(rate as f64)).await;
        let (start, request) = (Instant::now(), produce(&vec![0; 11 * rate]).with_acks(acks));
        client.send(&[frame(&request, PRODUCE), frame(&produce(b"next"), PRODUCE)].concat()).await;
        if acks != 0 {
            let response = client.answer_to::<ProduceRequest>(PRODUCE).await;
            assert_eq!(response.responses[0].partition_responses[0].error_code, 0);
        }
        client.answer_to::<ProduceRequest>(PRODUCE).await;
        assert!(start.elapsed() >= Duration::from_secs(1), "acks={acks}: {:?}", start.elapsed());
    }
    world.end().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_response_comes_before_the_pause_which_holds_up_nobody_else() {
    let world = World::start().await;
    let (mut client, mut other) = (world.client().await, world.client().await);
    set(&mut other, &[("client-id", None)], PRODUCER, Some(1.0)).await;
    let throttle_ms = client.call(&produce(&[0; 1000]), PRODUCE).await.throttle_time_ms;
    assert!((180_000..=300_000).contains(&throttle_ms), "{throttle_ms}");
    client.send(&api_versions()).await;
    assert_eq!(other.call(&ApiVersionsRequest::default(), 0).await.error_code, 0);
    assert_eq!(other.call(&fetch(0, 1 << 20), FETCH).await.throttle_time_ms, 0);
    set(&mut other, &[("client-id", None)], PRODUCER, None).await;
    assert_eq!(other.call(&produce(&[0; 1000]), PRODUCE).await.throttle_time_ms, 0);
    world.end().await;
    assert_eq!(client.ended().await, 0);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_consumer_gets_one_burst_at_most_and_no_more_by_reconnecting() {
    let world = World::start().await;
    let mut client = world.client().await;
    for _ in 0..3 {
        client.call(&produce(&[0; 2000]), PRODUCE).await;
    }
    set(&mut client, ANONYMOUS, CONSUMER, Some(10.0)).await;
    let response = client.call(&fetch(0, 1 << 20), FETCH).await;
    let bytes = response.responses[0].partitions[0].records.as_ref().unwrap().len();
    assert!((2000..2100).contains(&bytes), "one batch, not {bytes} B");
    assert!((150_000..200_000).contains(&response.throttle_time_ms), "{}", response.throttle_time_ms);
    let response = world.client().await.call(&fetch(0, 1 << 20), FETCH).await;
    assert!(response.responses.is_empty() && response.throttle_time_ms > 0, "{response:?}");
    world.end().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_throttled_fetch_still_advances_its_session() {
    let world = World::start().await;
    let mut admin = world.client().await;
    admin.call(&produce(&[0; 2000]), PRODUCE).await;
    set(&mut admin, ANONYMOUS, CONSUMER, Some(10.0)).await;
    let id = world.client().await.call(&fetch(0, 1 << 20).with_session_epoch(0), FETCH).await.session_id;
    let request = fetch(1, 1 << 20).with_max_wait_ms(0).with_session_id(id).with_session_epoch(1);
    let response = world.client().await.call(&request, FETCH).await;
    assert!(id != 0 && response.session_id == id && response.throttle_time_ms > 0, "{response:?}");
    set(&mut admin, ANONYMOUS, CONSUMER, None).await;
    let response = admin.call(&request.with_session_epoch(2).with_topics(Vec::new()), FETCH).await;
    assert_eq!((response.error_code, response.session_id, response.responses.len()), (0, id, 0));
    world.end().await;
}
