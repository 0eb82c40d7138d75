import java.time.Duration;
import java.util.List;
import java.util.Map;
import java.util.concurrent.CompletableFuture;
import org.apache.kafka.clients.consumer.KafkaConsumer;
import org.apache.kafka.clients.consumer.SubscriptionPattern;
import org.apache.kafka.common.serialization.StringDeserializer;

/** A member of a group; see memberProgram in kafka_members_test.go. */
public final class Member {
    public static void main(String[] args) {
        String seeds = args[0], topic = args[1], protocol = args[2];
        Map<String, Object> config = Map.of(
                "bootstrap.servers", seeds, "group.id", topic, "group.protocol", protocol, "auto.offset.reset", "earliest",
                "auto.commit.interval.ms", 3_600_000);
        var ended = CompletableFuture.runAsync(() -> new java.util.Scanner(System.in).hasNextLine());
        try (var consumer = new KafkaConsumer<>(config, new StringDeserializer(), new StringDeserializer())) {
            if (protocol.equals("consumer")) {
                consumer.subscribe(new SubscriptionPattern("\\Q" + topic + "\\E(-more)?"));
            } else {
                consumer.subscribe(List.of(topic));
            }
            while (!ended.isDone()) {
                consumer.poll(Duration.ofMillis(100)).forEach(record -> System.out.println(record.value()));
            }
        }
    }
}
