//! Shared metadata.

use serde_json::json;

use crate::home::Home;

#[test]
fn a_dump_of_metadata_shows_the_last_value_of_each_key() {
    let home = Home::new();
    home.run("log create other").quiet();
    assert_eq!(home.run("meta dump").succeeds(), "");
    // As `docs/internals/format.md` has it.
    home.run("log create shared/metadata --compact").quiet();
    for (key, value) in [("owners/topic/a", "1"), ("owners/topic/a", "{\"epoch\":2}"), ("b", "3")] {
        let key = format!("/thalweg/storage/{key}");
        home.run(&format!("log append shared/metadata --key {key} {value}")).quiet();
    }
    let table = "\
KEY                              REVISION  LEASE  VALUE
/thalweg/storage/b                      3      -  3
/thalweg/storage/owners/topic/a         2      -  {\"epoch\":2}
";
    assert_eq!(home.run("meta dump").quiet(), table);
    let want = json!({
        "key": "/thalweg/storage/owners/topic/a", "revision": 2, "lease": null, "value": "{\"epoch\":2}"
    });
    assert_eq!(home.run("meta dump --json").json()[1], want);
}
