import java.util.*;
import org.apache.kafka.common.serialization.Serdes;
import org.apache.kafka.streams.*;
import org.apache.kafka.streams.errors.StreamsUncaughtExceptionHandler.StreamThreadExceptionResponse;
import org.apache.kafka.streams.kstream.*;

/** Counts the words of the topic "lines" into "counts", exactly once. Its arguments are bootstrap servers and a directory for its store. */
public class WordCount {
    public static void main(String[] args) {
        Properties p = new Properties();
        p.putAll(Map.of("application.id", "wc", "bootstrap.servers", args[0], "state.dir", args[1], "processing.guarantee", "exactly_once_v2",
            "replication.factor", 3, "statestore.cache.max.bytes", 0, "session.timeout.ms", 4000, "heartbeat.interval.ms", 500,
            "default.key.serde", Serdes.StringSerde.class, "default.value.serde", Serdes.StringSerde.class));
        StreamsBuilder b = new StreamsBuilder();
        b.<String, String>stream("lines")
            .flatMapValues(line -> List.of(line.split(" ")))
            .groupBy((key, word) -> word)
            .count(Materialized.as("store"))
            .toStream()
            .map((word, n) -> KeyValue.pair(word, word + "=" + n))
            .to("counts");
        p.putAll(Map.of("topic.segment.bytes", "4096", "topic.min.cleanable.dirty.ratio", "0.01"));
        KafkaStreams streams = new KafkaStreams(b.build(), p);
        streams.setUncaughtExceptionHandler(e -> {
            e.printStackTrace();
            Runtime.getRuntime().halt(1);
            return StreamThreadExceptionResponse.SHUTDOWN_CLIENT;
        });
        streams.start();
    }
}
