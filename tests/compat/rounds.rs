//! Tests the data that each release left by `kill -9`. Each round reads what the earlier ones wrote, and
//! writes more. Round 0 is the release's, so what it writes must not change.
//! `THALWEG_RELEASE=NAME` stores it.

use std::os::unix::process::ExitStatusExt;
use std::path::Path;
use std::process::Command;

const ROUND: &str = "THALWEG_ROUND";

/// Runs a round in a child process, which ends by `kill -9`.
fn killed_round(dir: &Path, number: u64) {
    let mut child = Command::new(std::env::current_exe().unwrap());
    child.args(["--exact", std::thread::current().name().unwrap()]).env(ROUND, number.to_string());
    let ended = child.current_dir(dir).output().unwrap();
    assert_eq!(ended.status.signal(), Some(9), "{}", String::from_utf8_lossy(&ended.stdout));
}

fn tar(dir: &Path, action: &str, archive: &Path) {
    let mut tar = Command::new("tar");
    tar.args(["--owner=0", "--group=0", action]).arg(archive).arg(".").current_dir(dir);
    assert!(tar.status().unwrap().success(), "{tar:?}");
}

/// Runs three rounds on each release's archive of this name. It must be all that the calling test does,
/// because a child process runs that test again.
pub(crate) fn run(file_name: &str, round: fn(dir: &Path, number: u64, before_closing: fn())) {
    if let Ok(number) = std::env::var(ROUND) {
        let kill = || _ = Command::new("sh").args(["-c", "kill -9 $PPID"]).status();
        return round(Path::new("."), number.parse().unwrap(), kill);
    }
    let releases = Path::new(env!("CARGO_MANIFEST_DIR")).join("../tests/golden/released");
    if let Some(name) = std::env::var_os("THALWEG_RELEASE") {
        let (dir, archive) = (tempfile::tempdir().unwrap(), releases.join(name).join(file_name));
        assert!(!archive.exists(), "the data of a release never changes");
        killed_round(dir.path(), 0);
        tar(dir.path(), "-cJf", &archive);
    }
    let archives = releases.read_dir().unwrap().map(|release| release.unwrap().path().join(file_name));
    let archives = Vec::from_iter(archives.filter(|archive| archive.exists()));
    assert!(!archives.is_empty());
    for archive in archives {
        let dir = tempfile::tempdir().unwrap();
        tar(dir.path(), "-xJf", &archive);
        round(dir.path(), 1, || ());
        killed_round(dir.path(), 2);
        round(dir.path(), 3, || ());
    }
}
