//! What happens to servers, and what nobody must notice of it.

use std::net::TcpListener;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use etcd_client::Client;
use thalweg_remote::internal::leases::{Change, Condition, Etcd, Metadata, Put, Watch, WatchEvent};

use super::Servers;
use crate::clock::within;
use crate::leases::LONG;
use crate::leases::contract::{increment, told};
use crate::proxy::{self, Lasts};

#[tokio::test]
async fn an_answer_that_was_lost_is_no_lost_race() {
    const WRITES: u64 = 100;
    let Some(servers) = Servers::start(1).await else { return };
    // Each connection loses its answers after so many bytes of them, the next one a little later.
    let lasts = |hung_up| Lasts { requests: u64::MAX, answers: 700 + 97 * (hung_up % 11) };
    let (address, hung_up) = proxy::start(&servers.endpoints()[0], lasts);
    let store = Etcd::connect(&[address]).await.unwrap();
    let mut last = None;
    for number in 1..=WRITES {
        // Nobody else writes: whatever this loses against is itself.
        let condition = Condition { key: "/t/a".to_owned(), revision: last };
        last = Some(store.put_if(Put::new("/t/a", number.to_string()), &[condition]).await.unwrap());
        if number % 10 == 0 {
            store.delete_if("/t/a", &[Condition { key: "/t/a".to_owned(), revision: last }]).await.unwrap();
            last = None;
        }
    }
    assert!(hung_up.load(Ordering::Relaxed) > WRITES / 20, "{hung_up:?} answers were lost");
    // Each has happened once: there is no change in the history but these.
    let mut watch = servers.client().await.watch("/t/", Some(Default::default()));
    let want = (1..=WRITES).flat_map(|number| {
        let deleted = (number % 10 == 0).then(|| "-/t/a".to_owned());
        [format!("/t/a={number}")].into_iter().chain(deleted)
    });
    assert_eq!(told(&mut *watch, (WRITES + WRITES / 10) as usize).await, want.collect::<Vec<_>>());
}

#[tokio::test]
async fn who_slept_for_long_writes_on_as_if_nothing_had_been() {
    let Some(servers) = Servers::start(1).await else { return };
    let store = Arc::new(servers.client().await);
    let write_all = async |value: &str| {
        let writes = (0..8).map(|key| {
            let (store, put) = (store.clone(), Put::new(format!("/t/{key}"), value.to_owned()));
            tokio::spawn(async move { store.put_if(put, &[]).await })
        });
        for write in writes.collect::<Vec<_>>() {
            write.await.unwrap().unwrap();
        }
    };
    write_all("1").await;
    // Leases end by etcd's clock, and this process has not noticed any of that time.
    let mut etcd = Client::connect(servers.endpoints(), None).await.unwrap();
    for lease in etcd.leases().await.unwrap().leases() {
        etcd.lease_revoke(lease.id()).await.unwrap();
    }
    write_all("2").await;
    assert!(store.list("/t/").await.unwrap().entries.iter().all(|entry| entry.value == "2"));
}

#[tokio::test]
async fn a_watch_over_a_compaction_begins_anew_only_if_it_has_missed_something() {
    let Some(servers) = Servers::start(1).await else { return };
    let store = servers.client().await;
    let first = store.put_if(Put::new("/t/a", "1"), &[]).await.unwrap();
    let mut ahead = store.watch("/t/", Some(first));
    store.put_if(Put::new("/t/a", "2"), &[]).await.unwrap();
    assert_eq!(told(&mut *ahead, 1).await, ["/t/a=2"]);
    store.put_if(Put::new("/t/b", "3"), &[]).await.unwrap();
    let last = store.put_if(Put::new("/t/a", "4"), &[]).await.unwrap();
    let mut etcd = Client::connect(servers.endpoints(), None).await.unwrap();
    etcd.compact(last.0 as i64, None).await.unwrap();
    assert_eq!(told(&mut *ahead, 2).await, ["/t/b=3", "/t/a=4"]);
    let mut behind = store.watch("/t/", Some(first));
    let WatchEvent::Anew(listing) = behind.next().await.unwrap() else {
        panic!("what is compacted was told")
    };
    assert_eq!(listing.entries.len(), 2);
    store.put_if(Put::new("/t/a", "5"), &[]).await.unwrap();
    for watch in [&mut ahead, &mut behind] {
        assert_eq!(told(&mut **watch, 1).await, ["/t/a=5"]);
    }
}

/// A member that starts takes connections long before it answers, and so does one that stands still.
#[tokio::test]
async fn members_that_listen_and_say_nothing_cost_no_lease_and_no_watch() {
    let Some(servers) = Servers::start(1).await else { return };
    let silent = [(); 2].map(|()| TcpListener::bind("127.0.0.1:0").unwrap());
    let mut endpoints =
        silent.each_ref().map(|port| format!("http://{}", port.local_addr().unwrap())).to_vec();
    endpoints.extend(servers.endpoints());
    // Each time a client that does not know yet who answers.
    let stranger = async || Etcd::connect(&endpoints).await.unwrap();
    let store = servers.client().await;
    let lease = store.grant(LONG).await.unwrap();
    let from = store.put_if(Put::new("/u/alive", "").with_lease(lease.id), &[]).await.unwrap();
    for _ in 0..8 {
        // Less than the timeout of one silent member, and than the shortest lease.
        let client = stranger().await;
        within(Duration::from_secs(1), client.keep_alive(lease.id)).await.expect("one member is enough");
    }
    assert!(store.get("/u/alive").await.unwrap().is_some());
    stranger().await.put_if(Put::new("/t/a", "1"), &[Condition::absent("/t/a")]).await.unwrap();
    assert_eq!(told(&mut *stranger().await.watch("/t/", Some(from)), 1).await, ["/t/a=1"]);
}

/// Any member ends without a warning and comes back, the leader twice, while three tasks count, one keeps a
/// lease and one watches: no write is lost or happens twice, the lease lives, and the watch has all of it.
#[tokio::test]
async fn three_members_of_which_one_at_a_time_is_killed_lose_nothing() {
    let Some(mut servers) = Servers::start(3).await else { return };
    let store = Arc::new(servers.client().await);
    let lease = store.grant(LONG).await.unwrap();
    store.put_if(Put::new("/u/alive", "").with_lease(lease.id), &[]).await.unwrap();
    let from = store.put_if(Put::new("/t/count", "0"), &[]).await.unwrap();
    let (seeing, mut seen) = tokio::sync::watch::channel(0);
    tokio::spawn(follow_count(store.watch("/t/", Some(from)), seeing));
    let mut reaches = async |count: u64| {
        let reached =
            tokio::time::timeout(Duration::from_secs(120), seen.wait_for(|seen| *seen >= count)).await;
        *reached.expect("the count goes on").expect("the watch goes on")
    };
    let on = Arc::new(AtomicBool::new(true));
    let counting = [(); 3].map(|()| {
        let (store, on) = (store.clone(), on.clone());
        tokio::spawn(async move {
            let mut count = 0;
            while on.load(Ordering::Relaxed) {
                increment(&*store, "/t/count").await;
                count += 1;
            }
            count
        })
    });
    let keeping = tokio::spawn({
        let (store, on) = (store.clone(), on.clone());
        async move {
            while on.load(Ordering::Relaxed) {
                store.keep_alive(lease.id).await.expect("it lives through elections");
                tokio::time::sleep(Duration::from_millis(500)).await;
            }
        }
    });
    for (behind_leader, comes_back) in [(0, true), (1, true), (0, false)] {
        let index = (servers.leader().await + behind_leader) % 3;
        servers.kill(index);
        // However long the election takes: the other two get on without it.
        let count = store.get("/t/count").await.unwrap().unwrap().value;
        reaches(std::str::from_utf8(&count).unwrap().parse::<u64>().unwrap() + 20).await;
        if comes_back {
            servers.restart(index);
        }
    }
    on.store(false, Ordering::Relaxed);
    let mut total = 0;
    for task in counting {
        total += task.await.unwrap();
    }
    keeping.await.unwrap();
    assert_eq!(store.get("/t/count").await.unwrap().unwrap().value, total.to_string());
    assert!(store.get("/u/alive").await.unwrap().is_some());
    assert_eq!(reaches(total).await, total);
}

/// Tells `seen` how far a count has come that goes up by one each time.
async fn follow_count(mut watch: Box<dyn Watch>, seen: tokio::sync::watch::Sender<u64>) {
    loop {
        let WatchEvent::Changes(changes) = watch.next().await.unwrap() else { panic!("begun anew") };
        for change in changes {
            let Change::Put(entry) = change else { panic!("deleted") };
            let next = *seen.borrow() + 1;
            assert_eq!(entry.value, next.to_string(), "the watch has a gap, or something twice");
            seen.send_replace(next);
        }
    }
}
