//! The example `outbox` as a process, with 32 producers and kills.

use std::io::{BufRead, BufReader, Write};
use std::net::TcpStream;
use std::path::Path;
use std::process::{Child, ChildStdout, Stdio};
use std::sync::Mutex;
use std::time::{Duration, Instant};

use thalweg::{Config, Engine, ReadFrom};

/// The example's `CHECKPOINT_MESSAGES`.
const REPEATED_MAX: usize = 1000;

struct Service {
    child: Child,
    address: String,
    output: BufReader<ChildStdout>,
}

impl Service {
    fn start(directory: &Path) -> Service {
        let mut command = thalweg_io::isolation::example("outbox");
        command.arg(directory).stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
        let mut child = command.spawn().unwrap();
        let output = BufReader::new(child.stdout.take().unwrap());
        let mut service = Service { child, address: String::new(), output };
        let mut line = String::new();
        BufReader::new(service.child.stderr.as_mut().unwrap()).read_line(&mut line).unwrap();
        service.address.push_str(line.trim().strip_prefix("listening on ").expect(&line));
        service
    }

    /// Adds the next message to `delivered`, unless it is a repetition. False at the end of the output.
    fn receive(&mut self, delivered: &mut Vec<String>) -> bool {
        let mut line = String::new();
        self.output.read_line(&mut line).unwrap();
        let Some(line) = line.strip_suffix('\n') else { return false };
        let (offset, message) = line.split_once(' ').unwrap();
        let offset: usize = offset.parse().unwrap();
        assert!(offset <= delivered.len(), "message {} was skipped", delivered.len());
        assert!(
            offset + REPEATED_MAX >= delivered.len(),
            "it went back from {} to {offset}",
            delivered.len()
        );
        if offset == delivered.len() {
            delivered.push(message.to_owned());
        }
        assert_eq!(delivered[offset], message);
        true
    }
}

impl Drop for Service {
    fn drop(&mut self) {
        let _ = self.child.kill().and_then(|()| self.child.wait());
    }
}

/// Sends one order after another, until they or the service end.
fn produce(client: TcpStream, orders: impl Iterator<Item = String>, stored: &Mutex<Vec<(usize, String)>>) {
    let mut client = BufReader::new(client);
    for order in orders {
        let (request, mut response) = (format!("{order}\n"), String::new());
        let sent = client.get_mut().write_all(request.as_bytes());
        if sent.and_then(|()| client.read_line(&mut response)).is_err() || !response.ends_with('\n') {
            return;
        }
        let offset = response.trim().strip_prefix("stored ").expect(&response).parse().unwrap();
        stored.lock().unwrap().push((offset, order));
    }
}

#[test]
fn the_outbox_keeps_up_with_32_producers_and_delivers_every_order_across_kills() {
    let directory = tempfile::tempdir().unwrap();
    let (stored, mut delivered) = (&Mutex::new(Vec::new()), Vec::new());
    for run in 1..=2_usize {
        std::thread::scope(|scope| {
            let mut service = Service::start(directory.path());
            for producer in 0..32 {
                let client = TcpStream::connect(&service.address).unwrap();
                let orders = (0..u32::MAX).map(move |number| format!("{run}-{producer}-{number}"));
                scope.spawn(move || produce(client, orders, stored));
            }
            // The producers never pause, so a relay that is slower than they are never gets this close.
            let deadline = Instant::now() + Duration::from_secs(120);
            loop {
                assert!(service.receive(&mut delivered), "the service has ended");
                let count = stored.lock().unwrap().len();
                if count >= run * 2500 && delivered.len() + 250 >= count {
                    break;
                }
                assert!(Instant::now() < deadline, "{} of {count} are delivered", delivered.len());
            }
            service.child.kill().unwrap();
            while service.receive(&mut delivered) {}
        });
    }

    let mut service = Service::start(directory.path());
    produce(TcpStream::connect(&service.address).unwrap(), std::iter::once("last".to_owned()), stored);
    while !delivered.last().unwrap().contains("last") {
        assert!(service.receive(&mut delivered), "the service has ended");
    }
    drop(service.child.stdin.take());
    assert!(service.child.wait().unwrap().success());

    let engine = Engine::open(Config::new(directory.path())).unwrap();
    let records = engine.partition("orders").unwrap().read(ReadFrom::Earliest).to_end().records();
    let orders: Vec<String> =
        records.map(|record| String::from_utf8(record.unwrap().1.value.unwrap().to_vec()).unwrap()).collect();
    let messages: Vec<String> = orders.iter().map(|order| format!("\"confirm {order}\"")).collect();
    assert_eq!(delivered, messages);
    for (offset, order) in stored.lock().unwrap().iter() {
        assert_eq!(&orders[*offset], order);
    }
    assert!(engine.partition("outbox").unwrap().info().wait().unwrap().log_start.0 > 0, "it is trimmed");
}
