//! Ten thousand clients of a broker that do nothing. It has a process of its own, as both ends of so many
//! connections are more files than one may have.

use std::fs;
use std::io::{Read, Write};
use std::net::TcpStream;
use std::process::Stdio;
use std::time::{Duration, Instant};

use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use thalweg_io::isolation::ran_in_child;

use crate::home::{Home, PATIENCE};
use crate::port::Port;
use crate::served::Served;

const CONNECTIONS: u64 = 10_000;
/// Some for the log.
const FILES: u64 = CONNECTIONS + 500;
/// Most that the broker may need for an idle connection.
const BYTES_MAX: u64 = 24 << 10;
/// Requests that are timed beside the crowd, and as many before it.
const TIMED: u32 = 500;
/// How much more CPU time each may take: so many times, and this on top. A broker that looks at each
/// connection for every request needs more.
const SLOWER_MAX: (u32, Duration) = (10, Duration::from_millis(5));
/// ApiVersions 0, as Kafka's protocol has it: length, key, version, id, and no name.
const API_VERSIONS: [u8; 14] = [0, 0, 0, 10, 0, 18, 0, 0, 0, 0, 0, 1, 0xff, 0xff];

/// Says it past the test runner, which would keep it to itself.
fn say(text: &str) {
    let _ = writeln!(std::io::stderr(), "{text}");
}

/// For this process, and for the broker that it starts.
fn raise_limit() -> Result<(), String> {
    let Rlimit { current, maximum } = getrlimit(Resource::Nofile);
    if current.is_none_or(|current| current >= FILES) {
        return Ok(());
    }
    let maximum = maximum.map(|maximum| maximum.max(FILES));
    setrlimit(Resource::Nofile, Rlimit { current: Some(FILES), maximum })
        .map_err(|error| format!("{FILES} open files are not allowed: {error}"))
}

/// Sends a request and reads its answer.
fn ask(stream: &mut TcpStream) {
    stream.write_all(&API_VERSIONS).unwrap();
    let mut len = [0; 4];
    stream.read_exact(&mut len).unwrap();
    stream.read_exact(&mut vec![0; u32::from_be_bytes(len) as usize]).unwrap();
}

/// A client that has had an answer.
fn client(broker: &Served) -> TcpStream {
    let mut stream = TcpStream::connect(&broker.address).unwrap();
    ask(&mut stream);
    stream
}

/// The broker's CPU time per request.
fn cost(broker: &Served, stream: &mut TcpStream) -> Duration {
    let used = || {
        let stat = fs::read_to_string(format!("/proc/{}/stat", broker.process.id())).unwrap();
        // User and system time, in hundredths of a second.
        let ticks = stat.split(' ').skip(13).take(2).map(|ticks| ticks.parse::<u64>().unwrap());
        Duration::from_millis(10 * ticks.sum::<u64>())
    };
    let before = used();
    (0..TIMED).for_each(|_| ask(stream));
    (used() - before) / TIMED
}

/// Bytes of memory that the broker has in use.
fn resident_bytes(broker: &Served) -> u64 {
    let status = fs::read_to_string(format!("/proc/{}/status", broker.process.id())).unwrap();
    let kib = status.lines().find_map(|line| line.strip_prefix("VmRSS:")?.strip_suffix("kB")).unwrap();
    kib.trim().parse::<u64>().unwrap() << 10
}

#[test]
fn ten_thousand_idle_connections_hold_nobody_up() {
    if ran_in_child() {
        return;
    }
    if let Err(why) = raise_limit() {
        return say(&format!("!! NOT RUN: ten thousand idle connections ({why})"));
    }
    let broker = Served::new("");
    let mut busy = client(&broker);
    let alone = cost(&broker, &mut busy);
    let before = resident_bytes(&broker);
    let idle: Vec<_> = (0..CONNECTIONS).map(|_| client(&broker)).collect();
    let each = resident_bytes(&broker).saturating_sub(before) / CONNECTIONS;
    say(&format!("{CONNECTIONS} idle connections: {each} B of the broker's memory each"));
    assert!(each < BYTES_MAX, "{each} B for each idle connection");
    let beside = cost(&broker, &mut busy);
    say(&format!("a request takes {alone:?} of CPU time alone, and {beside:?} beside them"));
    let (times, more) = SLOWER_MAX;
    assert!(beside < alone * times + more, "{beside:?} for a request, and {alone:?} without the others");
    broker.run("topic create orders").quiet();
    // The broker ends, whoever is still there.
    drop(broker);
    drop(idle);
}

#[test]
fn clients_leave_descriptors_for_the_probes_and_for_deleting_a_topic() {
    let (home, admin) = (Home::new(), Port::reserve());
    let engine = "shards = 1\nwal.file_bytes = 4194304\ncache.bytes = 33554432\ncommit.strategy = \"dsync\"";
    home.write("config.toml", format!("admin.address = \"{}\"\n[engine]\n{engine}", admin.address()));
    let broker = Served::spawned_by(home, |home, args| {
        home.command_within("ulimit -n 400", args).stdout(Stdio::piped()).spawn().unwrap()
    });
    let get = |path: &str| {
        let mut stream = TcpStream::connect(admin.address()).unwrap();
        stream.set_read_timeout(Some(PATIENCE)).unwrap();
        write!(stream, "GET {path} HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\n\r\n").unwrap();
        std::io::read_to_string(stream).unwrap()
    };
    let until = |holds: &dyn Fn() -> bool| {
        let start = Instant::now();
        while !holds() {
            assert!(start.elapsed() < PATIENCE, "{}", get("/readyz"));
            std::thread::sleep(Duration::from_millis(300));
        }
    };
    broker.run("topic create orders").quiet();
    let idle = Vec::from_iter((0..450).map(|_| TcpStream::connect(&broker.address).unwrap()));
    until(&|| get("/readyz").contains("\nready\nno file descriptors are left"));
    until(&|| get("/metrics").contains("thalweg_unhealthy{problem=\"descriptors\"} 1"));
    until(&|| broker.run("topic delete orders --yes").code == Some(0));
    drop(idle);
    until(&|| get("/healthz").ends_with("\nalive\n"));
}
