//! Each renamed setting that the manual lists works under both names.

use serde_json::Value;
use thalweg_broker::config::BrokerConfig;

use crate::home::{Home, Ran};
use crate::settings::{pointer, renamed};

/// A file that gives these keys the value 2000, which is valid for all of them.
fn file(keys: &[&str]) -> String {
    let lines: Vec<_> = keys.iter().map(|key| format!("{key} = 2000\n")).collect();
    let listener = "[[listeners]]\ntls.certificate = 'c'\ntls.key = 'k'\n";
    match keys[0].starts_with("listeners.") {
        true => format!("{listener}{}", lines.concat().replace("listeners.0.", "").replace("2000", "'2000'")),
        false => lines.concat(),
    }
}

/// Runs a command with `variables` set to 3000.
fn run(home: &Home, variables: &[&str], args: &str) -> Ran {
    let mut command = home.command(args.split(' '));
    command.env_remove("THALWEG_ENGINE__COMMIT__IO_TIMEOUT_MS");
    for key in variables {
        command.env(format!("THALWEG_{}", key.to_uppercase().replace('.', "__")), "3000");
    }
    command.output().unwrap().into()
}

#[test]
fn a_later_source_overrides_an_earlier_one_under_either_name() {
    let home = Home::new();
    for (current, former) in renamed() {
        for (one, other) in [(&*current, &*former), (&*former, &*current)] {
            let check = |variables: &[&str], set: &str, value: &str, source: &str| {
                let shown = run(&home, variables, &format!("config show --json{set}")).json().remove(0);
                let found = shown["config"].pointer(&pointer(&former)).unwrap();
                assert_eq!(found.to_string().replace('"', ""), value);
                assert!(shown["sources"][&former].as_str().unwrap().contains(source), "{former}");
                assert!(shown["config"].pointer(&pointer(&current)).is_none(), "{current}");
            };
            home.write("config.toml", file(&[one]));
            check(&[], "", "2000", "config.toml");
            check(&[other], "", "3000", "THALWEG_");
            check(&[other], &format!(" --set {other}=1 --set {one}=4000"), "4000", "--set");
        }
    }
}

#[test]
fn both_names_in_one_source_are_an_error() {
    let home = Home::new();
    for (current, former) in renamed() {
        home.write("config.toml", file(&[&current, &former]));
        run(&home, &[], "config show").fails(1, &["config.toml:", &current, &former, "both"]);
        home.write("config.toml", "");
        run(&home, &[&current, &former], "config show").fails(1, &["THALWEG_", &current, &former, "both"]);
    }
    home.run("config show --set tier={linger_ms=1,gc_grace_ms=2}").fails(1, &["--set", "both"]);
}

#[test]
fn output_and_errors_use_the_current_name() {
    let home = Home::new();
    home.write("config.toml", "");
    let shown = home.run("config show --set tier={gc_grace_ms=1} --set tier.linger_ms=2s");
    assert!(shown.quiet().contains("\ngc_grace_ms = 2000 ") && !shown.text().contains("linger_ms"));
    for (set, message) in [
        ("tier.linger_ms=soon", "--set: tier.gc_grace_ms"),
        ("tier.lingr_ms=1", "did you mean `tier.gc_grace_ms`"),
        ("limits.slow_ms=0", "--set: limits.client_timeout_ms=0"),
        ("store.requests.answer_ms=0", "--set: store.requests.timeout_ms=0"),
    ] {
        home.run(&format!("config show --set {set}")).fails(1, &[message]);
    }
}

#[test]
fn the_engine_s_own_file_and_variables_take_both_names() {
    let home = Home::new();
    home.write("config.toml", "commit = { io_timeout_ms = 1, strategy = 'dsync' }\nwal.file_bytes = '4MiB'");
    run(&home, &[], "log create p").fails(1, &["config.toml:1:12", "commit.io_timeout_ms=1: must be"]);
    let both = ["commit.stuck_ms", "engine.commit.io_timeout_ms"];
    run(&home, &both, "log create p").fails(1, &["both are set"]);
    home.run("log create p").quiet();
}

#[test]
fn serde_reads_both_names_and_writes_the_former() {
    for (current, former) in renamed() {
        let read = |keys: &[&str]| toml::from_str::<BrokerConfig>(&file(keys));
        let tree = |key: &str| -> Value { serde_json::to_value(read(&[key]).unwrap()).unwrap() };
        assert_eq!(tree(&current), tree(&former));
        assert!(tree(&current).pointer(&pointer(&former)).is_some(), "{former}");
        assert!(read(&[&current, &former]).is_err(), "{current}");
    }
}
