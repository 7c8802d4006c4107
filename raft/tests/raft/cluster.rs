//! The test cluster, as its users see it.

use thalweg_raft::Error;
use thalweg_raft::kv::Query;
use thalweg_raft::testing::Cluster;

#[test]
fn a_majority_goes_on_and_a_minority_does_not() {
    let mut cluster = Cluster::new(3, 1);
    cluster.put("k", "1").unwrap();
    let old = cluster.leader().unwrap();
    let term = cluster.term(old).unwrap();
    cluster.partition(&[old]);
    cluster.put("k", "2").unwrap();
    let new = cluster.leader().unwrap();
    assert!(new != old && cluster.is_leader(new) && cluster.term(new).unwrap() > term);
    cluster.kill(new);
    assert!(matches!(cluster.put("k", "3"), Err(Error::Timeout)));
    assert_eq!(cluster.term(new), None);
    cluster.heal();
    assert_eq!(cluster.get("k").unwrap().unwrap(), "2");
    cluster.restart(new);
    cluster.delete("k").unwrap();
    assert_eq!(cluster.get("k").unwrap(), None);
    assert!(matches!(cluster.put("k", vec![0; 1 << 20]), Err(Error::TooLarge { .. })));
}

#[test]
fn new_members_take_over_from_all_founders() {
    let mut cluster = Cluster::new(1, 2);
    (0..100).for_each(|n| cluster.put(format!("key {n}"), "value").unwrap());
    assert!(matches!(cluster.remove_member(1), Err(Error::Refused(_))));
    let added = [(); 2].map(|()| cluster.add_member().unwrap());
    cluster.remove_member(1).unwrap();
    cluster.kill(1);
    cluster.put("last", "value").unwrap();
    cluster.run(10);
    for node in added.map(|id| cluster.node(id).unwrap()) {
        assert_eq!(node.status().voters, added);
        assert!(node.storage().application().get(b"key 0").unwrap().is_some());
    }
}

#[test]
fn a_partitioned_leader_is_replaced_whatever_the_seed() {
    for seed in 30..60 {
        let mut cluster = Cluster::new(3, seed);
        let mut steps = || {
            cluster.put("k", "1").map_err(|_| "first put")?;
            cluster.partition(&[cluster.leader().unwrap()]);
            cluster.put("k", "2").map_err(|_| "second put")?;
            cluster.heal();
            cluster.get("k").map_err(|_| "get")
        };
        let read = steps();
        let nodes: Vec<_> = (1..=3).map(|id| cluster.node(id).unwrap().status()).collect();
        assert_eq!(read, Ok(Some("2".into())), "seed {seed}: {nodes:?}");
    }
}

#[test]
fn a_removed_member_stays_removed_after_a_kill() {
    let mut cluster = Cluster::new(2, 3);
    cluster.put("k", "1").unwrap();
    let leader = cluster.leader().unwrap();
    cluster.remove_member(3 - leader).unwrap();
    cluster.kill(3 - leader);
    for (before, next) in [("1", "2"), ("2", "3")] {
        cluster.kill(leader);
        cluster.restart(leader);
        assert_eq!(cluster.get("k").unwrap().unwrap(), before);
        assert_eq!(cluster.node(leader).unwrap().status().voters, [leader]);
        cluster.put("k", next).unwrap();
    }
}
