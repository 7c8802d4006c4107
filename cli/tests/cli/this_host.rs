//! What doctor mends on the very machine that runs this, and takes back. A copy takes whatever is written
//! into it; a kernel does not.
//!
//! The test changes a real kernel setting and a file in `/etc`, so it runs only with `THALWEG_CHANGE_HOST=1`.

use std::fs::{self, File};
use std::io::Write;
use std::path::Path;

use crate::home::Home;

/// Of all that doctor sets, what other programs notice least.
const DEFRAG: &str = "/sys/kernel/mm/transparent_hugepage/defrag";
/// Keeps it over a restart.
const KEPT: &str = "/etc/tmpfiles.d/90-thalweg.conf";
const RECORD: &str = "/var/lib/thalweg-doctor/undo.json";

/// The setting, which is as it was once this is dropped, however the test ends.
struct Borrowed<'a> {
    home: &'a Home,
    before: String,
    /// Keeps off others who run this test.
    _lock: File,
}

impl<'a> Borrowed<'a> {
    /// Says why, if it can't be set here, or should not.
    fn take(home: &'a Home) -> Result<Borrowed<'a>, String> {
        if std::env::var_os("THALWEG_CHANGE_HOST").is_none_or(|value| value != "1") {
            return Err("THALWEG_CHANGE_HOST=1 is not set".to_owned());
        }
        let said = |error: std::io::Error| format!("{DEFRAG}: {error}");
        let lock = File::options().read(true).write(true).open(DEFRAG).map_err(said)?;
        lock.lock().map_err(said)?;
        if Path::new(RECORD).exists() {
            return Err(format!("{RECORD} is there: `undo` would take back what somebody else has set"));
        }
        let before = fs::read_to_string(DEFRAG).map_err(said)?;
        Ok(Borrowed { home, before, _lock: lock })
    }
}

impl Drop for Borrowed<'_> {
    fn drop(&mut self) {
        if std::thread::panicking() {
            let _ = self.home.command(["doctor", "undo"]).output();
        }
        let chosen = self.before.split(['[', ']']).nth(1).unwrap_or_default();
        let _ = fs::write(DEFRAG, chosen);
    }
}

#[test]
fn a_setting_of_this_host_is_mended_and_taken_back_to_the_byte() {
    let home = Home::new();
    let borrowed = match Borrowed::take(&home) {
        Ok(borrowed) => borrowed,
        Err(why) => {
            // Past the test runner, which would keep it to itself.
            let _ = writeln!(std::io::stderr(), "!! NOT RUN: doctor --fix on this host ({why})");
            return;
        }
    };
    let files = || [DEFRAG, KEPT].map(|path| fs::read(path).ok());
    let verdict = || {
        let report = home.run("doctor --json --only huge-page-defrag").json().remove(0);
        report["checks"][0]["verdict"].as_str().unwrap().to_owned()
    };
    let at_first = files();

    fs::write(DEFRAG, "always").unwrap();
    let neglected = files();
    assert_eq!(verdict(), "warn");
    assert!(home.run("doctor --fix --only huge-page-defrag").quiet().contains(DEFRAG));
    assert_eq!(verdict(), "pass");
    assert!(home.run("doctor undo").quiet().contains("restored "));
    assert_eq!(files(), neglected);
    assert!(!Path::new(RECORD).exists());

    drop(borrowed);
    assert_eq!(files(), at_first);
}
