//! The protocol's encoding, and an owner whose guest sends anything or reads nothing.

use std::io::{Read, Write};
use std::os::unix::net::UnixStream;

use proptest::prelude::*;

use super::channel::{decode, encode};
use super::protocol::{Blob, Call, Reply, SentConfig, SentFetch, SentPart};
use crate::mailbox::content::Content;
use crate::mailbox::fetch::FetchRequest;
use crate::mailbox::request::{Part, TrimKind};
use crate::mailbox::slot::Slot;
use crate::{
    Ack, AppendError, Config, ControlError, Engine, FetchError, Offset, PartitionConfig, PartitionId,
    ReadFrom, ReadLevel, Record,
};

const FIRST: PartitionId = PartitionId(0);

fn fetch() -> Call {
    Call::Fetch(SentFetch::of(&FetchRequest {
        partition: FIRST,
        from: ReadFrom::Offset(Offset(0)),
        until: Offset(1000),
        times: None,
        bytes_max: 1 << 20,
        batches_max: 1000,
        is_lookup: false,
        is_strict: false,
        level: ReadLevel::Flushed,
        past_watermark: false,
        wait: false,
        check: false,
        continues: false,
        searched_to: Offset(0),
        remote: Default::default(),
        for_history: false,
        promise: None,
        attempts: Default::default(),
        slot: Slot::new().into(),
    }))
}

/// A conversation with most kinds of call.
fn calls() -> Vec<u8> {
    let part = |id| {
        let batch =
            Content::Batch(Record::new("value").with_key("key").with_header("a", "b").at_ms(1).into());
        SentPart::of(&Part { partition: PartitionId(id), batch, expected: None, bytes_max: 0 })
    };
    let settings = || SentConfig::of(PartitionConfig::default().with_compress(true));
    let calls = [
        Call::Create("other".into(), Box::default(), None),
        Call::Append(Ack::Accepted, part(0)),
        Call::AppendAtomic(vec![part(0), part(1)]),
        Call::Restart,
        fetch(),
        Call::Confirm(FIRST),
        Call::Find("first".into()),
        Call::Trim(PartitionId(1), Offset(0), TrimKind::Begin),
        Call::Configure(PartitionId(1), settings()),
        Call::Restate(PartitionId(1), settings()),
        Call::Describe(FIRST),
        Call::Stats(crate::ids::ShardId(1)),
        Call::Backup(Blob("..".into())),
        Call::PollBackup { cancels: true },
        Call::Delete("other".into(), PartitionId(2)),
    ];
    let mut bytes = Vec::new();
    calls.iter().zip(1..).for_each(|(call, number)| encode(&mut bytes, number, call));
    bytes
}

fn owner(dir: &tempfile::TempDir) -> Engine {
    let engine = Engine::open(Config::small(dir.path()).with_shards(2).shared()).unwrap();
    ["first", "second"].iter().for_each(|name| drop(engine.create(name, Default::default()).unwrap()));
    engine
}

/// If this fails, raise [`VERSION`](super::protocol::VERSION), unless the present one is not released.
#[test]
fn the_version_has_these_bytes() {
    let mut bytes = calls();
    let corrupt = FetchError::CorruptShard { shard: crate::ids::ShardId(0), reason: String::new() };
    // The last variants show any that is added before them.
    let replies = [
        Reply::Changed(Err(ControlError::Append(AppendError::OwnerOnly("".into())))),
        Reply::Durable(Err(corrupt)),
        Reply::Stats(Some(Box::default())),
        Reply::Backup(super::backup::BackupState::Unknown),
    ];
    replies.iter().for_each(|reply| encode(&mut bytes, 0, reply));
    assert_eq!((super::protocol::VERSION, bytes.len(), crc32c::crc32c(&bytes)), (2, 414, 1_046_456_569));
}

#[test]
fn a_guest_refuses_an_owner_of_another_version() {
    let dir = tempfile::tempdir().unwrap();
    let listener = std::os::unix::net::UnixListener::bind(dir.path().join("SOCKET")).unwrap();
    let welcoming = std::thread::spawn(move || {
        let (mut stream, mut bytes) = (listener.accept().unwrap().0, Vec::new());
        encode(&mut bytes, 0, &Reply::Welcome { version: 99, identity: 1 });
        stream.write_all(&bytes).map(|()| stream)
    });
    let refusal = Engine::open(Config::small(dir.path()).shared()).unwrap_err();
    assert!(refusal.to_string().contains("another release"), "{refusal}");
    welcoming.join().unwrap().unwrap();
}

#[test]
fn a_guest_that_reads_nothing_delays_nobody_and_gets_no_more_records() {
    let dir = tempfile::tempdir().unwrap();
    let engine = owner(&dir);
    engine.partition("first").unwrap().append_blocking(vec![7; 200_000]).unwrap();
    let (mut stream, mut bytes) = (UnixStream::connect(dir.path().join("SOCKET")).unwrap(), Vec::new());
    (1..=500).for_each(|number| encode(&mut bytes, number, &fetch()));
    stream.write_all(&bytes).unwrap();
    let guest = Engine::open(Config::small(dir.path()).shared()).unwrap();
    (0..200).for_each(|_| _ = guest.partition("first").unwrap().get(Offset(0)).wait().unwrap().unwrap());
    guest.close().unwrap();
    let (mut received, mut counts) = (Vec::new(), [0, 0]);
    while counts[0] + counts[1] < 500 {
        let Some(((_, reply), len)) = decode::<Reply>(&received).unwrap() else {
            let mut chunk = [0; 1 << 16];
            let len = stream.read(&mut chunk).unwrap();
            received.extend(&chunk[..len]);
            continue;
        };
        received.drain(..len);
        counts[0] += usize::from(reply.has_records());
        counts[1] += usize::from(matches!(reply, Reply::Again));
    }
    assert!((1..100).contains(&counts[0]), "{counts:?}");
}

#[test]
fn an_owner_survives_any_changed_message() {
    let dir = tempfile::tempdir().unwrap();
    let (engine, valid) = (owner(&dir), calls());
    let byte = prop_oneof![any::<u8>(), 0..4u8, Just(0xff)];
    let changes = prop::collection::vec((0..valid.len(), byte), 1..4);
    proptest!(ProptestConfig::with_cases(1500), |(changes in changes)| {
        let mut bytes = valid.clone();
        changes.into_iter().for_each(|(at, byte)| bytes[at] = byte);
        let mut stream = UnixStream::connect(dir.path().join("SOCKET")).unwrap();
        stream.write_all(&bytes).unwrap();
        stream.shutdown(std::net::Shutdown::Write).unwrap();
        drop(stream.read_to_end(&mut Vec::new()));
    });
    let guest = Engine::open(Config::small(dir.path()).shared()).unwrap();
    guest.create("still served", Default::default()).unwrap().append_blocking("yes").unwrap();
    for partition in guest.partitions() {
        assert!(
            partition.read(ReadFrom::Earliest).to_end().skip_trimmed().records().all(|record| record.is_ok())
        );
    }
    guest.close().unwrap();
    engine.close().unwrap();
    Engine::open(Config::small(dir.path())).unwrap();
}

proptest! {
    #[test]
    fn any_bytes_are_parsed_without_panic(
        body in prop::collection::vec(prop_oneof![any::<u8>(), 0..16u8], 0..80),
    ) {
        let bytes = [&(body.len() as u32).to_le_bytes()[..], &body].concat();
        if let Ok(Some(((_, Call::Append(_, part)), len))) = decode(&bytes) {
            prop_assert_eq!(len, bytes.len());
            part.into_part();
        }
        if let Ok(Some(((_, Reply::Found(Ok(found))), _))) = decode(&bytes) {
            found.into_found();
        }
        let endless = [[0xff; 4].as_slice(), &body].concat();
        prop_assert!(decode::<Call>(&endless).is_err(), "the length is bounded");
    }
}
