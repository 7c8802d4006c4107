//! A way to a server that breaks: in the middle of a request, or before its answer is heard.

use std::io::{Read, Write};
use std::net::{Shutdown, TcpListener, TcpStream};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

/// How long a server has to act on a request whose answer nobody will hear.
const HANGS_UP_AFTER: Duration = Duration::from_millis(30);

/// The bytes that a connection lasts for.
pub(crate) struct Lasts {
    pub(crate) requests: u64,
    pub(crate) answers: u64,
}

/// Starts the proxy before `server`, and says where it is and how often it has hung up. `next` is told that,
/// and says how long the next connection lasts. It stays until the process ends.
pub(crate) fn start(
    server: &str,
    mut next: impl FnMut(u64) -> Lasts + Send + 'static,
) -> (String, Arc<AtomicU64>) {
    let server = server.trim_start_matches("http://").to_owned();
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = format!("http://{}", listener.local_addr().unwrap());
    let hung_up = Arc::new(AtomicU64::new(0));
    let count = hung_up.clone();
    std::thread::spawn(move || {
        for client in listener.incoming() {
            let (Ok(client), Ok(server)) = (client, TcpStream::connect(&server)) else { return };
            let Lasts { requests, answers } = next(count.load(Ordering::Relaxed));
            let (from, to) = (client.try_clone().unwrap(), server.try_clone().unwrap());
            for (from, to, limit) in [(from, to, requests), (server, client, answers)] {
                let count = count.clone();
                std::thread::spawn(move || pass_on(from, to, limit, &count));
            }
        }
    });
    (address, hung_up)
}

/// Passes on `limit` bytes. What comes behind them is heard by nobody.
fn pass_on(mut from: TcpStream, mut to: TcpStream, mut limit: u64, hung_up: &AtomicU64) {
    let mut bytes = [0; 4096];
    while let Ok(count @ 1..) = from.read(&mut bytes) {
        if count as u64 > limit {
            hung_up.fetch_add(1, Ordering::Relaxed);
            std::thread::sleep(HANGS_UP_AFTER);
            break;
        }
        limit -= count as u64;
        if to.write_all(&bytes[..count]).is_err() {
            break;
        }
    }
    // Either may have gone already.
    let _ = (from.shutdown(Shutdown::Both), to.shutdown(Shutdown::Both));
}
