//! A slow or hung object store delays only the records that are in it.

use std::time::Instant;

use thalweg_remote::store::Operation;

use crate::client::Isolation::Committed;
use crate::client::{EARLIEST_LOCAL, FetchSession, Producer};
use crate::world::{Setup, Sim, pass, simulate, store, until};

const TIERED: [(&str, &str); 3] =
    [("remote.storage.enable", "true"), ("segment.ms", "500"), ("local.retention.ms", "500")];
const OLD: [&str; 3] = ["a~300000", "b~300000", "c~300000"];

fn setup() -> Setup {
    Setup::single().with_store().with(|it| {
        (it.broker.tier.upload_age_max_ms, it.broker.store.requests.timeout_ms) = (500, 80_000);
    })
}

/// A consumer of a local topic, and of one whose records and aborted transaction are only in the store.
async fn consumer(sim: &Sim) -> FetchSession {
    sim.create_topic("old", 1, &TIERED).await;
    sim.create_topic("live", 1, &[]).await;
    let mut producer = Producer::transactional(sim, "id").await;
    producer.send("old", 0, &["aborted"]).await.unwrap();
    for record in OLD {
        sim.produce("old", 0, &[record]).await;
    }
    producer.abort().await.unwrap();
    until("the records have left the disk", async || {
        sim.list_offset("old", 0, EARLIEST_LOCAL, Committed).await == 5
    })
    .await;
    sim.restart(1).await;
    pass(3000).await;
    let mut session = FetchSession::new(&sim.new_client(), 1, "", Committed);
    session.positions = [(("live", 0), 0), (("old", 0), 0)].into();
    session
}

/// Returns the records of `old`, and how many milliseconds the fetch took.
async fn poll(session: &mut FetchSession) -> (Vec<String>, u128) {
    let start = Instant::now();
    let listed = session.fetch(500).await.unwrap().into_iter().filter(|(key, _)| key.0 == "old");
    (listed.flat_map(|it| it.1.unwrap().records).map(|it| it.1).collect(), start.elapsed().as_millis())
}

#[test]
fn a_store_that_hangs_delays_no_local_record() {
    simulate(setup(), async |sim| {
        let mut session = consumer(&sim).await;
        store::set_delay_ms(Operation::GetRange, 70_000);
        let before = store::requests(Operation::GetRange);
        for round in 0..30 {
            // The record is there before the fetch, or arrives while that waits.
            let produce = async {
                pass(round % 2 * 100).await;
                sim.produce("live", 0, &["news"]).await
            };
            let ((_, took_ms), offset) = tokio::join!(poll(&mut session), produce);
            assert!(took_ms < 200 && session.positions[&("live", 0)] == offset + 1, "after {took_ms} ms");
            assert!((500..600).contains(&poll(&mut session).await.1));
        }
        assert_eq!(store::requests(Operation::GetRange) - before, 1);
        assert!(sim.fetch_memory_bytes(1) <= 1 << 20, "one read has memory");
        pass(6000).await;
        assert_eq!(sim.fetch_memory_bytes(1), 0);
    });
}

#[test]
fn a_store_that_is_slower_than_every_fetch_delivers_without_repeated_downloads() {
    // The last consumer comes back only after the broker has given up its reads.
    for (is_busy, pause_ms, max_bytes) in
        [(false, 0, 1 << 20), (true, 100, 1 << 20), (true, 100, 1), (true, 7000, 1)]
    {
        simulate(setup(), async move |sim| {
            let mut session = consumer(&sim).await;
            session.request.max_bytes = max_bytes;
            store::set_delay_ms(Operation::GetRange, 3000);
            let (mut records, before, start) = (Vec::new(), store::range_bytes(), Instant::now());
            while session.positions[&("old", 0)] < 5 {
                assert!(start.elapsed().as_secs() < 200, "only {records:?} have arrived");
                pass(pause_ms).await;
                if is_busy {
                    sim.produce("live", 0, &["news"]).await;
                }
                let (found, took_ms) = poll(&mut session).await;
                assert!(took_ms < if pause_ms == 100 { 100 } else { 600 }, "a fetch took {took_ms} ms");
                records.extend(found);
            }
            assert_eq!(records, OLD);
            // As with a quick store, a seek reads a small piece, and the next read the piece around it.
            let downloaded = (store::range_bytes() - before) / 300_000;
            assert!(downloaded <= 1 + OLD.len(), "{downloaded} records were downloaded");
            assert_eq!(sim.fetch_memory_bytes(1), 0);
        });
    }
}
