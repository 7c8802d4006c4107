//! Empty on purpose: see `Cargo.toml`.

#![forbid(unsafe_code)]
