//! The frames of the peer protocol, against those that released nodes wrote. A line of `golden/frames.txt`
//! has a kind, a frame in hexadecimal, and its meaning in JSON. Add lines, and never change their bytes.

use std::sync::Arc;

use serde::Serialize;
use serde::de::DeserializeOwned;
use tokio::io::{AsyncReadExt, AsyncWriteExt};

use crate::controller::{Refusal, Request};
use crate::messages::Command;
use crate::messages::{Call, Reply};
use crate::net::{TcpListener, TcpStream};
use crate::peer::discovery::{Announcement, ClusterName, Discovered};
use crate::peer::frames::{self as sending, Receipt};
use crate::peer::transport::{Dialer, Greeting, Purpose, Rejection, Transport};
use crate::peer::wire;

/// The frames of one kind, each with its meaning.
pub(crate) fn frames(kind: &str) -> impl Iterator<Item = (Vec<u8>, &'static str)> {
    include_str!("../../golden/frames.txt").lines().filter_map(move |line| {
        let (hex, meaning) = line.strip_prefix(kind)?.trim().split_once(' ').unwrap();
        let byte = |at| u8::from_str_radix(&hex[at..at + 2], 16).unwrap();
        Some(((0..hex.len()).step_by(2).map(byte).collect(), meaning))
    })
}

/// Checks that each variant of `T` is in a frame of this kind. serde lists them when it meets an unknown one.
pub(crate) fn check_variants<T: DeserializeOwned>(kind: &str) {
    let error = serde_json::from_str::<T>("\"?\"").err().unwrap().to_string();
    for variant in error.split_once("expected").unwrap().1.split('`').skip(1).step_by(2) {
        let quoted = format!("\"{variant}\"");
        assert!(frames(kind).any(|(_, meaning)| meaning.contains(&quoted)), "add a {kind} with {quoted}");
    }
}

pub(crate) async fn check_sent(frame: Vec<u8>, golden: &[u8], meaning: &str) {
    let mut sent = Vec::new();
    wire::send(&mut sent, frame).await.unwrap();
    assert!(sent == golden, "{meaning} is now {:x}", bytes::Bytes::from(sent));
}

pub(crate) fn json(value: &impl Serialize) -> String {
    serde_json::to_string(value).unwrap()
}

async fn check_messages<T: Serialize + DeserializeOwned>(kind: &str) {
    check_variants::<T>(kind);
    for (bytes, meaning) in frames(kind) {
        check_sent(wire::encode(&serde_json::from_str::<(u64, T)>(meaning).unwrap()), &bytes, meaning).await;
        let payload = wire::receive(&mut &bytes[..], bytes.len()).await.unwrap();
        assert_eq!(json(&wire::decode::<(u64, T)>(&payload).unwrap()), meaning);
    }
}

#[tokio::test]
async fn calls_and_replies_are_the_golden_frames() {
    check_messages::<Call>("call").await;
    check_messages::<Reply>("reply").await;
    check_variants::<Request>("call");
    check_variants::<Command>("call");
    check_variants::<Refusal>("reply");
}

#[tokio::test]
async fn receipts_are_the_golden_frames_and_a_probe_is_skipped() {
    assert_eq!(frames("receipt").count(), 2);
    for (bytes, meaning) in frames("receipt") {
        check_sent(wire::encode(&serde_json::from_str::<Receipt>(meaning).unwrap()), &bytes, meaning).await;
    }
    let (mut bytes, receiver) = (Vec::new(), sending::Receiver::default());
    wire::send(&mut bytes, sending::probe(sending::PROBE_BYTES)).await.unwrap();
    assert_eq!(bytes[wire::HEADER_BYTES], 2);
    bytes.extend(frames("replication").next().unwrap().0);
    assert_eq!(receiver.read(&bytes[..]).next(bytes.len()).await.unwrap().1.to(), 2);
}

async fn expect(stream: &mut TcpStream, golden: &[u8]) {
    let mut received = vec![0; golden.len()];
    stream.read_exact(&mut received).await.unwrap();
    assert_eq!(received, golden);
}

#[tokio::test]
async fn connections_start_with_the_golden_frames() {
    check_variants::<Purpose>("greeting");
    check_variants::<Rejection>("response");
    let listener = TcpListener::bind(([127, 0, 0, 1], 0).into()).await.unwrap();
    let address = listener.local_addr().unwrap().to_string();
    for ((greeting, meaning), (response, verdict)) in frames("greeting").zip(frames("response")) {
        let Greeting { cluster, from, directory, to, purpose, process, name, receipts } =
            serde_json::from_str(meaning).unwrap();
        let transport = |node| {
            Arc::new(Transport {
                node,
                directory,
                tls: None,
                allow_plaintext: false,
                name: ClusterName::new(name.clone()),
                hosts: Default::default(),
            })
        };
        let dialer = Dialer { transport: transport(from), cluster, process };
        let (dialed, ()) = tokio::join!(dialer.dial_with(to, &address, purpose, receipts), async {
            let mut stream = listener.accept().await.unwrap().0;
            expect(&mut stream, &greeting).await;
            stream.write_all(&response).await.unwrap();
        });
        assert_eq!(json(&dialed.as_ref().map(|it| it.1.then_some(true)).map_err(Rejection::of)), verdict);

        let mut stream = TcpStream::connect(&address).await.unwrap();
        stream.write_all(&greeting).await.unwrap();
        let judge = |read: Greeting| async move {
            assert_eq!(json(&read), meaning);
            serde_json::from_str::<Result<Option<bool>, _>>(verdict).unwrap().map(drop)
        };
        let accepted =
            transport(to).accept(listener.accept().await.unwrap().0, judge, |_| unreachable!()).await;
        assert_eq!(accepted.is_ok(), dialed.is_ok());
        expect(&mut stream, &response).await;
    }
}

#[tokio::test]
async fn announcements_are_the_golden_frames() {
    check_variants::<Discovered>("discovered");
    let listener = TcpListener::bind(([127, 0, 0, 1], 0).into()).await.unwrap();
    let address = listener.local_addr().unwrap().to_string();
    let transport = Transport {
        node: 1,
        directory: 1,
        tls: None,
        allow_plaintext: false,
        name: Default::default(),
        hosts: Default::default(),
    };
    for ((announcement, meaning), (response, verdict)) in frames("announcement").zip(frames("discovered")) {
        let own: Announcement = serde_json::from_str(meaning).unwrap();
        let (discovered, ()) = tokio::join!(transport.announce(&address, &own), async {
            let mut stream = listener.accept().await.unwrap().0;
            expect(&mut stream, &announcement).await;
            stream.write_all(&response).await.unwrap();
        });
        assert_eq!(json(&discovered.as_ref().map_err(Rejection::of)), verdict);
    }
}
