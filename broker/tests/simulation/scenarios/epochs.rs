//! A position from ListOffsets passes the check for truncation at every later leader (KIP-320).

use crate::client::Isolation::Uncommitted;
use crate::client::{EARLIEST_LOCAL, LATEST_TIERED, retry};
use crate::world::{Setup, Sim, pass, simulate, until};

/// Makes `node` the only replica, so that it starts from the bucket. Returns its epoch.
async fn move_to(sim: &Sim, node: i32) -> i32 {
    sim.reassign(1, "t", 0, &[node]).await.unwrap();
    until("the leader has moved", async || sim.leader("t", 0).await == node).await;
    sim.healthy().await;
    sim.metadata(node, "t").await.unwrap().partitions[0].leader_epoch
}

#[test]
fn a_leader_invents_no_epoch_for_records_in_the_bucket() {
    for storage in
        [("remote.storage.enable", "true"), ("storage.mode", "hybrid"), ("storage.mode", "diskless")]
    {
        let setup = Setup::cluster(3).with_store().with(|it| it.broker.tier.upload_age_max_ms = 500);
        simulate(setup, async move |sim| {
            sim.create_topic("t", 1, &[storage]).await;
            let mut written = Vec::new();
            for node in [2, 3, 1] {
                let (current, time) = (move_to(&sim, node).await, thalweg_io::wall_ms());
                let last = sim.produce("t", 0, &["value"]).await;
                written.push((time, last, current));
                for (time, offset, epoch) in written.iter().copied() {
                    let found =
                        retry(async || sim.list_offset_at(node, ("t", 0), time, Uncommitted).await).await;
                    let found = found.map(|it| (it.offset, it.leader_epoch)).unwrap();
                    assert!(
                        found == (offset, epoch) || (found == (offset, -1) && offset < last),
                        "{found:?}"
                    );
                    let (ended, end) = sim.end_of_epoch(node, ("t", 0), epoch, current).await.unwrap();
                    assert!(ended == epoch && end > offset, "epoch {epoch}: {ended} ends at {end}");
                }
                let uploaded = async || sim.list_offset("t", 0, LATEST_TIERED, Uncommitted).await == last;
                until("the record is uploaded", uploaded).await;
                pass(2000).await;
            }
            assert!(sim.list_offset("t", 0, EARLIEST_LOCAL, Uncommitted).await > 0, "{storage:?}");
        });
    }
}
