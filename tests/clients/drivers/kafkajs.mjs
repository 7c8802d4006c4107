// kafkajs. It reads only as a member of a group, and knows no static members.

import { setTimeout as sleep } from "node:timers/promises";
import { zstdCompressSync, zstdDecompressSync } from "node:zlib";

import { broker, filled, Inbox, load, sasl, serve, text, Unsupported } from "../driver.mjs";

const { CompressionCodecs, CompressionTypes, ConfigResourceTypes, Kafka } = await load("kafkajs");
const Lz4 = await load("kafkajs-lz4");
CompressionCodecs[CompressionTypes.Snappy] = await load("kafkajs-snappy");
CompressionCodecs[CompressionTypes.LZ4] = new (Lz4.default ?? Lz4)().codec;
CompressionCodecs[CompressionTypes.ZSTD] = () => ({
  compress: async (encoder) => zstdCompressSync(encoder.buffer),
  decompress: async (buffer) => zstdDecompressSync(buffer),
});

const logCreator = () => ({ log }) => console.error(JSON.stringify(log));
const kafka = new Kafka({ brokers: [broker], sasl, logCreator });
const admin = kafka.admin();
await admin.connect();

function found({ partition, message }) {
  const headers = Object.entries(message.headers ?? {}).flatMap(([name, values]) =>
    [values].flat().map((value) => [name, text(value)]));
  return { offset: Number(message.offset), partition, key: text(message.key), value: text(message.value),
    headers, time: Number(message.timestamp) };
}

/** Headers by name, which keeps those of one name together: others can't be sent in their order. */
function headersOf(record) {
  const headers = {};
  for (const [name, value] of record.headers ?? []) {
    if (name in headers) throw new Unsupported("a repeated name loses its place in its object");
    headers[name] = value;
  }
  return headers;
}

async function startOf(topic, partition, start) {
  if (typeof start === "number") return start;
  const places = start === "earliest" ? await admin.fetchTopicOffsets(topic)
    : await admin.fetchTopicOffsetsByTimestamp(topic, start.time);
  const place = places.find((place) => place.partition === partition);
  return Number(start === "earliest" ? place.low : place.offset);
}

await serve({
  async create({ topic, partitions = 1, config = {} }) {
    const configEntries = Object.entries(config).map(([name, value]) => ({ name, value }));
    await admin.createTopics({ topics: [{ topic, numPartitions: partitions, replicationFactor: -1,
      configEntries }] });
  },

  topics: () => admin.listTopics(),

  delete: ({ topic }) => admin.deleteTopics({ topics: [topic] }),

  grow: ({ topic, partitions: count }) => admin.createPartitions({ topicPartitions: [{ topic, count }] }),

  async config({ topic }) {
    const wanted = [{ type: ConfigResourceTypes.TOPIC, name: topic }];
    const { resources } = await admin.describeConfigs({ includeSynonyms: false, resources: wanted });
    const entries = resources[0].configEntries;
    return Object.fromEntries(entries.map((entry) => [entry.configName, entry.configValue]));
  },

  async alter({ topic, config }) {
    const configEntries = Object.entries(config).map(([name, value]) => ({ name, value }));
    const resources = [{ type: ConfigResourceTypes.TOPIC, name: topic, configEntries }];
    await admin.alterConfigs({ resources });
  },

  async trim({ topic, offset }) {
    await admin.fetchTopicOffsets(topic); // it deletes only from topics that it has looked at
    await admin.deleteTopicRecords({ topic, partitions: [{ partition: 0, offset: String(offset) }] });
    return startOf(topic, 0, "earliest");
  },

  async produce({ topic, records, acks = "all", compression = "none", idempotent = false }) {
    const messages = records.map((record) => ({ key: filled(record.key), value: filled(record.value),
      partition: record.partition, headers: headersOf(record),
      timestamp: record.time && String(record.time) }));
    const codec = { none: "None", gzip: "GZIP", snappy: "Snappy", lz4: "LZ4", zstd: "ZSTD" }[compression];
    const producer = kafka.producer({ idempotent });
    await producer.connect();
    const sent = await producer.send({ topic, messages, acks: acks === "all" ? -1 : Number(acks),
      compression: CompressionTypes[codec] });
    await producer.disconnect();
    return acks === "0" ? [] : messages.map((_, number) => Number(sent[0].baseOffset) + number);
  },

  async init({ name, timeout_ms }) {
    await this.transactional?.disconnect();
    this.transactional = kafka.producer({ transactionalId: name, transactionTimeout: timeout_ms,
      idempotent: true });
    await this.transactional.connect();
  },

  async begin() {
    this.transaction = await this.transactional.transaction();
  },

  async send({ topic, records }) {
    await this.transaction.send({ topic, messages: records });
  },

  send_offsets({ group, topic, offset }) {
    const topics = [{ topic, partitions: [{ partition: 0, offset: String(offset) }] }];
    return this.transaction.sendOffsets({ consumerGroupId: group, topics });
  },

  end({ commit }) {
    return commit ? this.transaction.commit() : this.transaction.abort();
  },

  async consume({ topic, start, count, partition = 0, isolation, linger = 0 }) {
    const offset = await startOf(topic, partition, start);
    const consumer = kafka.consumer({ groupId: `alone-${process.pid}-${Date.now()}`,
      readUncommitted: isolation === "read_uncommitted" });
    const inbox = new Inbox();
    await consumer.connect();
    await consumer.subscribe({ topics: [topic], fromBeginning: true });
    await consumer.run({ autoCommit: false, eachMessage: async (came) => {
      // What was fetched before the seek may still come.
      const record = found(came);
      if (record.partition === partition && record.offset >= offset) inbox.records.push(record);
    } });
    consumer.seek({ topic, partition, offset: String(offset) });
    const records = [...await inbox.take(count), ...await inbox.take(1, linger)];
    // Closing waits up to 5 s for the last fetch, so it goes on in the background.
    consumer.disconnect().catch(console.error);
    return records;
  },

  async join({ group, topic, instance, start = "earliest", pattern = false }) {
    if (instance) throw new Unsupported("it has no static members");
    Object.assign(this, { topic, inbox: new Inbox(), share: [], next: new Map() });
    this.member = kafka.consumer({ groupId: group });
    this.member.on(this.member.events.GROUP_JOIN, ({ payload }) => {
      this.share = payload.memberAssignment[topic] ?? [];
    });
    await this.member.connect();
    const topics = [pattern ? new RegExp(topic) : topic];
    await this.member.subscribe({ topics, fromBeginning: start === "earliest" });
    const eachMessage = async (came) => { this.inbox.records.push(found(came)); };
    await this.member.run({ autoCommit: false, eachMessage });
  },

  async poll({ count, seconds }) {
    const records = await this.inbox.take(count, seconds);
    for (const record of records) this.next.set(record.partition, record.offset + 1);
    return records;
  },

  assigned() {
    return [...this.share].sort();
  },

  async commit() {
    const places = [...this.next].map(([partition, offset]) =>
      ({ topic: this.topic, partition, offset: String(offset) }));
    // It keeps a dead coordinator until its heartbeats crash it, and drops commits silently until it has restarted.
    let isCommitted = false;
    const forget = this.member.on(this.member.events.COMMIT_OFFSETS, () => { isCommitted = true; });
    for (const end = Date.now() + 240_000; ; await sleep(200)) {
      await this.member.commitOffsets(places).catch((error) => {
        if (!/was not initialized|not found in the cached metadata/.test(error.message)) throw error;
      });
      if (isCommitted || !places.length) return forget();
      if (Date.now() > end) throw new Error("kafkajs sends no commit");
    }
  },

  leave() {
    return this.member.disconnect();
  },
});
