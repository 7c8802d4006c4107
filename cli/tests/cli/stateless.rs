//! What the commands show of a stateless broker.

use std::process::Stdio;

use crate::home::{Home, wait_until};
use crate::served::Served;
use crate::wire::fill;

#[test]
fn a_diskless_topic_has_a_size_and_its_bucket_a_status() {
    for upload_age in ["1h", "100ms"] {
        let home = Home::new();
        let bucket = format!("file://{}", home.path("bucket").display());
        std::fs::create_dir(home.path("bucket")).unwrap();
        let tier = format!("store.url = \"{bucket}\"\ntier.upload_age_max_ms = \"{upload_age}\"");
        home.write("config.toml", format!("admin.enabled = false\n{tier}"));
        let broker =
            Served::spawned_by(home, |home, args| home.spawn(&format!("{args} --stateless"), Stdio::null()));
        broker.run("topic create clicks").quiet();
        fill(&broker, "clicks", 0);
        wait_until("the records are merged", || {
            let status = broker.run(&format!("tier status --from {bucket} --json")).json().remove(0);
            let partitions = status["partitions"].as_array().unwrap();
            upload_age == "1h" || partitions.iter().any(|it| it["end"] == 100)
        });
        let described = broker.run("topic describe clicks --json").json().remove(0);
        let bytes = described["partitions"][0]["bytes"].as_u64().unwrap();
        // Only merged records are compressed.
        let status = broker.run(&format!("tier status --from {bucket} --json")).json().remove(0);
        let merged = status["partitions"].as_array().unwrap().iter().find(|it| it["end"] == 100);
        assert!(merged.is_none_or(|it| it["bytes"] == bytes && bytes < 5000), "{described} {status}");
        let unpacked_bytes = merged.map_or(bytes, |it| it["unpacked_bytes"].as_u64().unwrap());
        assert!((10_000..15_000).contains(&unpacked_bytes), "{described} {status}");
        broker.run(&format!("tier verify --from {bucket}/")).succeeds();
    }
}
