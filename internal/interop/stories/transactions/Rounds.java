import java.time.Duration;
import java.util.*;
import java.util.concurrent.Future;
import org.apache.kafka.clients.consumer.*;
import org.apache.kafka.clients.producer.*;
import org.apache.kafka.common.TopicPartition;
import org.apache.kafka.common.serialization.*;

/** The rounds of kafka_rolling_test.go. Arguments: group protocol, servers, topic. */
public class Rounds {
    static KafkaConsumer<String, String> member(String[] args, String topic) {
        Map<String, Object> config = Map.of("group.protocol", args[0], "bootstrap.servers", args[1], "group.id", topic,
            "enable.auto.commit", false, "auto.offset.reset", "earliest", "isolation.level", "read_committed");
        var consumer = new KafkaConsumer<>(config, new StringDeserializer(), new StringDeserializer());
        consumer.subscribe(List.of(topic));
        return consumer;
    }

    static KafkaProducer<String, String> producer(Map<String, Object> config) {
        return new KafkaProducer<>(config, new StringSerializer(), new StringSerializer());
    }

    static List<ConsumerRecord<String, String>> take(KafkaConsumer<String, String> consumer) {
        var records = new ArrayList<ConsumerRecord<String, String>>();
        while (records.size() < 3) consumer.poll(Duration.ofSeconds(1)).forEach(records::add);
        return records;
    }

    public static void main(String[] args) {
        String topic = args[2];
        var plain = producer(Map.of("bootstrap.servers", args[1], "enable.idempotence", true));
        var copier = producer(Map.of("bootstrap.servers", args[1], "transactional.id", topic));
        var in = member(args, topic);
        var out = member(args, topic + "-out");
        copier.initTransactions();
        for (var lines = new Scanner(System.in); lines.hasNextLine(); ) {
            String value = lines.nextLine();
            try {
                var sent = new ArrayList<Future<RecordMetadata>>();
                for (int p = 0; p < 3; p++) sent.add(plain.send(new ProducerRecord<>(topic, p, null, value)));
                for (var answer : sent) answer.get();
                var offsets = new HashMap<TopicPartition, OffsetAndMetadata>();
                copier.beginTransaction();
                for (var r : take(in)) {
                    copier.send(new ProducerRecord<>(topic + "-out", r.partition(), null, r.value()));
                    offsets.put(new TopicPartition(topic, r.partition()), new OffsetAndMetadata(r.offset() + 1));
                }
                copier.sendOffsetsToTransaction(offsets, in.groupMetadata());
                copier.commitTransaction();
                var values = new StringJoiner(" ");
                for (var r : take(out)) values.add(r.value());
                out.commitSync();
                System.out.println(values);
            } catch (Exception e) {
                System.out.println(e + ", caused by " + e.getCause());
            }
        }
    }
}
