//! Timeouts over real sockets, whose buffers take a whole object at once.

use std::time::Duration;

use thalweg_remote::store::{Created, ObjectStore, RetryConfig, RetryingStore};
use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::net::{TcpListener, TcpSocket, TcpStream};
use tokio::time::sleep;

use super::elsewhere::with_keys;
use super::server::{KEY, SECRET, url};

const PIECE_BYTES: usize = 8 << 10;
const PIECES: usize = 80;

/// The next connection, and the head of its request.
async fn accept(listener: &TcpListener) -> (BufReader<TcpStream>, String) {
    let (mut stream, mut head) = (BufReader::new(listener.accept().await.unwrap().0), String::new());
    while !head.ends_with("\r\n\r\n") {
        assert_ne!(stream.read_line(&mut head).await.unwrap(), 0);
    }
    (stream, head)
}

/// A store whose server moves so many pieces of one object. All pieces take twice the timeout.
async fn slow_store(pieces: usize) -> RetryingStore {
    let socket = TcpSocket::new_v4().unwrap();
    socket.set_recv_buffer_size(PIECE_BYTES as u32).unwrap();
    socket.bind("127.0.0.1:0".parse().unwrap()).unwrap();
    let listener = socket.listen(8).unwrap();
    let store = with_keys(&url(&format!("http://{}", listener.local_addr().unwrap())), (KEY, SECRET));
    tokio::spawn(async move {
        let missing = b"HTTP/1.1 404 Not Found\r\nContent-Length: 0\r\nConnection: close\r\n\r\n";
        accept(&listener).await.0.write_all(missing).await.unwrap();
        let (mut stream, head) = accept(&listener).await;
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
    // The first request loads the CA certificates, which blocks the thread that the servers run on.
    assert_eq!(store.info("a").await.unwrap(), None);
    let config = RetryConfig { timeout_ms: 2000, deadline_ms: 2000, ..RetryConfig::default() };
    RetryingStore::new(store, config).unwrap()
}

#[tokio::test]
async fn a_transfer_fails_only_when_the_peer_moves_no_more_bytes() {
    let transfers = async |(up, down): (RetryingStore, RetryingStore)| {
        tokio::join!(up.create("a", vec![0; PIECES * PIECE_BYTES].into()), down.get("a"))
    };
    let stores = async |pieces| (slow_store(pieces).await, slow_store(pieces).await);
    let (slow, stalled) = (stores(PIECES).await, stores(PIECES / 4).await);
    let (slow, stalled) = tokio::join!(transfers(slow), transfers(stalled));
    assert_eq!((slow.0.unwrap(), slow.1.unwrap().len()), (Created::Yes, PIECES * PIECE_BYTES));
    for error in [stalled.0.unwrap_err(), stalled.1.unwrap_err()] {
        assert!(error.to_string().contains("no byte has moved"), "{error}");
    }
}
