//! A machine is cloned with its disk, and boots at another address.

use crate::client::Isolation::Committed;
use crate::world::{Setup, Sim, State, network, pass, simulate};

fn seeded() -> Setup {
    Setup::cluster(3).with(|it| it.seeds = 3)
}

/// A record that the clone lacks.
async fn write(sim: &Sim) {
    sim.create_topic("t", 1, &[]).await;
    sim.produce("t", 0, &["kept"]).await;
}

async fn check(sim: &Sim) {
    sim.healthy().await;
    assert_eq!(sim.read("t", 0, Committed).await, ["kept"]);
}

/// Node 1 is the controller and the Raft leader.
#[test]
fn a_clone_is_refused_also_while_its_original_restarts() {
    for (setup, node) in [(seeded().with_store(), 1), (seeded(), 3), (Setup::cluster(2), 2)] {
        simulate(setup, async move |sim| {
            let clone = sim.clone_machine(node);
            write(&sim).await;
            assert!(clone.try_start(node).await.unwrap_err().contains("it is a copy"));
            check(&sim).await;

            sim.stop(node).await;
            pass(3000).await;
            assert!(clone.try_start(node).await.unwrap_err().contains("delete the file COPY"));
            sim.start(node).await;
            check(&sim).await;
        });
    }
}

#[test]
fn a_node_that_reaches_only_the_clone_does_not_admit_it() {
    simulate(seeded(), async |sim| {
        let clone = sim.clone_machine(3);
        write(&sim).await;
        network::cut(sim.address(2), sim.address(3));
        network::cut(clone.address(3), sim.address(1));
        pass(3000).await;
        clone.launch(3);
        pass(10_000).await;
        assert_eq!(sim.state(3), State::Serving);
        network::heal();
        assert!(clone.exited(3).await.unwrap_err().contains("it is a copy"));
        check(&sim).await;
    });
}

#[test]
fn a_short_pause_of_the_original_does_not_let_its_clone_in() {
    simulate(seeded(), async |sim| {
        let clone = sim.clone_machine(3);
        write(&sim).await;
        sim.pause(3);
        clone.launch(3);
        pass(1500).await;
        sim.resume(3);
        assert!(clone.exited(3).await.unwrap_err().contains("it is a copy"));
        check(&sim).await;
    });
}
