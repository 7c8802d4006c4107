"""The requests of transactions, one at a time, for tests that need an order that no client library sends."""

import contextlib
import struct
import time

from kafka.protocol.consumer import ListOffsetsRequest, ListOffsetsResponse
from kafka.protocol.metadata import FindCoordinatorRequest, FindCoordinatorResponse
from kafka.protocol.producer import (
    AddOffsetsToTxnRequest,
    AddOffsetsToTxnResponse,
    AddPartitionsToTxnRequest,
    AddPartitionsToTxnResponse,
    EndTxnRequest,
    EndTxnResponse,
    InitProducerIdRequest,
    InitProducerIdResponse,
    ProduceRequest,
    ProduceResponse,
    TxnOffsetCommitRequest,
    TxnOffsetCommitResponse,
)
from kafka.record.default_records import DefaultRecordBatchBuilder
from rig import TIMEOUT_SECONDS, until
from wire import ask, metadata

GROUP, TRANSACTION = 0, 1
LATEST, EARLIEST, EARLIEST_LOCAL = -1, -2, -4
INVALID_PRODUCER_EPOCH, INVALID_TXN_STATE, INVALID_TRANSACTION_TIMEOUT = 47, 48, 50
PRODUCER_FENCED = 90
#: A missing leader or coordinator, a timeout, too few replicas, CONCURRENT_TRANSACTIONS and a storage error.
RETRIABLE = {3, 5, 6, 7, 14, 15, 16, 19, 20, 51, 56, 78}
RESPONSES = {it.API_KEY: it for it in [
    AddOffsetsToTxnResponse, AddPartitionsToTxnResponse, EndTxnResponse, FindCoordinatorResponse,
    InitProducerIdResponse, ListOffsetsResponse, ProduceResponse, TxnOffsetCommitResponse]}


def exchange(address, request):
    request.with_header()
    [response] = ask(address, bytes(request.encode(header=True)))
    return RESPONSES[request.API_KEY].decode(response, request.API_VERSION, header=True)


def retry(rig, find_node, request, part=lambda response: response):
    """Sends the request until `part` of the response has no retriable error, and returns that part."""
    end, last = time.monotonic() + TIMEOUT_SECONDS, None
    while time.monotonic() < end:
        if (node := find_node()) in rig.running:
            last = part(exchange(rig.address(node), request))
            if error_of(last) not in RETRIABLE:
                return last
        time.sleep(0.02)
    raise AssertionError(f"timed out: {type(request).__name__} to node {node}, last response {last}")


def error_of(part):
    return part.partition_error_code if hasattr(part, "partition_error_code") else part.error_code


def from_any_node(rig, what, look):
    """A running node that `look` names. A node that is starting or fenced closes the connection."""
    def attempt():
        for asked in list(rig.running):
            with contextlib.suppress(ConnectionError, struct.error):
                if (node := look(rig.address(asked))) in rig.running:
                    return node
    return until(what, attempt)


def coordinator(rig, key, kind=TRANSACTION):
    def look(address):
        response = exchange(address, FindCoordinatorRequest[2](key=key, key_type=kind))
        assert response.error_code in {0, *RETRIABLE}, response
        return not response.error_code and response.node_id
    return from_any_node(rig, f"the coordinator of {key}", look)


def leader(rig, topic, partition=0):
    return from_any_node(rig, f"the leader of {topic}-{partition}",
                         lambda address: metadata(address, topic)[1].get(partition, {}).get("leader"))


def list_offset(rig, topic, partition=0, at=LATEST, stable=False):
    """By default the high watermark, and with `stable` the last stable offset."""
    Topic = ListOffsetsRequest.ListOffsetsTopic
    wanted = Topic.ListOffsetsPartition(partition_index=partition, timestamp=at)
    request = ListOffsetsRequest[8](replica_id=-1, isolation_level=int(stable),
                                    topics=[Topic(name=topic, partitions=[wanted])])
    found = retry(rig, lambda: leader(rig, topic, partition), request, lambda it: it.topics[0].partitions[0])
    assert not found.error_code, found
    return found.offset


class RawProducer:
    """A transactional producer for partition 0 of topics. Its methods return the error code.

    With `version=2` it follows KIP-890: Produce adds the partition, and EndTxn bumps the epoch.
    """

    def __init__(self, rig, name, timeout_ms=600_000, version=1):
        self.rig, self.name, self.timeout_ms, self.version = rig, name, timeout_ms, version
        self.id, self.epoch, self.sequences = -1, -1, {}

    def ask_coordinator(self, *arguments):
        return retry(self.rig, lambda: coordinator(self.rig, self.name), *arguments)

    def identity(self):
        return {"transactional_id": self.name, "producer_id": self.id, "producer_epoch": self.epoch}

    def adopt(self, response):
        if not response.error_code:
            self.id, self.epoch, self.sequences = response.producer_id, response.producer_epoch, {}
        return response.error_code

    def init(self):
        return self.adopt(self.ask_coordinator(InitProducerIdRequest[4](
            transactional_id=self.name, transaction_timeout_ms=self.timeout_ms, producer_id=-1,
            producer_epoch=-1)))

    def add(self, topic):
        fields = {**self.identity(),
                  "topics": [AddPartitionsToTxnRequest.AddPartitionsToTxnTopic(name=topic, partitions=[0])]}
        request = AddPartitionsToTxnRequest[3](**{f"v3_and_below_{key}": it for key, it in fields.items()})
        return error_of(self.ask_coordinator(
            request, lambda it: it.results_by_topic_v3_and_below[0].results_by_partition[0]))

    def produce(self, topic, value, key=None):
        sequence = self.sequences.get(topic, 0)
        builder = DefaultRecordBatchBuilder(2, 0, True, self.id, self.epoch, sequence, 1 << 30)
        builder.append(0, int(time.time() * 1000), key and key.encode(), value and value.encode(), [])
        Topic = ProduceRequest.TopicProduceData
        data = Topic.PartitionProduceData(index=0, records=bytes(builder.build()))
        request = ProduceRequest[12 if self.version == 2 else 9](
            transactional_id=self.name, acks=-1, timeout_ms=20_000,
            topic_data=[Topic(name=topic, partition_data=[data])])
        error = retry(self.rig, lambda: leader(self.rig, topic), request,
                      lambda it: it.responses[0].partition_responses[0]).error_code
        self.sequences[topic] = sequence + (not error)
        return error

    def add_group(self, group):
        return self.ask_coordinator(AddOffsetsToTxnRequest[3](**self.identity(), group_id=group)).error_code

    def commit_offset(self, group, topic, offset):
        Topic = TxnOffsetCommitRequest.TxnOffsetCommitRequestTopic
        wanted = Topic.TxnOffsetCommitRequestPartition(partition_index=0, committed_offset=offset)
        request = TxnOffsetCommitRequest[5 if self.version == 2 else 3](
            **self.identity(), group_id=group, generation_id=-1, member_id="", group_instance_id=None,
            topics=[Topic(name=topic, partitions=[wanted])])
        return retry(self.rig, lambda: coordinator(self.rig, group, GROUP), request,
                     lambda it: it.topics[0].partitions[0]).error_code

    def end(self, commit):
        request = EndTxnRequest[5 if self.version == 2 else 3](**self.identity(), committed=commit)
        response = self.ask_coordinator(request)
        return self.adopt(response) if self.version == 2 else response.error_code
