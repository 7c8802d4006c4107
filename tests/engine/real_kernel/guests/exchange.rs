//! The guide's exchange, through kills of each of its processes.

use std::io::{BufRead, BufReader};
use std::process::{Command, Stdio};
use std::time::Duration;

use thalweg::LogView;

use super::{Running, owner};

const ORDERS: u64 = 4000;

#[test]
fn the_exchange_matches_each_order_once() {
    let dir = tempfile::tempdir().unwrap();
    let (log, count) = (dir.path().join("log"), ORDERS.to_string());
    let start = |arguments: &[&str]| {
        let mut command = Command::new(env!("CARGO_BIN_EXE_exchange-example"));
        Running(command.arg(dir.path()).args(arguments).stdout(Stdio::piped()).spawn().unwrap())
    };
    let line =
        |of: &mut Running| BufReader::new(of.0.stdout.as_mut().unwrap()).lines().next().unwrap().unwrap();
    let mut matchers = vec![start(&["matcher"])];
    assert_eq!(line(&mut matchers[0]), "matching from order 0");
    let (mut gateway, mut risk) = (start(&["gateway", &count]), start(&["risk", &count]));
    let view = LogView::open(&log).unwrap();
    for kill in 1..=6 {
        matchers.push(start(&["matcher"]));
        while view.describe("trades").unwrap().flushed.0 < kill * ORDERS / 10 {
            std::thread::sleep(Duration::from_millis(2));
        }
        assert_eq!(owner(&log, &matchers), Some(0));
        drop(matchers.remove(0));
        assert!(line(&mut matchers[0]).starts_with("matching from order"));
        let (process, role) = if kill % 2 == 0 { (&mut gateway, "gateway") } else { (&mut risk, "risk") };
        process.signal(rustix::process::Signal::KILL);
        process.0.wait().unwrap();
        *process = start(&[role, &count]);
    }
    assert!(gateway.0.wait().unwrap().success());
    assert_eq!(line(&mut risk), format!("{ORDERS} trades are right"));
    let position = view.positions(dir.path().join("positions")).unwrap().remove(0);
    assert_eq!((position.reader.as_str(), position.offset.0, position.lag), ("risk", ORDERS, 0));
}
