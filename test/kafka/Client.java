import java.io.*;
import java.nio.charset.StandardCharsets;
import java.time.Duration;
import java.util.*;
import java.util.concurrent.FutureTask;
import java.util.stream.IntStream;
import org.apache.kafka.clients.admin.*;
import org.apache.kafka.clients.consumer.*;
import org.apache.kafka.clients.producer.*;
import org.apache.kafka.common.TopicPartition;
import org.apache.kafka.common.errors.RebalanceInProgressException;
import org.apache.kafka.common.header.Headers;
import org.apache.kafka.common.serialization.*;

/** Drives the Java client. doc.go describes the arguments and the lines. */
public class Client {
    public static void main(String[] args) throws Exception {
        var settings = new Properties();
        for (var arg : args) {
            var pair = arg.split("=", 2);
            if (pair.length == 2) settings.put(pair[0], pair[1]);
        }
        switch (args[0]) {
            case "create" -> create(settings, args[1], Integer.parseInt(args[2]));
            case "produce" -> produce(settings, args[1]);
            case "consume" -> consume(settings, args[1], Integer.parseInt(args[2]), Integer.parseInt(args[3]));
            case "persist" -> persist(settings, args[1], Integer.parseInt(args[2]));
            case "member" -> member(settings, args[1]);
            default -> throw new IllegalArgumentException(args[0]);
        }
    }

    static void create(Properties settings, String topic, int partitions) throws Exception {
        try (var admin = Admin.create(settings)) {
            admin.createTopics(List.of(new NewTopic(topic, Optional.of(partitions), Optional.empty()))).all().get();
        }
    }

    static void produce(Properties settings, String topic) throws Exception {
        try (var producer = new KafkaProducer<>(settings, new ByteArraySerializer(), new ByteArraySerializer())) {
            if (settings.containsKey("transactional.id")) producer.initTransactions();
            var input = new BufferedReader(new InputStreamReader(System.in));
            for (var line = input.readLine(); line != null; line = input.readLine()) {
                var f = line.split(" ");
                var r = new ProducerRecord<>(
                    topic, Integer.valueOf(f[0]), Long.valueOf(f[2]), decode(f[3]), decode(f[4]));
                for (int i = 5; i < f.length; i += 2) {
                    r.headers().add(new String(decode(f[i]), StandardCharsets.UTF_8), decode(f[i + 1]));
                }
                producer.send(r, (stored, error) -> {
                    if (error != null) {
                        error.printStackTrace();
                        Runtime.getRuntime().halt(1);
                    }
                    print(stored.partition(), stored.offset(), stored.timestamp(), r.key(), r.value(), r.headers());
                });
            }
        }
    }

    static void consume(Properties settings, String topic, int partitions, int count) {
        try (var consumer = new KafkaConsumer<>(settings, new ByteArrayDeserializer(), new ByteArrayDeserializer())) {
            var assigned = IntStream.range(0, partitions).mapToObj(p -> new TopicPartition(topic, p)).toList();
            consumer.assign(assigned);
            consumer.seekToBeginning(assigned);
            while (count > 0) {
                for (var r : consumer.poll(Duration.ofSeconds(1))) {
                    print(r.partition(), r.offset(), r.timestamp(), r.key(), r.value(), r.headers());
                    count--;
                }
            }
        }
    }

    static void persist(Properties settings, String topics, int count) {
        try (var consumer = new KafkaConsumer<>(settings, new StringDeserializer(), new StringDeserializer())) {
            consumer.subscribe(List.of(topics.split(",")));
            var reported = false;
            while (count > 0) {
                try {
                    for (var r : consumer.poll(Duration.ofSeconds(1))) {
                        System.out.println(r.value());
                        count--;
                    }
                } catch (RuntimeException e) {
                    if (!reported) System.out.println("error " + e);
                    reported = true;
                }
            }
        }
    }

    static void member(Properties settings, String topic) {
        var input = new FutureTask<>(System.in::readAllBytes);
        var reader = new Thread(input);
        reader.setDaemon(true);
        reader.start();
        try (var consumer = new KafkaConsumer<>(settings, new ByteArrayDeserializer(), new ByteArrayDeserializer())) {
            consumer.subscribe(List.of(topic), new ConsumerRebalanceListener() {
                public void onPartitionsRevoked(Collection<TopicPartition> partitions) {}

                public void onPartitionsAssigned(Collection<TopicPartition> partitions) {
                    System.out.println("assigned " + partitions.size());
                }
            });
            while (!input.isDone()) {
                var records = consumer.poll(Duration.ofMillis(100));
                for (var r : records) print(r.partition(), r.offset(), r.timestamp(), r.key(), r.value(), r.headers());
                var offsets = records.nextOffsets();
                try {
                    consumer.commitSync(offsets);
                    offsets.forEach((p, next) -> System.out.println("committed " + p.partition() + " " + next.offset()));
                } catch (CommitFailedException | RebalanceInProgressException e) {
                    System.err.println(e); // the next poll joins again
                }
            }
        }
    }

    static void print(int partition, long offset, long timestamp, byte[] key, byte[] value, Headers headers) {
        var line = partition + " " + offset + " " + timestamp + " " + encode(key) + " " + encode(value);
        for (var h : headers) line += " " + encode(h.key().getBytes(StandardCharsets.UTF_8)) + " " + encode(h.value());
        System.out.println(line);
    }

    static String encode(byte[] bytes) {
        return bytes == null ? "-" : "x" + HexFormat.of().formatHex(bytes);
    }

    static byte[] decode(String field) {
        return field.equals("-") ? null : HexFormat.of().parseHex(field.substring(1));
    }
}
