import java.io.*;
import java.time.*;
import java.util.*;
import org.apache.kafka.clients.consumer.*;
import org.apache.kafka.clients.producer.*;
import org.apache.kafka.common.serialization.*;

/** Reads lines "ACTION TOPIC NAME PROPERTIES", and answers each with "ok" or with its exceptions. */
public class Secured {
    public static void main(String[] args) throws Exception {
        var in = new BufferedReader(new InputStreamReader(System.in));
        for (String line; (line = in.readLine()) != null; ) {
            String[] words = line.split(" ", 4);
            var p = new Properties();
            try (var file = new FileReader(words[3])) {
                p.load(file);
                if (words[0].equals("consume")) {
                    consume(p, words[1], words[2]);
                } else {
                    produce(p, words[0], words[1], words[2]);
                }
                System.out.println("ok");
            } catch (Exception e) {
                for (Throwable t = e; t != null; t = t.getCause()) {
                    System.out.print(t.toString().replace('\n', ' ') + "; ");
                }
                System.out.println();
            }
        }
    }

    static void consume(Properties p, String topic, String group) {
        p.put("group.id", group);
        p.put("auto.offset.reset", "earliest");
        p.put("fetch.max.wait.ms", "50");
        try (var c = new KafkaConsumer<>(p, new ByteArrayDeserializer(), new ByteArrayDeserializer())) {
            c.subscribe(List.of(topic));
            c.poll(Duration.ofMinutes(1)).iterator().next();
            c.commitSync();
        }
    }

    static void produce(Properties p, String action, String topic, String id) throws Exception {
        boolean transact = action.equals("transact");
        p.put("enable.idempotence", String.valueOf(transact));
        if (transact) {
            p.put("transactional.id", id);
        }
        String awaited = Map.of("throttle", "produce-throttle-time-max", "renew", "successful-reauthentication-total").get(action);
        var producer = new KafkaProducer<>(p, new ByteArraySerializer(), new ByteArraySerializer());
        try {
            if (transact) {
                producer.initTransactions();
                producer.beginTransaction();
            }
            var end = Instant.now().plusSeconds(60);
            do {
                if (Instant.now().isAfter(end)) {
                    throw new IllegalStateException(awaited + " is still 0");
                }
                producer.send(new ProducerRecord<>(topic, new byte[action.equals("throttle") ? 10_000 : 1])).get();
            } while (awaited != null && producer.metrics().values().stream().noneMatch(m -> m.metricName().name().equals(awaited) && (Double) m.metricValue() > 0));
            if (transact) {
                producer.commitTransaction();
            }
        } finally {
            producer.close(Duration.ofSeconds(1));
        }
    }
}
