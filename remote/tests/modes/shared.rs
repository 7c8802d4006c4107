//! Subscriptions and a store in a shared log, with its owner and its guests in one process.

use thalweg::detail::{EraseOptions, Remains};
use thalweg::{Config, Engine, Offset, PartitionConfig, ReadFrom};
use thalweg_remote::Archive;
use thalweg_remote::subscriptions::Cursors;

#[test]
fn every_process_sees_and_moves_the_same_cursors() {
    let dir = tempfile::tempdir().unwrap();
    let [owner, first, second] = [(); 3].map(|()| Engine::open(Config::small(dir.path()).shared()).unwrap());
    owner
        .create("events", PartitionConfig::default())
        .unwrap()
        .append_blocking(vec![thalweg::Record::new("x"); 99])
        .unwrap();
    let subscribe = |engine: &Engine, name: &str| {
        Cursors::in_log(engine).unwrap().subscription(name, &engine.partition("events").unwrap())
    };
    let [common, other] = [&first, &second].map(|engine| subscribe(engine, "common"));
    common.checkpoint(Offset(5)).wait().unwrap();
    assert_eq!(other.position().wait().unwrap(), Some(Offset(5)));
    assert_eq!(other.checkpoint(Offset(3)).wait().unwrap(), Offset(5));
    std::thread::scope(|scope| {
        for (engine, name) in [(&first, "a"), (&second, "b")] {
            let own = subscribe(engine, name);
            scope.spawn(move || (1..=99).for_each(|next| _ = own.checkpoint(Offset(next)).wait().unwrap()));
        }
        owner.close().unwrap();
    });
    assert_eq!(subscribe(&second, "a").position().wait().unwrap(), Some(Offset(99)));
    let guest = if first.is_guest() { &first } else { &second };
    guest.delete("events").unwrap();
    assert!(!guest.erase(EraseOptions::default()).unwrap().remains.contains(&Remains::Cursors));
    guest.create("events", PartitionConfig::default()).unwrap();
    assert!(
        [&first, &second].iter().all(|engine| subscribe(engine, "a").position().wait().unwrap().is_none())
    );
}

#[test]
fn all_processes_have_one_store_and_the_next_owner_uploads() {
    let dir = tempfile::tempdir().unwrap();
    let config = || Config::small(dir.path().join("data")).shared();
    let [store, other] = ["store", "other"].map(|name| dir.path().join(name).to_str().unwrap().to_owned());
    let [owner, mut guest] = [(); 2].map(|()| thalweg_remote::open(config(), &store).unwrap());
    assert!(thalweg_remote::open(config(), &other).unwrap_err().to_string().contains("the same store"));
    assert!(Engine::open(config()).unwrap_err().to_string().contains("this one has no store"));
    assert!(thalweg_remote::attach(&mut guest, &other, Default::default()).is_err());
    assert!(thalweg_remote::upload(&guest).unwrap_err().to_string().contains("only the owner"));
    let events = guest.create("events", PartitionConfig::default()).unwrap();
    events.append_blocking("first").unwrap();
    thalweg_remote::upload(&owner).unwrap();
    events.trim_local(Offset(1)).wait().unwrap();
    assert_eq!(events.read(ReadFrom::Earliest).to_end().records().flatten().count(), 1, "from the store");
    owner.close().unwrap();
    events.append_blocking("second").unwrap();
    guest.close().unwrap();
    assert_eq!(Archive::open(&store).unwrap().partitions().unwrap()[0].flushed, Offset(2));
}
