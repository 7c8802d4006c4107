//! `thalweg bench`: what it writes, and what it says of two runs.

use std::process::Stdio;

use crate::home::{Home, signal, wait_for, wait_until};

#[test]
fn a_run_leaves_its_reports_and_nothing_else_and_can_be_compared() {
    let home = Home::new();
    std::fs::create_dir(home.path("device")).unwrap();
    let ran = home
        .run("bench features --loads trim --interfaces rust --quick --records 100 --on device --report one");
    ran.succeeds();
    for words in ["A quick run", "trim rust", "range of trials", "report: one/report.html"] {
        assert!(ran.text().contains(words), "{words:?} is not in {}", ran.text());
    }
    assert_eq!(std::fs::read_dir(home.path("device")).unwrap().count(), 0, "the folder is removed");
    let page = std::fs::read_to_string(home.path("one/report.html")).unwrap();
    assert!(page.contains("<table") && page.contains("trim rust"));
    home.run("bench compare one one/report.json").succeeds();
    let found = home.run("bench compare one one --json").json().remove(0);
    assert_eq!(found["regressions"], serde_json::json!([]), "{found}");
}

#[test]
fn features_measures_the_chosen_rows_and_names_what_it_skips() {
    let chosen = "--loads get.cached,last --interfaces rust,c,cli --records 100 --seconds 0.001";
    let report = Home::new().run(&format!("bench features --quick {chosen} --json")).json().remove(0);
    let costs = report["costs"].as_array().unwrap();
    let cost = |id: &str, name: &str| costs.iter().find(|it| it["id"] == id && it["thalweg"]["name"] == name);
    for (id, name) in [("get.cached", "rust"), ("get.cached", "c"), ("last", "cli")] {
        let series = &cost(id, name).expect(id)["thalweg"];
        assert!(series["small"][0].as_f64() > Some(0.0) && series["large"][0].as_f64() > Some(0.0), "{id}");
    }
    assert_eq!(cost("last", "cli").unwrap()["peer"]["name"], "tail");
    assert_eq!(costs.len(), 5);
    let is_skipped = report["skipped"].to_string().contains("SQLite, because this build lacks");
    assert_eq!(cost("last", "rust").unwrap()["peer"].is_null(), is_skipped);
}

#[test]
fn features_measures_a_small_log_in_each_interface() {
    let loads = "small.disk.one,small.reopen.some,small.restart,small.tail,small.linger.flush";
    let line = format!("bench features --quick --loads {loads} --interfaces rust,c,cli --json");
    let report = Home::new().run(&line).json().remove(0);
    let costs = report["costs"].as_array().unwrap();
    assert_eq!(costs.len(), 12, "{report}");
    assert!(costs.iter().all(|cost| cost["thalweg"]["large"][0].as_f64() > Some(0.0)), "{report}");
    assert_eq!([&costs[0]["unit"], &costs[0]["per"], &costs[3]["per"]], ["bytes", "log of 1", "log of 20"]);
}

#[test]
fn compression_shrinks_events_as_real_ones_shrink_and_leaves_noise_alone() {
    let loads = "append.appender.ticks,get.cached.json,size.batches.json,size.batches.noise";
    let line = format!("bench compression --quick --loads {loads} --interfaces c,broker --json");
    let report = Home::new().run(&line).json().remove(0);
    let figures = report["figures"].as_array().unwrap();
    for (id, range) in [
        ("json.lz4", 4.2..5.2),
        ("json.zstd-1", 6.4..7.8),
        ("ticks.lz4", 2.0..2.5),
        ("ticks.zstd-1", 3.2..4.0),
        ("append.appender.ticks.c.rate.on.off", f64::MIN_POSITIVE..f64::MAX),
        ("get.cached.json.c.time.on.off", f64::MIN_POSITIVE..f64::MAX),
        ("size.batches.json.broker.stored.values.on.off", 0.05..0.3),
        ("size.batches.noise.broker.stored.values.on.off", 0.9..1.1),
    ] {
        let figure = figures.iter().find(|it| it["id"] == format!("compression.{id}")).expect(id);
        assert!(range.contains(&figure["value"].as_f64().unwrap()), "{figure}");
    }
}

#[test]
fn append_counts_the_heap_allocations_of_a_record() {
    let report = Home::new().run("bench append --quick --rounds 1 --seconds 0.02 --json").json().remove(0);
    let row = report["rows"].as_array().unwrap().iter().find(|row| row["id"] == "append.64.heap").unwrap();
    assert!(row["value"].is_number() && row["rounds"].as_array().unwrap().len() == 1, "{row}");
}

#[test]
fn small_compares_the_appender_with_a_bare_log() {
    let report = Home::new().run("bench small --quick --duration 0.1 --json").json().remove(0);
    let results = report["rows"].as_array().unwrap().iter().chain(report["figures"].as_array().unwrap());
    let value = |id: &str| results.clone().find(|it| it["id"] == id).expect(id)["value"].as_f64().unwrap();
    for id in ["flat.appender.of_bare", "flat.c.rate", "flat.batches.rate", "timed.appender.p9999"] {
        assert!(value(&format!("small.{id}")) > 0.0, "{id}");
    }
}

#[test]
fn side_by_side_reports_and_draws_every_load() {
    let home = Home::new();
    let command = "bench side-by-side --quick --rounds 2 --duration 0.1 --report out --json";
    let report = home.run(command).json().remove(0);
    let loads = ["one", "two", "many", "batch", "batches", "pipelined", "burst", "raft", "rafts"];
    for (load, number) in loads.into_iter().zip(1..) {
        let engine = if load == "burst" { "thalweg_1000_partitions" } else { "thalweg" };
        let id = format!("side-by-side.{load}.{engine}.rate");
        let figure = report["figures"].as_array().unwrap().iter().find(|figure| figure["id"] == id);
        assert_eq!(figure.expect(&id)["rounds"].as_array().unwrap().len(), 2);
        let image = std::fs::read_to_string(home.path(&format!("out/latency-{number}.svg"))).unwrap();
        assert!(image.starts_with("<svg xmlns=") && image.contains(">thalweg"), "{image}");
    }
}

#[test]
fn threads_sweeps_each_kind_of_caller_and_plots_the_throughput() {
    let home = Home::new();
    let loads = "--threads 3,1 --record-bytes 10 --loads full,paced.3 --duration 0.1";
    let report = home.run(&format!("bench threads --quick {loads} --report out --json")).json().remove(0);
    let names = ["thalweg", "thalweg with reader", "thalweg tokio", "thalweg tokio with reader"];
    let image = std::fs::read_to_string(home.path("out/throughput-1.svg")).unwrap();
    let curve = |id: &str| report["curves"].as_array().unwrap().iter().find(|curve| curve["id"] == id);
    for (index, name) in names.into_iter().enumerate() {
        let points = &report["sweeps"][0]["lines"][index]["points"];
        assert_eq!([&points[0][0], &points[1][0]], [1.0, 3.0]);
        assert!(image.contains(&format!(">{name}<")), "{image}");
        assert_eq!(curve(&format!("threads.paced.3.{}", name.replace(' ', "_"))).unwrap()["count"], 400);
    }
    assert!(curve("threads.paced.1.thalweg").is_none());
}

#[test]
fn latency_is_plotted_against_the_offered_load() {
    let home = Home::new();
    let command = "bench latency --quick --loads growing.1000,growing.5000 --duration 0.1 --json";
    let report = home.run(command).json().remove(0);
    for (index, id) in ["latency.p50", "latency.p99"].into_iter().enumerate() {
        let (sweep, points) = (&report["sweeps"][index], &report["sweeps"][index]["lines"][0]["points"]);
        assert_eq!(sweep["id"], id);
        assert_eq!([&points[0][0], &points[1][0]], [1.0, 5.0]);
        assert_eq!(sweep["lines"][1]["name"], "thalweg without io_uring");
    }
}

#[test]
fn latency_measures_only_the_chosen_engines() {
    let chosen = "--loads mixed,prepared,reopened --engines bare_log,thalweg";
    let report = Home::new().run(&format!("bench latency --quick {chosen} --duration 0.1 --json")).json();
    let figures = report[0]["figures"].as_array().unwrap();
    let longest = figures.iter().filter(|figure| figure["id"].as_str().unwrap().ends_with(".longest"));
    let measured = longest.filter(|figure| figure["rounds"][0].as_f64() > Some(0.0));
    assert_eq!(
        Vec::from_iter(measured.map(|figure| figure["id"].as_str().unwrap())),
        [
            "latency.mixed.50000.thalweg.longest",
            "latency.mixed.50000.bare_log.longest",
            "latency.prepared.30000.thalweg.longest",
            "latency.prepared.30000.bare_log.longest",
            "latency.reopened.50000.thalweg.longest",
            "latency.reopened.50000.bare_log.longest",
        ]
    );
}

#[test]
fn invalid_arguments_are_refused() {
    let home = Home::new();
    home.run("bench threads --threads 2,65").fails(2, &["--threads=65", "1 to 64"]);
    home.run("bench threads --record-bytes 0").fails(2, &["--record-bytes=0", "1 to 524288"]);
    home.run("bench mixed --loads one").fails(2, &["--loads applies only"]);
    home.run("bench mixed --engines thalweg").fails(2, &["--engines applies only"]);
    home.run("bench mixed --records 1000").fails(2, &["applies only to `features`"]);
    home.run("bench mixed --input events").fails(2, &["--input applies only"]);
    home.run("bench compression --input events").fails(2, &["--input=events", "No such file"]);
    home.run("bench compression --input /dev/null").fails(2, &["has 0 B", "at least 1 MiB"]);
    home.run("bench features --records 99").fails(2, &["--records=99", "100 to"]);
    home.run("bench features --loads gets").fails(2, &["no load \"gets\"", "get.sealed"]);
    home.run("bench latency --engines sled").fails(2, &["no engine \"sled\"", "bare_log"]);
    home.run("bench append --on nowhere").fails(2, &["--on=nowhere", "no such directory"]);
    home.run("bench append --rounds 0").fails(2, &["--rounds=0", "--rounds must be at least 1"]);
    home.run("bench sustained --duration 0").fails(2, &["--duration=0", "0.1 to 3600"]);
    home.run("bench mixed --duration 5").fails(2, &["--duration applies only", "--seconds"]);
    home.run("bench side-by-side --seconds 3").fails(2, &["length of a trial", "--duration"]);
    home.run("bench cluster --rounds 0").fails(2, &["--rounds", "1 to 1000"]);
    home.run("bench modes --duration 0").fails(2, &["--duration=0", "0.4 to 3600"]);
    home.run("bench").fails(2, &["Usage"]);
    home.run("bench everything").fails(2, &["everything", "possible values: append, partitions, mixed"]);
    home.run("bench mixed --store memory:").fails(2, &["--store", "only to the `tier`"]);
    std::fs::create_dir(home.path("bucket")).unwrap();
    home.write("bucket/precious", "");
    let store = format!("file://{}", home.path("bucket").display());
    home.run(&format!("bench tier --quick --store {store}"))
        .fails(2, &["precious", "a prefix that is empty"]);
    assert!(home.path("bucket/precious").exists());
    home.write("taken", "");
    home.run("bench mixed --report taken").fails(2, &["--report=taken", "give a directory"]);
    home.write("report.json", "{\"version\": 99}");
    home.run("bench compare report.json report.json").fails(2, &["report.json", "version", "99"]);
    home.run("bench compare here there").fails(2, &["here", "No such file"]);
}

#[test]
fn a_run_that_is_interrupted_leaves_nothing() {
    for (name, code) in [("INT", 130), ("TERM", 143)] {
        let home = Home::new();
        let device = home.path("device");
        std::fs::create_dir(&device).unwrap();
        let folders = || std::fs::read_dir(&device).unwrap().map(|entry| entry.unwrap().path());
        let mut child = home.spawn("bench append --quick --on device", Stdio::null());
        // With an engine open in it.
        wait_until("a measurement", || folders().any(|folder| folder.join("engine/shard-0").exists()));
        signal(&child, name);
        assert_eq!(wait_for(&mut child), Some(code));
        assert_eq!(folders().count(), 0, "the folder is removed");
    }
}

#[test]
fn the_child_of_the_raft_benchmark_reports_what_opening_cost() {
    let home = Home::new();
    let config = serde_json::json!({"wal": {"file_bytes": 4 << 20}});
    let setup = serde_json::json!({"kind": "Thalweg", "groups": 3, "is_quick": true, "config": config});
    let found = home.feed("bench reopen-raft logs", setup.to_string().as_bytes()).json().remove(0);
    assert_eq!(found["entries"], 0, "{found}");
    assert!(found["seconds"].as_f64() > Some(0.0) && found["resident_bytes"].as_u64() > Some(0), "{found}");
    home.feed("bench reopen-raft logs", b"").fails(2, &["expected JSON"]);
}
