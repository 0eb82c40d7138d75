import java.io.FileReader;
import java.time.Duration;
import java.util.List;
import java.util.Properties;
import org.apache.kafka.clients.consumer.KafkaConsumer;
import org.apache.kafka.clients.producer.KafkaProducer;
import org.apache.kafka.clients.producer.ProducerRecord;
import org.apache.kafka.common.TopicPartition;
import org.apache.kafka.common.serialization.StringDeserializer;
import org.apache.kafka.common.serialization.StringSerializer;

// Writes one record, reads it back and prints it. Arguments: the broker, an empty topic, a file of properties.
public class RoundTrip {
    public static void main(String[] args) throws Exception {
        var config = new Properties();
        config.load(new FileReader(args[2]));
        config.put("bootstrap.servers", args[0]);

        try (var producer = new KafkaProducer<>(config, new StringSerializer(), new StringSerializer())) {
            producer.send(new ProducerRecord<>(args[1], "tea")).get();
        }
        try (var consumer = new KafkaConsumer<>(config, new StringDeserializer(), new StringDeserializer())) {
            var partitions = List.of(new TopicPartition(args[1], 0));
            consumer.assign(partitions);
            consumer.seekToBeginning(partitions);
            System.out.println(consumer.poll(Duration.ofSeconds(60)).iterator().next().value());
        }
    }
}
