//! For tests that measure or limit their process: `cargo test` runs all others as threads beside them.

use std::process::{Command, Stdio};
use std::{env, thread};

const CHILD: &str = "THALWEG_ISOLATED_TEST";

/// Runs the calling test again in a child process, and returns true once it has passed there. In that child
/// it returns false, so a test begins with `if ran_in_child() { return; }`.
///
/// # Panics
/// The test fails in the child, or the caller is not the test's own thread.
#[must_use]
#[track_caller]
pub fn ran_in_child() -> bool {
    // The harness names each thread after its test.
    let thread = thread::current();
    let name = thread.name().expect("this is the test's thread");
    if env::var_os(CHILD).is_some_and(|isolated| isolated == name) {
        return false;
    }
    let mut child = Command::new(env::current_exe().expect("the test binary exists"));
    child.args(["--exact", name, "--nocapture"]).env(CHILD, name).stderr(Stdio::inherit());
    let output = child.output().expect("the test binary starts");
    let stdout = String::from_utf8_lossy(&output.stdout);
    // A name that matches no test succeeds too.
    assert!(output.status.success() && stdout.contains(" 1 passed"), "{name}: {}\n{stdout}", output.status);
    true
}
