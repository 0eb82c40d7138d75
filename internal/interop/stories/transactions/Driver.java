import java.io.*;
import java.time.Duration;
import java.util.*;
import java.util.concurrent.ExecutionException;
import org.apache.kafka.clients.consumer.*;
import org.apache.kafka.clients.producer.*;
import org.apache.kafka.common.TopicPartition;
import org.apache.kafka.common.serialization.*;

/** The driver of kafka_transactions_clients_test.go for Apache Kafka's Java client. */
public class Driver {
    static String servers, topic;
    static final Map<String, Producer<String, String>> producers = new HashMap<>();

    public static void main(String[] args) throws IOException {
        servers = args[0];
        topic = args[1];
        BufferedReader in = new BufferedReader(new InputStreamReader(System.in));
        for (String line; (line = in.readLine()) != null; ) {
            try {
                System.out.println(run(line.split(" ")));
            } catch (Exception e) {
                System.err.println(line + ": " + e);
                System.out.println((e instanceof ExecutionException ? e.getCause() : e).getClass().getSimpleName());
            }
        }
        System.exit(0);
    }

    static String run(String[] words) throws Exception {
        if (words[0].equals("read")) {
            return read();
        }
        Producer<String, String> p = producers.get(words[1]);
        switch (words[0]) {
            case "init" -> {
                p = new KafkaProducer<>(Map.of("bootstrap.servers", servers, "transactional.id", topic, "client.id", words[1],
                    "transaction.timeout.ms", words[2]), new StringSerializer(), new StringSerializer());
                producers.put(words[1], p);
                p.initTransactions();
            }
            case "begin" -> p.beginTransaction();
            case "send" -> p.send(new ProducerRecord<>(topic, Integer.valueOf(words[2]), null, words[3])).get();
            case "offset" -> p.sendOffsetsToTransaction(
                Map.of(new TopicPartition(topic, 0), new OffsetAndMetadata(Long.parseLong(words[2]))), new ConsumerGroupMetadata(topic));
            case "commit" -> p.commitTransaction();
            case "abort" -> p.abortTransaction();
            default -> throw new IllegalArgumentException(words[0]);
        }
        return "ok";
    }

    static String read() {
        List<String> values = new ArrayList<>();
        try (Consumer<String, String> c = new KafkaConsumer<>(Map.of("bootstrap.servers", servers, "isolation.level", "read_committed",
                "auto.offset.reset", "earliest"), new StringDeserializer(), new StringDeserializer())) {
            c.assign(List.of(new TopicPartition(topic, 0), new TopicPartition(topic, 1)));
            while (Collections.frequency(values, "end") < 2) {
                c.poll(Duration.ofSeconds(1)).forEach(r -> values.add(r.value()));
            }
        }
        Collections.sort(values);
        return String.join(" ", values);
    }
}
