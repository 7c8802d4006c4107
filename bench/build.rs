//! Records the commit and the lock file for `--version` and benchmark results. Both are empty in a package.

#![forbid(unsafe_code)]

use std::path::Path;
use std::process::Command;

fn main() {
    // Cargo adds this file to a package. The folders around a package are not this project's checkout.
    let is_package = Path::new("Cargo.toml.orig").exists();
    let lock = if is_package { Vec::new() } else { std::fs::read("../Cargo.lock").unwrap_or_default() };
    let out = std::env::var_os("OUT_DIR").expect("cargo sets OUT_DIR");
    std::fs::write(Path::new(&out).join("Cargo.lock"), lock).expect("OUT_DIR is writable");
    // Unpacked sources may be inside another repository, whose commit git would report.
    if is_package || !Path::new("../.git").exists() {
        println!("cargo::rustc-env=THALWEG_COMMIT=");
        return;
    }
    let git = |args: &[&str]| {
        let output = Command::new("git").args(args).output().ok().filter(|output| output.status.success())?;
        Some(String::from_utf8_lossy(&output.stdout).trim().to_owned())
    };
    let commit = git(&["rev-parse", "--short=12", "HEAD"]).unwrap_or_default();
    // Without the lock it would take to note that it looked: the index is watched below.
    let status = git(&["--no-optional-locks", "status", "--porcelain", "--untracked-files=no"]);
    let changed = status.is_some_and(|list| !list.is_empty());
    println!("cargo::rustc-env=THALWEG_COMMIT={commit}{}", if changed { "+" } else { "" });
    // An uncommitted change to any part of the binary must add the "+".
    let crates = ["io", "engine", "raft", "remote", "cluster", "broker", "tuning", "bench", "cli"];
    let sources = crates.into_iter().map(|name| format!("../{name}/src")).chain(["../Cargo.lock".to_owned()]);
    // In a linked worktree `.git` is a file, and git keeps these elsewhere.
    let state =
        ["HEAD", "logs/HEAD", "index"].into_iter().filter_map(|name| git(&["rev-parse", "--git-path", name]));
    // Cargo treats a missing path as changed, and would rebuild this crate and the CLI every time.
    for path in state.chain(sources).filter(|path| Path::new(path).exists()) {
        println!("cargo::rerun-if-changed={path}");
    }
}
