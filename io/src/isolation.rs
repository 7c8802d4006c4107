//! Runs a test in its own process. Tests that measure or limit their process need this, because `cargo test`
//! runs the other tests as threads of the same process. It also finds the programs that a test starts.

use std::path::PathBuf;
use std::process::{Command, Stdio};
use std::{env, thread};

/// Runs the calling test again in a child process, and returns true once it has passed there. It returns
/// false in a process that runs no other test, so a test begins with `if ran_in_child() { return; }`.
///
/// # Panics
/// The test fails in the child, or the caller is not the test's own thread.
#[must_use]
#[track_caller]
pub fn ran_in_child() -> bool {
    // The harness names each thread after its test.
    let thread = thread::current();
    let name = thread.name().expect("this is the test's thread");
    let filters = env::args().skip(1).filter(|argument| !argument.starts_with('-'));
    if env::args().any(|argument| argument == "--exact") && filters.eq([name]) {
        return false;
    }
    let mut child = Command::new(env::current_exe().expect("the test binary exists"));
    child.args(["--exact", name, "--nocapture"]).stderr(Stdio::inherit());
    let output = child.output().expect("the test binary starts");
    let stdout = String::from_utf8_lossy(&output.stdout);
    // Omit the child's summary, which would count as another test result.
    let is_summary = |line: &&str| line.starts_with("test ") || *line == "running 1 test";
    stdout.lines().filter(|line| !is_summary(line)).for_each(|line| println!("{line}"));
    // Check the count too, because a filter that matches no test also succeeds.
    assert!(output.status.success() && stdout.contains(" 1 passed"), "{name}: {}", output.status);
    true
}

/// The folder of the calling test's build profile, such as `target/debug`.
///
/// # Panics
/// Cargo has not built the caller.
#[must_use]
pub fn profile_folder() -> PathBuf {
    let test = env::current_exe().expect("the test binary exists");
    test.ancestors().nth(5).expect("a test is PROFILE/build/PACKAGE/HASH/out/NAME").to_owned()
}

/// A command that starts an example of the workspace.
///
/// # Panics
/// The example is not built.
#[must_use]
#[track_caller]
pub fn example(name: &str) -> Command {
    let path = profile_folder().join("examples").join(name);
    assert!(path.exists(), "{path:?} is missing: build its package with `--examples`");
    Command::new(path)
}
