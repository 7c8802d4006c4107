//! The owner of a store is killed at any moment, and the next owner continues.
//!
//! It is this program, once more, in a process of its own.

use std::any::Any;
use std::io::Read;
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use rustix::process::{Signal, getpid, kill_process};
use thalweg::Retention;
use thalweg_remote::internal::store::{Hook, Hooked, Request};
use thalweg_remote::store::{Folder, Operation, StoreError, StoreFuture};

use crate::tier::single;
use crate::tier::truth::rounds;
use crate::tier::world::{World, new_folder, wait};

/// Kills of the everyday run.
const KILLS: u64 = 24;
const NAMES: [&str; 2] = ["a", "b"];
const FOLDER: &str = "THALWEG_TEST_OWNER_FOLDER";
const REQUESTS: &str = "THALWEG_TEST_OWNER_REQUESTS";

/// Starts one of these tests in a process of its own.
pub(crate) fn start(test: &str, folder: &Path, requests: u64) -> Child {
    let mut command = Command::new(std::env::current_exe().unwrap());
    command.args(["--exact", test, "--nocapture"]).env(FOLDER, folder);
    command.env(REQUESTS, requests.to_string()).stdout(Stdio::piped()).spawn().unwrap()
}

/// The folder, in a process that [`start`] started.
pub(crate) fn folder() -> Option<std::path::PathBuf> {
    std::env::var_os(FOLDER).map(Into::into)
}

/// Kills the process just before or just after a request that changes the store.
pub(crate) struct Deadly {
    half_requests: AtomicU64,
}

impl Deadly {
    /// That of a process that [`start`] started.
    pub(crate) fn of_this_process() -> Deadly {
        Deadly { half_requests: std::env::var(REQUESTS).unwrap().parse::<u64>().unwrap().into() }
    }

    fn live_on(&self) {
        if self.half_requests.fetch_sub(1, Ordering::Relaxed) == 1 {
            kill_process(getpid(), Signal::KILL).unwrap();
        }
    }
}

impl Hook for Deadly {
    async fn handle<T: Any + Send>(
        &self,
        request: Request<'_>,
        send: StoreFuture<'_, T>,
    ) -> Result<T, StoreError> {
        let writes =
            matches!(request.operation, Operation::Create | Operation::Multipart | Operation::Delete);
        if !writes || request.is_trial() {
            return send.await;
        }
        self.live_on();
        let response = send.await;
        self.live_on();
        response
    }
}

/// The closed log of a process that [`start`] started.
fn doomed(folder: &Path) -> World {
    let store = Arc::new(Folder::open(&folder.join("store")).unwrap());
    World::closed(folder, Hooked::new(store, Deadly::of_this_process()))
}

/// The child process: makes single objects until it is done or its store kills it.
fn make_single_objects_until_killed(folder: &Path) {
    let mut world = doomed(folder);
    world.open();
    wait(world.tier().make_single_objects()).unwrap();
}

#[test]
fn single_objects_come_about_however_often_their_owner_is_killed() {
    if let Some(folder) = folder() {
        return make_single_objects_until_killed(&folder);
    }
    let this_test = "tier::kills::single_objects_come_about_however_often_their_owner_is_killed";
    for _ in 0..rounds() {
        let dir = new_folder();
        let store = Arc::new(Folder::open(&dir.path().join("store")).unwrap());
        let mut world = single::filled(World::closed(dir.path(), store.clone()));
        world.close();
        // Each lives a little longer than the one before.
        let ends = (1..100).find(|life| {
            let mut owner = start(this_test, dir.path(), life + fastrand::u64(..3));
            let status = owner.wait().unwrap();
            assert!(status.code().is_none_or(|code| code == 0), "{status}");
            status.success()
        });
        assert!(ends > Some(5), "{ends:?}");
        world.open();
        single::check(&world, &*store);
    }
}

/// The child process: appends until it is killed, and prints what was acknowledged.
fn append_until_killed(folder: &Path) {
    let mut world = doomed(folder);
    world.config.check_interval_ms = 30;
    world.config.upload_age_max_ms = 20;
    world.open();
    for name in NAMES.into_iter().cycle() {
        if world.log().partition(name).is_err() {
            world.create(name, 100 << 10);
        }
        let whole = Retention { bytes_max: Some(1 << 20), age_max_ms: None };
        world.tier().retain(world.partition(name).id(), whole);
        let end = world.info(name).log_end.0;
        let more = end + 10 * fastrand::u64(1..8);
        world.fill(name, end, more);
        println!("\nacknowledged {name} {more}");
    }
}

#[test]
fn nothing_is_lost_when_the_owner_is_killed_at_any_moment() {
    if let Some(folder) = folder() {
        return append_until_killed(&folder);
    }
    std::thread::scope(|scope| (0..2).for_each(|_| drop(scope.spawn(|| kill_owners(KILLS / 2 * rounds())))));
}

/// Owners of one log, each killed and looked after by this process before the next.
fn kill_owners(kills: u64) {
    let dir = new_folder();
    let store = Arc::new(Folder::open(&dir.path().join("store")).unwrap());
    let mut acknowledged = [0; NAMES.len()];
    for kill in 0..kills {
        // Every other one at a request, which one dies of by himself.
        let requests = if kill % 2 == 0 { fastrand::u64(1..80) } else { u64::MAX };
        let mut owner = start(
            "tier::kills::nothing_is_lost_when_the_owner_is_killed_at_any_moment",
            dir.path(),
            requests,
        );
        if kill % 2 == 1 {
            std::thread::sleep(Duration::from_millis(fastrand::u64(50..400)));
            owner.kill().unwrap();
        }
        let mut said = String::new();
        owner.stdout.take().unwrap().read_to_string(&mut said).unwrap();
        let status = owner.wait().unwrap();
        assert_eq!(std::os::unix::process::ExitStatusExt::signal(&status), Some(9), "{said}");
        for line in said.lines().filter_map(|line| line.strip_prefix("acknowledged ")) {
            let (name, end) = line.split_once(' ').unwrap();
            // The last line may have been cut.
            let at = NAMES.iter().position(|known| *known == name).unwrap();
            acknowledged[at] = end.parse().unwrap_or(0).max(acknowledged[at]);
        }
        let mut world = World::closed(dir.path(), store.clone());
        world.open();
        let there: Vec<_> = NAMES.into_iter().filter(|name| world.log().partition(name).is_ok()).collect();
        world.check_gone(&*store, &there);
        world.check_store(&*store);
        for (name, acknowledged) in NAMES.into_iter().zip(acknowledged) {
            if acknowledged > 0 {
                let info = world.info(name);
                assert!(info.log_end.0 >= acknowledged, "{name}: {acknowledged} > {}", info.log_end);
                world.check(name, info.log_start.0, info.log_end.0);
            }
        }
        world.close();
    }
    assert!(acknowledged.iter().all(|end| *end > 0));
}
