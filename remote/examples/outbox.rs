//! A tokio service with an outbox. It stores each order together with a message about it, and a relay
//! delivers the messages in order and at least once, even across crashes.
//!
//! `cargo run -p thalweg-remote --example outbox [DIR]` prints its address, and runs until its input ends.
//! Clients connect with TCP, and send an order on each line.

#![forbid(unsafe_code)]

use std::error::Error;
use std::io::{self, Write};
use std::time::Duration;

use thalweg::{BatchView, Config, Engine, Log, Offset, Partition, PartitionConfig, Reader};
use thalweg_remote::subscriptions::{Cursors, Subscription};
use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::net::{TcpListener, TcpStream};
use tokio::time::{Instant, timeout_at};

type Outcome<T> = Result<T, Box<dyn Error>>;

const LINE_BYTES_MAX: u64 = 4096;
/// A checkpoint waits for a sync, so a relay that made one for each message would fall behind its producers.
/// It makes one after this many messages or this time, which bounds what it delivers again after a restart.
const CHECKPOINT_MESSAGES: u64 = 1000;
const CHECKPOINT_INTERVAL: Duration = Duration::from_millis(100);

/// Each handler has a clone, which is cheap.
#[derive(Clone)]
struct Shop {
    log: Log,
    orders: Partition,
    outbox: Partition,
}

fn main() -> Outcome<()> {
    // These calls block, as `close` does. Within a runtime, they belong in `spawn_blocking`.
    let engine = Engine::open(Config::new(std::env::args_os().nth(1).unwrap_or("outbox-data".into())))?;
    let orders = engine.open_or_create("orders", PartitionConfig::default())?;
    let outbox = engine.open_or_create("outbox", PartitionConfig::default())?;
    let subscription = Cursors::in_log(&engine)?.subscription("relay", &outbox);
    let shop = Shop { log: engine.log().clone(), orders, outbox };

    let (stop, stopped) = tokio::sync::oneshot::channel();
    std::thread::spawn(move || _ = stop.send(io::copy(&mut io::stdin(), &mut io::sink())));

    let runtime = tokio::runtime::Runtime::new()?;
    let served = runtime.block_on(async {
        tokio::select! {
            failed = listen(&shop) => failed,
            failed = relay(&subscription, &shop.outbox) => failed,
            _ = stopped => Ok(()),
        }
    });
    // End the tasks first, because `close` fails their appends and readers.
    drop(runtime);
    let closed = engine.close();
    served.and(closed.map_err(Into::into))
}

async fn listen(shop: &Shop) -> Outcome<()> {
    let listener = TcpListener::bind("127.0.0.1:0").await?;
    eprintln!("listening on {}", listener.local_addr()?);
    loop {
        let ((client, address), shop) = (listener.accept().await?, shop.clone());
        tokio::spawn(async move {
            if let Err(error) = take_orders(client, shop).await {
                eprintln!("client {address}: {error}");
            }
        });
    }
}

async fn take_orders(client: TcpStream, shop: Shop) -> io::Result<()> {
    let mut client = BufReader::new(client);
    loop {
        let mut line = String::new();
        if (&mut client).take(LINE_BYTES_MAX).read_line(&mut line).await? == 0 {
            return Ok(());
        }
        let order = line.strip_suffix('\n').ok_or_else(|| io::Error::other("incomplete or overlong line"))?;
        // A crash leaves both records or neither. The appends of all handlers share their syncs.
        let message = format!("confirm {order}");
        let both = vec![(shop.orders.clone(), order.into()), (shop.outbox.clone(), message.into())];
        let response = match shop.log.append_atomic(both).await {
            Ok(appended) => format!("stored {}\n", appended[0].base_offset),
            Err(error) => format!("error: {error}\n"),
        };
        client.write_all(response.as_bytes()).await?;
    }
}

async fn relay(subscription: &Subscription, outbox: &Partition) -> Outcome<()> {
    let mut reader = subscription.reader().await?;
    loop {
        let first = next_batch(&mut reader).await?;
        let (limit, deadline) =
            (first.base_offset() + CHECKPOINT_MESSAGES, Instant::now() + CHECKPOINT_INTERVAL);
        let mut delivered = deliver(&first)?;
        while delivered < limit && Instant::now() < deadline {
            // A reader loses nothing when its wait is cancelled.
            let Ok(batch) = timeout_at(deadline, next_batch(&mut reader)).await else { break };
            delivered = deliver(&batch?)?;
        }
        subscription.checkpoint(delivered).await?;
        outbox.trim(delivered).await?;
    }
}

async fn next_batch(reader: &mut Reader) -> Outcome<BatchView> {
    Ok(reader.next_batch().await.ok_or("the outbox has ended")??)
}

/// The standard output stands for a mail server or a broker. The offset lets it recognise a repeated message.
fn deliver(batch: &BatchView) -> Outcome<Offset> {
    for message in batch.records() {
        let message = message?;
        let text = String::from_utf8_lossy(message.value().unwrap_or_default());
        writeln!(io::stdout(), "{} {text:?}", message.offset)?;
    }
    Ok(batch.end_offset())
}
