// @platformatic/kafka.

import { broker, filled, Inbox, load, sasl, serve, text, Unsupported } from "../driver.mjs";

const { Admin, ConfigResourceTypes, Consumer, IncrementalAlterConfigOperationTypes, ListOffsetTimestamps,
  Producer } = await load("@platformatic/kafka");
// The default of three retries, a second apart, can end before a cluster has restarted.
const common = { clientId: "certify", bootstrapBrokers: [broker], retries: 30, ...(sasl && { sasl }) };
const reading = { autocommit: false };
const admin = new Admin(common);

function found(record) {
  const headers = [...record.headers].map(([name, value]) => [text(name), text(value)]);
  return { offset: Number(record.offset), partition: record.partition, key: text(record.key),
    value: text(record.value), headers, time: Number(record.timestamp) };
}

async function startOf(topic, partition, start) {
  if (typeof start === "number") return BigInt(start);
  const timestamp = start === "earliest" ? ListOffsetTimestamps.EARLIEST : BigInt(start.time);
  const partitions = [{ partitionIndex: partition, timestamp }];
  const [found] = await admin.listOffsets({ topics: [{ name: topic, partitions }] });
  return found.partitions[0].offset;
}

await serve({
  async create({ topic, partitions = 1, config = {} }) {
    const configs = Object.entries(config).map(([name, value]) => ({ name, value }));
    await admin.createTopics({ topics: [topic], partitions, replicas: -1, configs });
  },

  topics: () => admin.listTopics(),

  delete: ({ topic }) => admin.deleteTopics({ topics: [topic] }),

  grow: ({ topic, partitions }) => admin.createPartitions({ topics: [{ name: topic, count: partitions }] }),

  async config({ topic }) {
    const resources = [{ resourceType: ConfigResourceTypes.TOPIC, resourceName: topic }];
    const [{ configs }] = await admin.describeConfigs({ resources });
    return Object.fromEntries(configs.map(({ name, value }) => [name, value]));
  },

  async alter({ topic, config }) {
    const configs = Object.entries(config).map(([name, value]) =>
      ({ name, value, configOperation: IncrementalAlterConfigOperationTypes.SET }));
    const resources = [{ resourceType: ConfigResourceTypes.TOPIC, resourceName: topic, configs }];
    await admin.incrementalAlterConfigs({ resources });
  },

  async trim({ topic, offset }) {
    const partitions = [{ partition: 0, offset: BigInt(offset) }];
    const [trimmed] = await admin.deleteRecords({ topics: [{ name: topic, partitions }] });
    return Number(trimmed.partitions[0].lowWatermark);
  },

  async produce({ topic, records, acks, compression = "none", idempotent = false }) {
    const headersOf = ({ headers = [] }) =>
      new Map(headers.map(([name, value]) => [Buffer.from(name), Buffer.from(value)]));
    const messages = records.map((record) => ({ topic, key: filled(record.key), value: filled(record.value),
      partition: record.partition, timestamp: record.time && BigInt(record.time),
      headers: headersOf(record) }));
    const producer = new Producer({ ...common, idempotent });
    const flushed = acks === "all" ? -1 : Number(acks);
    const { offsets } = await producer.send({ messages, ...(acks && { acks: flushed }), compression });
    await producer.close();
    return acks === "0" ? [] : messages.map((_, number) => Number(offsets[0].offset) + number);
  },

  async init({ name, timeout_ms }) {
    await this.transactional?.close();
    // By default it claims to be producer 0 in epoch 0, which a known transactional id answers with fencing.
    this.transactional = new Producer({ ...common, idempotent: true, transactionalId: name,
      timeout: timeout_ms, producerId: -1n, producerEpoch: -1 });
  },

  async begin() {
    this.transaction = await this.transactional.beginTransaction();
  },

  async send({ topic, records }) {
    const messages = records.map(({ value, partition }) => ({ topic, partition, value: filled(value) }));
    await this.transaction.send({ messages });
  },

  async send_offsets({ topic, offset }) {
    const { groupId, memberId, generationId, coordinatorId } = this.member;
    const metadata = { consumer: { groupId, memberId, generationId, coordinatorId } };
    await this.transaction.addConsumer(this.member);
    await this.transaction.addOffset({ topic, partition: 0, offset: BigInt(offset - 1), metadata });
  },

  async end({ commit }) {
    try {
      await (commit ? this.transaction.commit() : this.transaction.abort());
    } catch (error) {
      throw new Error(`${error.message} ${error.findBy?.("code", "PLT_KFK_PROTOCOL")?.apiId}`);
    }
  },

  async consume({ topic, start, count, partition = 0, isolation, linger = 0 }) {
    const isolationLevel = isolation === "read_uncommitted" ? 0 : 1;
    const offsets = [{ topic, partition, offset: await startOf(topic, partition, start) }];
    const consumer = new Consumer({ ...common, groupId: `alone-${process.pid}-${Date.now()}`,
      isolationLevel });
    const stream = await consumer.consume({ topics: [topic], mode: "manual", offsets, ...reading });
    const inbox = new Inbox();
    stream.on("data", (record) => { if (record.partition === partition) inbox.records.push(found(record)); });
    const records = [...await inbox.take(count), ...await inbox.take(1, linger)];
    // Closing waits up to 5 s for the last fetch, so it goes on in the background.
    stream.on("error", console.error).close().then(() => consumer.close()).catch(console.error);
    return records;
  },

  async join({ group, topic, instance, start = "earliest", pattern = false }, protocol = {}) {
    if (pattern) throw new Unsupported("it subscribes by name only");
    Object.assign(this, { topic, inbox: new Inbox(), next: new Map() });
    this.member = new Consumer({ ...common, groupId: group, ...protocol,
      ...(instance && { groupInstanceId: instance }) });
    this.stream = await this.member.consume({ topics: [topic], mode: "committed", fallbackMode: start,
      ...reading });
    this.stream.on("data", (record) => this.inbox.records.push(found(record)));
  },

  join_consumer_protocol(command) {
    return this.join(command, { groupProtocol: "consumer" });
  },

  async poll({ count, seconds }) {
    const records = await this.inbox.take(count, seconds);
    for (const record of records) this.next.set(record.partition, record.offset + 1);
    return records;
  },

  assigned() {
    return (this.member.assignments ?? []).flatMap(({ partitions }) => partitions).sort();
  },

  async commit() {
    const offsets = [...this.next].map(([partition, offset]) =>
      ({ topic: this.topic, partition, offset: BigInt(offset), leaderEpoch: -1 }));
    await this.member.commit({ offsets });
  },

  async leave() {
    await this.stream.close();
    await this.member.close();
  },
});
