//! One run: a new thread with a virtual clock and a seed.

use std::cell::Cell;
use std::fmt;
use std::panic::{self, AssertUnwindSafe};
use std::sync::Once;
use std::time::{Duration, Instant};

use thalweg_io::isolation::ran_in_child;
use thalweg_io::sim::{Process, system};
use tracing_subscriber::filter::Targets;
use tracing_subscriber::fmt::format::Writer;
use tracing_subscriber::prelude::*;

use super::scheduler::{self, Program};
use super::{Setup, Sim, network};

/// Unoptimized futures are large.
const STACK_BYTES: usize = 64 << 20;
const RUN_NS_MAX: u64 = 3600 * 1_000_000_000;
/// The virtual time after which a condition is taken never to hold.
pub(crate) const TIMEOUT: Duration = Duration::from_secs(120);

thread_local! {
    static SKIPPED_NS: Cell<u64> = const { Cell::new(0) };
    static HAS_PANICKED: Cell<bool> = const { Cell::new(false) };
    /// The child makes all runs of the test, so only the first run starts it.
    static RAN_IN_CHILD: bool = ran_in_child();
}

pub(crate) fn number_from_env(name: &str) -> Option<u64> {
    std::env::var(name).ok().map(|value| value.parse().expect(name))
}

/// Starts a deployment, and runs a scenario on it. `THALWEG_SEED` varies the timing.
pub(crate) fn simulate(setup: Setup, scenario: impl AsyncFnOnce(Sim) + Send + 'static) {
    run(number_from_env("THALWEG_SEED").unwrap_or(0), async || scenario(Sim::deploy(setup).await).await);
}

/// Runs `test` on the clients' machine. A panic in any task of any program fails it.
///
/// Libraries keep counters in statics, so a run repeats only if its test has a process of its own.
pub(crate) fn run(seed: u64, test: impl AsyncFnOnce() + Send + 'static) {
    static HOOKS: Once = Once::new();
    if RAN_IN_CHILD.with(|ran| *ran) {
        return;
    }
    HOOKS.call_once(install_hooks);
    let thread = std::thread::Builder::new().stack_size(STACK_BYTES).spawn(move || {
        system::start(seed);
        fastrand::seed(seed);
        let process = Process::new(Process::memory(), vec![network::interface(network::CLIENTS)]);
        let test = Program::spawn("test".to_owned(), process, async { test().await });
        let _ = panic::catch_unwind(AssertUnwindSafe(|| {
            while !test.has_ended() && !HAS_PANICKED.get() {
                scheduler::step();
                assert!(
                    system::now().0 < RUN_NS_MAX + SKIPPED_NS.get(),
                    "the test has not ended within a virtual hour"
                );
            }
        }));
        scheduler::shut_down();
        HAS_PANICKED.get()
    });
    assert!(!thread.unwrap().join().unwrap(), "the simulation failed; THALWEG_LOG=info shows its log");
}

fn time_and_program() -> String {
    format!("{:10.6} {:8}", system::now().0 as f64 / 1e9, scheduler::running_name())
}

fn install_hooks() {
    let report = panic::take_hook();
    panic::set_hook(Box::new(move |panic| {
        if !HAS_PANICKED.replace(true) && Process::current().is_some() {
            eprint!("{}", time_and_program());
        }
        report(panic);
    }));
    if let Ok(filter) = std::env::var("THALWEG_LOG") {
        let timer: fn(&mut Writer<'_>) -> fmt::Result = |line| line.write_str(&time_and_program());
        let log = tracing_subscriber::fmt::layer().with_timer(timer).with_ansi(false).with_test_writer();
        let targets: Targets = format!("openraft=off,{filter}").parse().expect("THALWEG_LOG");
        tracing_subscriber::registry().with(log).with(targets).init();
    }
}

/// Lets virtual time pass.
pub(crate) async fn pass(ms: u64) {
    tokio::time::sleep(Duration::from_millis(ms)).await;
}

impl Sim {
    /// Lets hours pass at no cost, by pausing all nodes meanwhile.
    pub(crate) async fn skip_hours(&self, hours: u64) {
        self.skip_seconds(hours * 3600).await;
    }

    pub(crate) async fn skip_seconds(&self, seconds: u64) {
        SKIPPED_NS.set(SKIPPED_NS.get() + seconds * 1_000_000_000);
        self.nodes().for_each(|node| self.pause(node));
        pass(seconds * 1000).await;
        self.nodes().for_each(|node| self.resume(node));
    }
}

/// Waits until a condition holds.
pub(crate) async fn until(what: &str, mut holds: impl AsyncFnMut() -> bool) {
    let start = Instant::now();
    while !holds().await {
        assert!(start.elapsed() < TIMEOUT, "timed out waiting until {what}");
        pass((start.elapsed().as_millis() as u64 / 4).clamp(5, 500)).await;
    }
}
