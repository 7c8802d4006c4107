import com.fasterxml.jackson.databind.JsonNode;
import java.time.Duration;
import java.util.HashMap;
import java.util.Map;
import org.apache.kafka.clients.consumer.ConsumerGroupMetadata;
import org.apache.kafka.clients.consumer.OffsetAndMetadata;
import org.apache.kafka.clients.producer.KafkaProducer;
import org.apache.kafka.clients.producer.ProducerRecord;
import org.apache.kafka.common.TopicPartition;
import org.apache.kafka.common.serialization.StringSerializer;

/** The driver's transactional producer. matrix/transactions.py describes the commands. */
final class Transactions {
    private KafkaProducer<String, String> producer;

    void init(Map<String, Object> common, JsonNode command) {
        if (producer != null) {
            producer.close(Duration.ZERO);
        }
        var settings = new HashMap<>(common);
        settings.put("transactional.id", command.get("name").asText());
        settings.put("transaction.timeout.ms", command.get("timeout_ms").asInt());
        producer = new KafkaProducer<>(settings, new StringSerializer(), new StringSerializer());
        producer.initTransactions();
    }

    void begin() {
        producer.beginTransaction();
    }

    void send(String topic, JsonNode records) throws Exception {
        for (JsonNode each : records) {
            int partition = each.get("partition").asInt();
            producer.send(new ProducerRecord<>(topic, partition, null, each.get("value").asText())).get();
        }
    }

    void sendOffsets(String topic, long offset, ConsumerGroupMetadata group) {
        var offsets = Map.of(new TopicPartition(topic, 0), new OffsetAndMetadata(offset));
        producer.sendOffsetsToTransaction(offsets, group);
    }

    void end(boolean commit) {
        if (commit) {
            producer.commitTransaction();
        } else {
            producer.abortTransaction();
        }
    }
}
