//! No output repeats a secret, wherever an operator has put it by mistake.

use crate::home::Home;

const SECRET: &str = "c2VjcmV0";

/// Returns all that the command has printed.
#[track_caller]
fn check(home: &Home, arguments: &[&str]) -> String {
    let output = home.command(arguments).current_dir(home.path("")).output().unwrap();
    let printed = String::from_utf8([output.stdout, output.stderr].concat()).unwrap();
    let as_numbers = format!("{:?}", SECRET.as_bytes()).replace(['[', ']'], "");
    assert!(!printed.contains(SECRET) && !printed.contains(&as_numbers), "{arguments:?}: {printed}");
    printed
}

/// The settings must keep the broker from starting. Returns its error.
#[track_caller]
fn check_settings(home: &Home, settings: &[&str]) -> String {
    let flags = Vec::from_iter(settings.iter().flat_map(|setting| ["--set", setting]));
    let run = |command: &str| check(home, &[Vec::from_iter(command.split(' ')), flags.clone()].concat());
    for command in ["config show", "config show --json", "serve --check-config"] {
        run(command);
    }
    run("serve --listen 127.0.0.1:0 --set admin.enabled=false")
}

fn home() -> Home {
    let home = Home::new();
    home.write("config.toml", "");
    home
}

#[test]
fn keys_in_urls_are_hidden() {
    let home = home();
    for url in [
        format!("s3://id:{SECRET}/{SECRET}@bucket?endpoint=http://127.0.0.1:1"),
        format!("s3://bucket?endpoint=http://127.0.0.1:1&secret_key={SECRET}"),
        format!("AccountKey={SECRET};BlobEndpoint=http://127.0.0.1:1"),
    ] {
        assert!(check_settings(&home, &[&format!("store.url={url}")]).contains("store.url="));
        check(&home, &["tier", "status", "--from", &url]);
    }
    let url = format!("http://user:{SECRET}@127.0.0.1:1");
    for key in ["store.etcd", "security.oauth.jwks_url"] {
        assert!(check_settings(&home, &[&format!("{key}={url}")]).contains("http://***@127.0.0.1:1"));
    }
    assert!(check(&home, &["tier", "status", &url]).contains("unexpected argument"));
    assert!(check(&home, &["topic", "list", "--broker", &url]).contains("without a user"));
}

#[test]
fn half_a_key_pair_stops_a_broker_and_a_command_and_is_hidden() {
    let (home, url) = (home(), "s3://bucket?endpoint=http://127.0.0.1:1");
    let serve = format!("serve --listen 127.0.0.1:0 --set admin.enabled=false --set store.url={url}");
    for line in [serve, format!("tier status --from {url}")] {
        let mut command = home.command(line.split(' '));
        command.env("AWS_ACCESS_KEY_ID", "").env("AWS_SECRET_ACCESS_KEY", SECRET);
        let output =
            command.env("AWS_EC2_METADATA_DISABLED", "true").current_dir(home.path("")).output().unwrap();
        let error = String::from_utf8(output.stderr).unwrap();
        assert!(
            !output.status.success() && error.contains("only one of") && !error.contains(SECRET),
            "{error}"
        );
    }
}

#[test]
fn a_password_in_an_address_is_hidden() {
    let home = home();
    for login in ["alice:{}", "a:1,alice:{},{}", "alice@corp:{} '{}@{}", "SASL_SSL://alice:{} {}"] {
        let address = format!("{}@127.0.0.1:1", login.replace("{}", SECRET));
        assert!(check(&home, &["topic", "list", "-b", &address]).contains("without a user"));
        assert!(check(&home, &["topic", "list", &address]).contains("***@127.0.0.1:1"));
    }
}

#[test]
fn a_private_key_is_hidden_in_a_malformed_file_and_in_place_of_a_path() {
    let (home, key) = (home(), format!("-----BEGIN PRIVATE KEY----- {SECRET} -----END PRIVATE KEY-----"));
    check(&home, &["cluster", "certs", "1", "--out", "."]);
    home.write("ca.key", &key);
    assert!(check(&home, &["cluster", "certs", "2", "--out", "."]).contains("error"));
    for (value, cause) in [("ca.key", "line breaks"), (&key, "No such file")] {
        let listener = ["listeners.0.tls.certificate=node-1.pem", &format!("listeners.0.tls.key={value}")];
        let tls = format!("cluster.tls={{ca = 'ca.pem', certificate = 'node-1.pem', key = '{value}'}}");
        let ports = ["cluster.wal_address=127.0.0.1:0", "cluster.raft_address=127.0.0.2:0"];
        for error in [
            check_settings(&home, &listener),
            check_settings(&home, &["node_id=1", "cluster.enabled=true", ports[0], ports[1], &tls]),
            check(&home, &["topic", "list", "--broker", "127.0.0.1:1", &format!("--ca={value}")]),
        ] {
            assert!(error.contains(cause), "{error}");
        }
    }
}

#[test]
fn an_invalid_line_of_a_configuration_file_is_not_repeated() {
    let home = home();
    for line in [
        "{}",
        "{}==",
        "ssl.key.password={}",
        "key = {}",
        "security.first_user = 'admin:{}'",
        "store.url = s3://id:{}@bucket",
        "password = \"{}",
    ] {
        home.write("config.toml", line.replace("{}", SECRET));
        assert!(check(&home, &["config", "show"]).contains("config.toml:1:"));
    }
}
