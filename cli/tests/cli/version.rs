//! All packages have one version, which `--version` shows.

use std::path::Path;

use serde_json::{Value, json};

use crate::home::Home;

const VERSION: &str = env!("CARGO_PKG_VERSION");

#[test]
fn the_version_is_shown_with_the_commit_that_the_build_was_given() {
    let given = option_env!("THALWEG_COMMIT").filter(|commit| !commit.is_empty());
    let commit = given.map(|commit| format!(" ({commit})")).unwrap_or_default();
    assert_eq!(Home::new().run("--version").quiet(), format!("thalweg {VERSION}{commit}\n"));
}

#[test]
fn every_package_takes_the_workspace_version() {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("..");
    let read =
        |path: &str| toml::from_str::<Value>(&std::fs::read_to_string(root.join(path)).unwrap()).unwrap();
    let workspace = &read("Cargo.toml")["workspace"];
    for member in workspace["members"].as_array().unwrap() {
        let manifest = read(&format!("{}/Cargo.toml", member.as_str().unwrap()));
        assert_eq!(manifest["package"]["version"], json!({"workspace": true}), "{member}");
    }
    for (name, dependency) in workspace["dependencies"].as_object().unwrap() {
        assert!(dependency["path"].is_null() || dependency["version"] == VERSION, "{name}");
    }
    assert_eq!(read("bindings/python/pyproject.toml")["project"]["dynamic"], json!(["version"]));
}
