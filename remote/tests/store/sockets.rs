//! Timeouts over real sockets, whose buffers take a whole object at once.

use std::time::Duration;

use thalweg_remote::store::{Created, ObjectStore, RetryConfig, RetryingStore};
use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::net::TcpSocket;
use tokio::time::sleep;

use super::elsewhere::with_keys;
use super::server::{KEY, SECRET, url};

const PIECE_BYTES: usize = 8 << 10;
const PIECES: usize = 80;

/// A store whose server moves so many pieces of its first request's object, in twice the timeout for all.
fn slow_store(pieces: usize) -> RetryingStore {
    let socket = TcpSocket::new_v4().unwrap();
    socket.set_recv_buffer_size(PIECE_BYTES as u32).unwrap();
    socket.bind("127.0.0.1:0".parse().unwrap()).unwrap();
    let listener = socket.listen(8).unwrap();
    let store = with_keys(&url(&format!("http://{}", listener.local_addr().unwrap())), (KEY, SECRET));
    tokio::spawn(async move {
        let (mut stream, mut head) = (BufReader::new(listener.accept().await.unwrap().0), String::new());
        while !head.ends_with("\r\n\r\n") {
            assert_ne!(stream.read_line(&mut head).await.unwrap(), 0);
        }
        let response = |bytes| format!("HTTP/1.1 200 OK\r\nContent-Length: {bytes}\r\n\r\n");
        let (is_get, mut piece) = (head.starts_with("GET"), [0; PIECE_BYTES]);
        if is_get {
            stream.write_all(response(PIECES * PIECE_BYTES).as_bytes()).await.unwrap();
        }
        for _ in 0..pieces {
            sleep(Duration::from_millis(50)).await;
            match is_get {
                true => stream.write_all(&piece).await.unwrap(),
                false => _ = stream.read_exact(&mut piece).await.unwrap(),
            }
        }
        if !is_get && pieces == PIECES {
            stream.write_all(response(0).as_bytes()).await.unwrap();
        }
        std::future::pending::<()>().await;
    });
    let config = RetryConfig { timeout_ms: 2000, deadline_ms: 2000, ..RetryConfig::default() };
    RetryingStore::new(store, config).unwrap()
}

#[tokio::test]
async fn a_transfer_fails_only_when_the_peer_moves_no_more_bytes() {
    let transfers = async |pieces| {
        let (up, down) = (slow_store(pieces), slow_store(pieces));
        tokio::join!(up.create("a", vec![0; PIECES * PIECE_BYTES].into()), down.get("a"))
    };
    let (slow, stalled) = tokio::join!(transfers(PIECES), transfers(PIECES / 4));
    assert_eq!((slow.0.unwrap(), slow.1.unwrap().len()), (Created::Yes, PIECES * PIECE_BYTES));
    for error in [stalled.0.unwrap_err(), stalled.1.unwrap_err()] {
        assert!(error.to_string().contains("no byte has moved"), "{error}");
    }
}
