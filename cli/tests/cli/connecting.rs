//! How the commands reach a broker, and how `serve` fits into a login shell.

use std::net::TcpListener;
use std::process::{Command, Stdio};

use crate::home::{Home, signal, wait_for};
use crate::port::Port;
use crate::served::Served;

const ENGINE: &str =
    "[engine]\nwal.file_bytes = 4194304\ncache.bytes = 33554432\ncommit.strategy = \"dsync\"\n";

/// Writes NAME.pem and NAME.key. Without an issuer, they are those of a CA.
fn certify(home: &Home, name: &str, issuer: Option<&str>) {
    let new = "req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes";
    let leaf = "-addext basicConstraints=CA:FALSE -addext subjectAltName=IP:127.0.0.1";
    let issued = issuer.map(|ca| format!("-CA {ca}.pem -CAkey {ca}.key {leaf}")).unwrap_or_default();
    let args = format!("{new} -subj /CN={name} -keyout {name}.key -out {name}.pem {issued}");
    let ran =
        Command::new("openssl").args(args.split_whitespace()).current_dir(home.path("")).output().unwrap();
    assert!(ran.status.success(), "{ran:?}");
}

#[test]
fn a_client_certificate_comes_from_flags_the_environment_or_a_file() {
    let home = Home::new();
    for (name, issuer) in [("ca", None), ("broker", Some("ca")), ("admin", Some("ca")), ("stranger", None)] {
        certify(&home, name, issuer);
    }
    let tls = "tls = { certificate = \"broker.pem\", key = \"broker.key\", client_ca = \"ca.pem\" }";
    home.write("config.toml", format!("admin.enabled = false\n[[listeners]]\n{tls}\n{ENGINE}"));
    home.write("both.pem", [home.read("admin.key"), home.read("admin.pem")].concat());
    let broker = Served::in_home(home);
    broker.run("topic create orders --ca ca.pem").fails(1, &["--cert"]);
    broker.run("topic create orders --ca ca.pem --cert admin.pem --key admin.key").quiet();
    broker.run("topic list --ca ca.pem --cert both.pem").quiet();
    let variables = [("THALWEG_CA", "ca.pem"), ("THALWEG_CERT", "admin.pem"), ("THALWEG_KEY", "admin.key")];
    broker.run_with("topic list", &variables).quiet();
    let files = "ssl.ca.location=ca.pem\nssl.certificate.location=admin.pem\nssl.key.location=admin.key";
    broker
        .home
        .write("kcat.conf", format!("bootstrap.servers={}\nsecurity.protocol=ssl\n{files}", broker.address));
    assert!(broker.home.run("topic list -F kcat.conf").quiet().contains("orders"));
    std::fs::create_dir(broker.home.path("roots")).unwrap();
    let in_directory = "topic list --ca roots --cert both.pem";
    broker.run(in_directory).fails(1, &["roots: the directory has no readable certificate"]);
    broker.home.write("roots/1a2b3c4d.0", broker.home.read("ca.pem"));
    broker.run(in_directory).quiet();
    for (flags, cause) in [
        ("-F kcat.conf --cert stranger.pem --key stranger.key", "--cert"),
        ("--ca ca.pem --cert admin.pem", "admin.pem: contains no private key"),
        ("--ca ca.pem --cert admin.pem --key broker.key", "cannot be used with the key in broker.key"),
        ("--ca ca.pem --key admin.key", "needs its certificate"),
    ] {
        broker.run(&format!("topic list {flags}")).fails(1, &[cause]);
    }
}

#[test]
fn a_login_in_a_file_gives_way_to_flags_and_variables() {
    let (broker, closed) = (Served::new(""), Port::reserve());
    broker.run_with("user create alice", &[("THALWEG_NEW_PASSWORD", "pencil")]).quiet();
    let login =
        "security.protocol=SASL_PLAINTEXT\r\nsasl.username=alice\r\nsasl.password=pencil\r\ngroup.id=x";
    broker.home.write("client.properties", format!("bootstrap.servers={}\r\n{login}", closed.address()));
    let file = ("THALWEG_CLIENT_CONFIG", "client.properties");
    let ran = broker.run_with("user list", &[file]);
    assert!(ran.succeeds().contains("alice") && ran.stderr.contains("group.id is ignored"), "{ran:?}");
    broker.run_with("user list", &[file, ("THALWEG_PASSWORD", "pen")]).fails(1, &["refused user \"alice\""]);
    broker.run_with("user list --user bob", &[file]).fails(1, &["cannot prompt for a password"]);
    broker.run_with("user list", &[file, ("THALWEG_TLS", "no")]).succeeds();
    let pasted = broker.run_with("user list", &[(file.0, login)]);
    assert!(pasted.code == Some(1) && !pasted.stderr.contains("pencil"), "{pasted:?}");
    broker.home.run("user list -F client.properties").fails(1, &[&closed.address().to_string()]);
    let servers = format!("{},\\\r\n  {}", closed.address(), broker.address.replace(':', "\\:"));
    broker.home.write("client.properties", format!("\u{feff}bootstrap.servers {servers}\r\n{login}"));
    assert!(broker.home.run("user list -F client.properties").succeeds().contains("alice"));
}

#[test]
fn a_feature_of_kcat_that_the_commands_lack_is_named_if_it_applies() {
    let broker = Served::new("");
    let run = |settings: &str| {
        broker.home.write("kcat.conf", settings.replace(' ', "\n"));
        broker.run("topic list -F kcat.conf")
    };
    run("sasl.mechanism=GSSAPI").succeeds();
    run("sasl.mechanism=GSSAPI sasl.username=a security.protocol=plaintext").succeeds();
    for (mechanism, feature) in [
        ("GSSAPI", "Kerberos"),
        ("OAUTHBEARER", "fetch or make a token"),
        ("", "Kerberos"),
        ("PLAIN", "set sasl.username"),
    ] {
        run(&format!("security.protocol=sasl_plaintext sasl.mechanism={mechanism}")).fails(1, &[feature]);
    }
    assert!(run("ssl.crl.location=a.crl").stderr.contains("revocation lists are not supported"));
}

#[test]
fn silent_and_closed_addresses_do_not_hold_up_the_next() {
    let (broker, closed) = (Served::new(""), Port::reserve());
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let (silent, closed) = (listener.local_addr().unwrap(), closed.address());
    // With this timeout, the command ends only if it does not wait for the silent one.
    let list = format!("topic list --json --timeout 1d -b {silent},{closed},{}", broker.address);
    assert_eq!(wait_for(&mut broker.home.spawn(&list, Stdio::null())), Some(0));
    let none = broker.run(&format!("topic list --timeout 1s -b {silent},{closed}"));
    none.fails(1, &[&format!("cannot connect to {closed}"), &format!("{silent} did not respond")]);
}

fn served_after(shell: &str) -> Served {
    let home = Home::new();
    home.write("config.toml", format!("admin.enabled = false\n{ENGINE}"));
    Served::spawned_by(home, |home, args| {
        home.command_within(shell, args).stdout(Stdio::piped()).spawn().unwrap()
    })
}

#[test]
fn serve_raises_its_soft_limit_on_files_and_ends_cleanly_at_a_hangup() {
    // Under `nohup` the signal stays ignored, and a shell cannot undo that.
    let status = std::fs::read_to_string("/proc/self/status").unwrap();
    let ignored = status.lines().find_map(|line| line.strip_prefix("SigIgn:")).unwrap();
    let is_under_nohup = u64::from_str_radix(ignored.trim(), 16).unwrap() & 1 == 1;
    let mut broker = served_after("ulimit -Sn 512; ulimit -Hn 1024");
    let limits = std::fs::read_to_string(format!("/proc/{}/limits", broker.process.id())).unwrap();
    let files = limits.lines().find_map(|line| line.strip_prefix("Max open files")).unwrap();
    assert_eq!(Vec::from_iter(files.split_whitespace()), ["1024", "1024", "files"]);
    signal(&broker.process, if is_under_nohup { "TERM" } else { "HUP" });
    assert_eq!(wait_for(&mut broker.process), Some(0));

    let broker = served_after("trap '' HUP");
    signal(&broker.process, "HUP");
    broker.run("topic create orders").quiet();
}
