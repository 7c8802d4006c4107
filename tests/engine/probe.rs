//! The probe that chooses a commit strategy, on a real disk.

use std::time::Duration;

use thalweg::Config;
use thalweg::probe::{Budget, probe};
use thalweg_tests::Directory;

#[test]
fn a_probe_that_runs_out_of_time_still_measures_every_load_of_its_winner() {
    let directory = Directory::new();
    std::fs::create_dir(directory.path()).unwrap();
    let budget = Budget { total: Duration::ZERO, rounds: 1, total_max: Duration::ZERO };
    let report = probe(&Config::new(directory.path()), budget, &mut |_| {}).unwrap();
    let loads = report.figures.iter().filter(|it| it.way == report.profile.way && it.commits > 0);
    assert_eq!(loads.count(), 9, "{:?}", report.figures);
}
