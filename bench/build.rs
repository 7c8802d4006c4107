//! Copies the lock file, from which benchmark results take the peers' versions. It is empty in a package.

#![forbid(unsafe_code)]

use std::path::Path;

const LOCK: &str = "../Cargo.lock";

fn main() {
    // Cargo adds this file to a package. The folders around a package are not this project's checkout.
    let is_package = Path::new("Cargo.toml.orig").exists();
    let lock = if is_package { None } else { std::fs::read(LOCK).ok() };
    // Cargo treats a missing path as changed, and would rebuild this crate and the CLI every time.
    println!("cargo::rerun-if-changed={}", if lock.is_some() { LOCK } else { "build.rs" });
    let out = std::env::var_os("OUT_DIR").expect("cargo sets OUT_DIR");
    let copy = Path::new(&out).join("Cargo.lock");
    std::fs::write(copy, lock.unwrap_or_default()).expect("OUT_DIR is writable");
}
