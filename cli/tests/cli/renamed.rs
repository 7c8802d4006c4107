//! A former key is refused with the current one. Commands on a directory take all of the engine's settings.

use crate::home::{Home, Ran};

const RENAMED: [(&str, &str); 11] = [
    ("engine.commit.stuck_ms", "engine.commit.io_timeout_ms"),
    ("engine.segment.own_bytes_min", "engine.segment.dedicated_bytes_min"),
    ("engine.wal.witness_after_us", "engine.wal.idle_marker_delay_us"),
    ("limits.answers_bytes_max", "limits.responses_bytes_max"),
    ("limits.slow_ms", "limits.client_timeout_ms"),
    ("listeners.0.tls.client_roots", "listeners.0.tls.client_ca"),
    ("store.requests.answer_ms", "store.requests.timeout_ms"),
    ("store.requests.pause_ms", "store.requests.backoff_ms"),
    ("store.requests.pause_ms_max", "store.requests.backoff_max_ms"),
    ("store.requests.settle_ms", "store.requests.visibility_delay_ms"),
    ("tier.linger_ms", "tier.gc_grace_ms"),
];

fn run_with_variable(home: &Home, key: &str, args: &str) -> Ran {
    let mut command = home.command(args.split(' '));
    command.env(format!("THALWEG_{}", key.to_uppercase().replace('.', "__")), "3000");
    command.output().unwrap().into()
}

#[test]
fn a_former_key_is_refused_with_the_current_one_in_every_source() {
    let home = Home::new();
    for (former, current) in RENAMED {
        let hint = format!("now named `{current}`");
        home.write("config.toml", format!("{former} = 3000").replace("listeners.0.", "[[listeners]]\n"));
        home.run("config show").fails(1, &["config.toml:", former, &hint]);
        home.write("config.toml", "");
        run_with_variable(&home, former, "config show").fails(1, &["THALWEG_", former, &hint]);
        home.run(&format!("config show --set {former}=3000")).fails(1, &["--set", former, &hint]);
    }
}

#[test]
fn a_removed_key_is_refused_with_what_replaces_it() {
    let home = Home::new();
    home.write("config.toml", "");
    let ran = home.run("config show --set tier.backlog_age_max_ms=1");
    ran.fails(1, &["remove it", "tier.backlog_bytes_max"]);
    let ran = home.run("config show --set store.requests.bytes_per_second_min=1");
    ran.fails(1, &["remove it", "store.requests.timeout_ms"]);
}

#[test]
fn the_engine_s_own_file_and_variables_refuse_a_former_key() {
    let home = Home::new();
    let hint = "now named `commit.io_timeout_ms`";
    run_with_variable(&home, "commit.stuck_ms", "log create p").fails(1, &[hint]);
    home.write("config.toml", "commit.stuck_ms = 3000");
    home.run("log create p").fails(1, &["config.toml:1:8", hint]);
}

#[test]
fn a_log_command_opens_with_the_maintenance_and_preparing_of_the_configuration() {
    let home = Home::new();
    run_with_variable(&home, "io_policy", "log create p").fails(1, &["THALWEG_IO_POLICY", "latency"]);
    home.write("config.toml", "[maintenance]\ndisk_iops = 1");
    home.run("log create p").fails(1, &["config.toml:2:1", "maintenance.disk_iops=1"]);
    let files = |settings: &str| {
        home.write("config.toml", format!("engine.wal.file_bytes = '2MiB'\n{settings}"));
        home.run(&format!("log create p{}", settings.len())).quiet();
        let files = std::fs::read_dir(home.path("data/shard-0")).unwrap();
        files.filter(|file| file.as_ref().unwrap().metadata().unwrap().len() == 2 << 20).count()
    };
    assert!(files("") < files("maintenance.disk_iops = 3000\nprepare_log = true"));
}
