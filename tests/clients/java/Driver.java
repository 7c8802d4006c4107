import static java.nio.charset.StandardCharsets.UTF_8;

import com.fasterxml.jackson.databind.JsonNode;
import com.fasterxml.jackson.databind.ObjectMapper;
import java.io.BufferedReader;
import java.io.InputStreamReader;
import java.time.Duration;
import java.util.*;
import java.util.concurrent.Future;
import java.util.regex.Pattern;
import org.apache.kafka.clients.admin.*;
import org.apache.kafka.clients.consumer.*;
import org.apache.kafka.clients.producer.*;
import org.apache.kafka.common.TopicPartition;
import org.apache.kafka.common.config.ConfigResource;
import org.apache.kafka.common.serialization.ByteArrayDeserializer;
import org.apache.kafka.common.serialization.ByteArraySerializer;
import org.apache.kafka.common.utils.AppInfoParser;

/** Kafka's Java client, for certify.py: commands and answers are lines of JSON, as in driver.py. */
public final class Driver {
    private final Map<String, Object> common = new HashMap<>();
    private final Admin admin;
    private final Transactions transactions = new Transactions();
    private Reader member;

    private Driver(String broker) {
        common.put("bootstrap.servers", broker);
        String mechanism = System.getenv("CERTIFY_MECHANISM");
        if (mechanism != null) {
            String module = mechanism.equals("PLAIN") ? "plain.PlainLoginModule" : "scram.ScramLoginModule";
            String jaas = "org.apache.kafka.common.security.%s required username=\"%s\" password=\"%s\";"
                .formatted(module, System.getenv("CERTIFY_USER"), System.getenv("CERTIFY_PASSWORD"));
            common.put("security.protocol", "SASL_PLAINTEXT");
            common.putAll(Map.of("sasl.mechanism", mechanism, "sasl.jaas.config", jaas));
        }
        admin = Admin.create(common);
    }

    public static void main(String[] arguments) throws Exception {
        if (arguments[0].equals("--version")) {
            System.out.println(AppInfoParser.getVersion());
            return;
        }
        var driver = new Driver(arguments[0]);
        var json = new ObjectMapper();
        var commands = new BufferedReader(new InputStreamReader(System.in, UTF_8));
        for (String line; (line = commands.readLine()) != null; ) {
            Map<String, Object> answer;
            try {
                answer = Collections.singletonMap("ok", driver.run(json.readTree(line)));
            } catch (Exception error) {
                error.printStackTrace();
                answer = Map.of("error", error.toString());
            }
            System.out.println(json.writeValueAsString(answer));
        }
        System.exit(0);
    }

    private Object run(JsonNode command) throws Exception {
        String name = command.path("do").asText(), topic = command.path("topic").asText();
        switch (name) {
            case "produce": return produce(topic, command);
            case "consume": return consume(topic, command);
            case "poll":
                return member.take(command.path("count").asInt(), command.path("seconds").asDouble(240));
            case "assigned": return member.assigned();
            case "join": join(topic, command, true); return null;
            case "join_consumer_protocol": join(topic, command, false); return null;
            case "commit": member.consumer.commitSync(member.next); return null;
            case "leave": member.consumer.close(); return null;
            case "init": transactions.init(common, command); return null;
            case "begin": transactions.begin(); return null;
            case "send": transactions.send(topic, command.get("records")); return null;
            case "send_offsets":
                long offset = command.get("offset").asLong();
                transactions.sendOffsets(topic, offset, member.consumer.groupMetadata());
                return null;
            case "end": transactions.end(command.get("commit").asBoolean()); return null;
            default: return administer(name, topic, command);
        }
    }

    private Object administer(String name, String topic, JsonNode command) throws Exception {
        int partitions = command.path("partitions").asInt(1);
        var resource = new ConfigResource(ConfigResource.Type.TOPIC, topic);
        var config = new HashMap<String, String>();
        for (var each : command.path("config").properties()) {
            config.put(each.getKey(), each.getValue().asText());
        }
        switch (name) {
            case "create":
                var wanted = new NewTopic(topic, Optional.of(partitions), Optional.empty()).configs(config);
                return admin.createTopics(List.of(wanted)).all().get();
            case "delete":
                return admin.deleteTopics(List.of(topic)).all().get();
            case "grow":
                var more = NewPartitions.increaseTo(partitions);
                return admin.createPartitions(Map.of(topic, more)).all().get();
            case "topics":
                return admin.listTopics().names().get();
            case "config":
                var described = admin.describeConfigs(List.of(resource)).all().get().get(resource);
                described.entries().forEach(entry -> config.put(entry.name(), entry.value()));
                return config;
            case "alter":
                var changes = new ArrayList<AlterConfigOp>();
                config.forEach((key, value) ->
                    changes.add(new AlterConfigOp(new ConfigEntry(key, value), AlterConfigOp.OpType.SET)));
                return admin.incrementalAlterConfigs(Map.of(resource, changes)).all().get();
            case "trim":
                var first = new TopicPartition(topic, 0);
                var before = RecordsToDelete.beforeOffset(command.path("offset").asLong());
                var deleted = admin.deleteRecords(Map.of(first, before));
                return deleted.lowWatermarks().get(first).get().lowWatermark();
            default:
                throw new IllegalArgumentException(name + ": unknown command");
        }
    }

    private List<Long> produce(String topic, JsonNode command) throws Exception {
        var settings = new HashMap<>(common);
        var names = Map.of("acks", "acks", "compression", "compression.type", "idempotent", "enable.idempotence");
        names.forEach((field, name) -> {
            if (command.has(field)) {
                settings.put(name, command.get(field).asText());
            }
        });
        var bytes = new ByteArraySerializer();
        try (var producer = new KafkaProducer<>(settings, bytes, bytes)) {
            var sent = new ArrayList<Future<RecordMetadata>>();
            for (JsonNode each : command.path("records")) {
                Long time = each.has("time") ? each.get("time").asLong() : null;
                byte[] key = filled(each.path("key")), value = filled(each.path("value"));
                var record = new ProducerRecord<>(topic, each.path("partition").asInt(), time, key, value);
                for (JsonNode pair : each.path("headers")) {
                    record.headers().add(pair.get(0).asText(), filled(pair.get(1)));
                }
                sent.add(producer.send(record));
            }
            var offsets = new ArrayList<Long>();
            for (var delivery : sent) {
                offsets.add(delivery.get().offset());
            }
            return offsets;
        }
    }

    private List<Object> consume(String topic, JsonNode command) {
        var settings = new HashMap<>(common);
        settings.put("isolation.level", command.path("isolation").asText("read_uncommitted"));
        var reader = new Reader(settings);
        try (var consumer = reader.consumer) {
            var partition = new TopicPartition(topic, command.path("partition").asInt(0));
            JsonNode start = command.path("start");
            consumer.assign(List.of(partition));
            if (start.isObject()) {
                var found = consumer.offsetsForTimes(Map.of(partition, start.get("time").asLong()));
                consumer.seek(partition, found.get(partition).offset());
            } else if (start.isNumber()) {
                consumer.seek(partition, start.asLong());
            } else {
                consumer.seekToBeginning(List.of(partition));
            }
            var records = reader.take(command.path("count").asInt(), 240);
            if (command.has("linger")) {
                records.addAll(reader.take(1, command.get("linger").asDouble()));
            }
            return records;
        }
    }

    private void join(String topic, JsonNode command, boolean isClassic) {
        var settings = new HashMap<>(common);
        settings.put("group.id", command.path("group").asText());
        settings.put("auto.offset.reset", command.path("start").asText("earliest"));
        settings.put("enable.auto.commit", false);
        settings.put("group.protocol", isClassic ? "classic" : "consumer");
        if (command.has("instance")) {
            settings.put("group.instance.id", command.get("instance").asText());
        }
        member = new Reader(settings);
        boolean isPattern = command.path("pattern").asBoolean(false);
        if (isPattern && !isClassic) {
            member.consumer.subscribe(new SubscriptionPattern(topic));
        } else if (isPattern) {
            member.consumer.subscribe(Pattern.compile(topic));
        } else {
            member.consumer.subscribe(List.of(topic));
        }
    }

    /** A value of a command: text, null, or {"fill": n} for n bytes. */
    private static byte[] filled(JsonNode value) {
        if (value.isObject()) {
            return "x".repeat(value.get("fill").asInt()).getBytes(UTF_8);
        }
        return value.isTextual() ? value.asText().getBytes(UTF_8) : null;
    }

    /** Bytes as the suite compares them: long ones by their length. */
    private static Object text(byte[] value) {
        if (value == null) {
            return null;
        }
        return value.length < 1000 ? new String(value, UTF_8) : Map.of("fill", value.length);
    }

    /** A consumer, and the records that it has polled and the suite has not asked for yet. */
    private static final class Reader {
        final KafkaConsumer<byte[], byte[]> consumer;
        final Map<TopicPartition, OffsetAndMetadata> next = new HashMap<>();
        private final Deque<ConsumerRecord<byte[], byte[]>> inbox = new ArrayDeque<>();

        Reader(Map<String, Object> settings) {
            var bytes = new ByteArrayDeserializer();
            consumer = new KafkaConsumer<>(settings, bytes, bytes);
        }

        List<Integer> assigned() {
            consumer.poll(Duration.ofMillis(100)).forEach(inbox::add);
            return consumer.assignment().stream().map(TopicPartition::partition).sorted().toList();
        }

        List<Object> take(int count, double seconds) {
            long end = System.nanoTime() + (long) (seconds * 1e9);
            while (inbox.size() < count && System.nanoTime() - end < 0) {
                consumer.poll(Duration.ofMillis(200)).forEach(inbox::add);
            }
            var records = new ArrayList<Object>();
            while (records.size() < count && !inbox.isEmpty()) {
                var record = inbox.remove();
                var partition = new TopicPartition(record.topic(), record.partition());
                next.put(partition, new OffsetAndMetadata(record.offset() + 1));
                var headers = new ArrayList<Object>();
                for (var header : record.headers()) {
                    headers.add(Arrays.asList(header.key(), text(header.value())));
                }
                var found = new HashMap<String, Object>(Map.of("offset", record.offset(),
                    "partition", record.partition(), "time", record.timestamp(), "headers", headers));
                found.put("key", text(record.key()));
                found.put("value", text(record.value()));
                records.add(found);
            }
            return records;
        }
    }
}
