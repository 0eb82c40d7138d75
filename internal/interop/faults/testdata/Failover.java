import java.io.BufferedReader;
import java.io.InputStreamReader;
import java.time.Duration;
import java.util.ArrayList;
import java.util.Arrays;
import java.util.List;
import java.util.Map;
import java.util.concurrent.Callable;
import java.util.concurrent.Future;
import org.apache.kafka.clients.consumer.KafkaConsumer;
import org.apache.kafka.clients.producer.KafkaProducer;
import org.apache.kafka.clients.producer.ProducerRecord;
import org.apache.kafka.common.serialization.LongDeserializer;
import org.apache.kafka.common.serialization.LongSerializer;

/**
 * Failover SEEDS TOPIC PARTITIONS GROUPS runs a producer and a consumer of each group, with the client's default timeouts and backoffs.
 * For each line of input it waits until all have gone on, and prints the longest pause of the producer and of a consumer, in milliseconds.
 */
public class Failover {
    /** Progress counts rounds, in each of which every partition gets one record. */
    static class Progress {
        volatile long rounds;
        long last = System.nanoTime(), longest;

        synchronized void reach(long round) {
            if (round > rounds) {
                long now = System.nanoTime();
                longest = Math.max(longest, now - last);
                last = now;
                rounds = round;
                notifyAll();
            }
        }

        synchronized long longestPauseUntil(long round) throws InterruptedException {
            while (rounds < round) {
                wait();
            }
            long millis = longest / 1_000_000;
            longest = 0;
            return millis;
        }
    }

    public static void main(String[] args) throws Exception {
        String seeds = args[0], topic = args[1];
        int partitions = Integer.parseInt(args[2]);
        var produced = new Progress();
        var consumed = new ArrayList<Progress>();
        start(() -> produce(seeds, topic, partitions, produced));
        for (int i = 0; i < Integer.parseInt(args[3]); i++) {
            var progress = new Progress();
            var group = "java-" + i;
            consumed.add(progress);
            start(() -> consume(seeds, topic, partitions, group, progress));
        }
        for (var in = new BufferedReader(new InputStreamReader(System.in)); in.readLine() != null; ) {
            long goal = produced.rounds + 20, consumer = 0;
            for (var progress : consumed) {
                consumer = Math.max(consumer, progress.longestPauseUntil(goal));
            }
            System.out.println(produced.longestPauseUntil(goal) + " " + consumer);
        }
        System.exit(0);
    }

    static void start(Callable<Void> loop) {
        new Thread(() -> {
            try {
                loop.call();
            } catch (Exception e) {
                e.printStackTrace();
                System.exit(1);
            }
        }).start();
    }

    static Void produce(String seeds, String topic, int partitions, Progress progress) throws Exception {
        var producer = new KafkaProducer<>(Map.<String, Object>of("bootstrap.servers", seeds), new LongSerializer(), new LongSerializer());
        for (long round = 0; ; progress.reach(++round)) {
            var sent = new ArrayList<Future<?>>();
            for (int p = 0; p < partitions; p++) {
                sent.add(producer.send(new ProducerRecord<>(topic, p, null, round)));
            }
            for (var acknowledged : sent) {
                acknowledged.get();
            }
        }
    }

    static Void consume(String seeds, String topic, int partitions, String group, Progress progress) {
        var config = Map.<String, Object>of("bootstrap.servers", seeds, "group.id", group, "auto.offset.reset", "earliest", "enable.auto.commit", false);
        var consumer = new KafkaConsumer<>(config, new LongDeserializer(), new LongDeserializer());
        consumer.subscribe(List.of(topic));
        for (long[] next = new long[partitions]; ; progress.reach(Arrays.stream(next).min().getAsLong())) {
            for (var record : consumer.poll(Duration.ofMinutes(1))) {
                if (record.value() != next[record.partition()]++) {
                    throw new IllegalStateException("a record is lost or repeated before " + record);
                }
            }
            consumer.commitSync();
        }
    }
}
