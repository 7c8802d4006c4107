//! What a running broker makes of the records inside a batch.

use bytes::{Bytes, BytesMut};
use kafka_protocol::records::{Compression, Record, RecordBatchEncoder, RecordEncodeOptions, TimestampType};
use thalweg_broker::batch::Records;
use thalweg_broker::topics::now_ms;

use crate::client::{PRODUCE, batch, fetch, produce};
use crate::wire::configs::{THE_TOPIC, set};
use crate::wire::records::{append, found, sending};
use crate::wire::topics::list_offsets;
use crate::wire::world::World;

/// A batch of keys and values; an empty key is none. Their timestamps count up from `first_ms`.
pub(crate) fn keyed(records: &[(&str, &str)], first_ms: i64) -> Bytes {
    let records = (0..).zip(records).map(|(delta, (key, value)): (i32, _)| Record {
        transactional: false,
        control: false,
        delete_horizon: false,
        partition_leader_epoch: -1,
        producer_id: -1,
        producer_epoch: -1,
        timestamp_type: TimestampType::Creation,
        offset: delta.into(),
        sequence: delta,
        timestamp: first_ms + i64::from(delta),
        key: (!key.is_empty()).then(|| key.to_string().into()),
        value: Some(value.to_string().into()),
        headers: Default::default(),
    });
    let (mut bytes, options) =
        (BytesMut::new(), RecordEncodeOptions { version: 2, compression: Compression::None });
    RecordBatchEncoder::encode(&mut bytes, &records.collect::<Vec<_>>(), &options).unwrap();
    bytes.freeze()
}

/// Changes a batch, and corrects its length and checksum.
fn edited(batch: &[u8], edit: impl FnOnce(&mut Vec<u8>)) -> Bytes {
    let mut batch = batch.to_vec();
    edit(&mut batch);
    let (length, crc) = (batch.len() as u32 - 12, crc32c::crc32c(&batch[21..]));
    batch[8..12].copy_from_slice(&length.to_be_bytes());
    batch[17..21].copy_from_slice(&crc.to_be_bytes());
    batch.into()
}

fn in_zstd(batch: &[u8]) -> Bytes {
    edited(batch, |batch| {
        let records = batch.split_off(61);
        batch.extend(zstd::bulk::compress(&records, 1).unwrap());
        batch[22] |= 4;
    })
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn records_with_missing_timestamps_are_found_by_time() {
    let world = World::start().await;
    let mut client = world.client().await;
    let now = now_ms() - 60_000;
    // As Sarama before 1.45.1 sends it, and then a record without any timestamp.
    let unset = edited(&keyed(&[("a", "v"), ("b", "v")], now), |batch| batch[35..43].fill(0xff));
    for sent in [unset, keyed(&[("c", "v")], -1)] {
        assert_eq!(append(&mut client, &sending(sent, 0), PRODUCE).await.0, 0);
    }
    let second = list_offsets(&mut client, now + 1).await;
    assert_eq!((second.offset, second.timestamp), (1, now + 1));
    assert_eq!(list_offsets(&mut client, now + 2).await.offset, 2);
    world.end().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_response_names_invalid_records_and_nothing_is_stored() {
    let world = World::start().await;
    let mut client = world.client().await;
    set(&mut client, THE_TOPIC, &[("cleanup.policy", "compact")]).await;
    let keyless = keyed(&[("a", "v"), ("", "v"), ("b", "v"), ("", "v")], 1);
    let junk = edited(&keyless, |batch| batch[61..].fill(0x7f));
    for (sent, named) in [(keyless.clone(), vec![1, 3]), (in_zstd(&keyless), vec![1, 3]), (junk, vec![0])] {
        for version in [8, PRODUCE] {
            let response = client.call(&sending(sent.clone(), 0), version).await;
            let partition = &response.responses[0].partition_responses[0];
            let indexes: Vec<_> = partition.record_errors.iter().map(|error| error.batch_index).collect();
            assert_eq!((partition.error_code, &indexes), (87, &named));
        }
    }
    assert_eq!(list_offsets(&mut client, -1).await.offset, 0);
    world.end().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn batches_that_are_validated_on_another_thread_keep_their_order() {
    let world = World::start().await;
    let mut client = world.client().await;
    append(&mut client, &produce(b"loads the producer state"), PRODUCE).await;
    let large = in_zstd(&batch(&[&vec![0; 6 << 20]]));
    let junk = edited(&large, |batch| batch.truncate(batch.len() - 1));
    let mut request = produce(b"");
    let partition = request.topic_data[0].partition_data.remove(0);
    let batches = [large, junk, batch(&[b"small"])];
    request.topic_data[0].partition_data =
        batches.map(|one| partition.clone().with_records(Some(one))).into();
    let response = client.call(&request, PRODUCE).await;
    let outcomes =
        response.responses[0].partition_responses.iter().map(|one| (one.error_code, one.base_offset));
    assert_eq!(outcomes.collect::<Vec<_>>(), [(0, 1), (87, -1), (0, 2)]);
    world.end().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn batches_are_stored_in_the_codec_of_the_topic() {
    let world = World::start().await;
    let mut client = world.client().await;
    for (offset, codec) in (0..).zip(["uncompressed", "gzip", "snappy", "lz4", "zstd"]) {
        set(&mut client, THE_TOPIC, &[("compression.type", codec)]).await;
        append(&mut client, &sending(in_zstd(&batch(&[b"value"])), 0), PRODUCE).await;
        let stored = found(&mut client, &fetch(offset, 1 << 20)).await;
        assert_eq!(i64::from(stored[22] & 7), offset, "{codec}");
        assert_eq!(Records::open(&stored).unwrap().iter().next().unwrap().unwrap().value.unwrap(), b"value");
    }
    let too_old = client.call(&fetch(4, 1 << 20), 9).await;
    assert_eq!(too_old.responses[0].partitions[0].error_code, 76);
    world.end().await;
}
