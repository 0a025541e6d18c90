import java.io.BufferedReader;
import java.io.InputStreamReader;
import java.time.Duration;
import java.util.ArrayList;
import java.util.List;
import java.util.Map;
import java.util.concurrent.Future;
import java.util.stream.IntStream;
import org.apache.kafka.clients.admin.Admin;
import org.apache.kafka.clients.admin.NewTopic;
import org.apache.kafka.clients.consumer.KafkaConsumer;
import org.apache.kafka.clients.producer.KafkaProducer;
import org.apache.kafka.clients.producer.ProducerRecord;
import org.apache.kafka.common.TopicPartition;
import org.apache.kafka.common.serialization.ByteArrayDeserializer;
import org.apache.kafka.common.serialization.ByteArraySerializer;

/**
 * The clients of kafka_scale.py. The arguments are the bootstrap addresses and the number of topics. Each input line names a step and a
 * count, and the output has the step's time in seconds.
 */
public final class Scale {
    private static final int PARTITIONS_PER_TOPIC = 10;
    private static final int TOPICS_PER_REQUEST = 50;
    private static final int TIMEOUT_MS = 900_000;
    /** The default of fetch.max.wait.ms, so that an idle member fetches as often as one that polls all the time. */
    private static final long POLL_INTERVAL_MS = 500;

    private final String addresses;
    private final List<String> topics;
    private final List<TopicPartition> partitions = new ArrayList<>();
    private final List<KafkaConsumer<byte[], byte[]>> members = new ArrayList<>();
    private final KafkaProducer<byte[], byte[]> producer;
    private long produced;
    private long stepStart;

    private Scale(String addresses, int count) {
        this.addresses = addresses;
        topics = IntStream.range(0, count).mapToObj(number -> "topic-" + number).toList();
        topics.forEach(topic -> IntStream.range(0, PARTITIONS_PER_TOPIC).forEach(index -> partitions.add(new TopicPartition(topic, index))));
        // The producer allocates a whole batch for each partition.
        Map<String, Object> settings = Map.of("bootstrap.servers", addresses, "buffer.memory", 256L << 20,
                "max.block.ms", TIMEOUT_MS, "delivery.timeout.ms", TIMEOUT_MS, "retry.backoff.ms", 10);
        producer = new KafkaProducer<>(settings, new ByteArraySerializer(), new ByteArraySerializer());
    }

    public static void main(String[] arguments) throws Exception {
        Scale scale = new Scale(arguments[0], Integer.parseInt(arguments[1]));
        BufferedReader input = new BufferedReader(new InputStreamReader(System.in));
        for (String line = input.readLine(); line != null; line = input.readLine()) {
            String[] words = line.split(" ");
            scale.run(words[0], Integer.parseInt(words[1]));
            System.out.println(scale.elapsedMillis() / 1e3);
        }
    }

    private void run(String step, int count) throws Exception {
        stepStart = System.nanoTime();
        switch (step) {
            case "create" -> create();
            case "produce" -> produce(count);
            case "consume" -> consume();
            case "metadata" -> metadata(count);
            case "join" -> join();
            case "idle" -> {
                while (elapsedMillis() < count * 1000L) {
                    pollMembers();
                }
            }
            default -> throw new IllegalArgumentException(step);
        }
    }

    /** Fails if the step has taken too long. */
    private long elapsedMillis() {
        long millis = (System.nanoTime() - stepStart) / 1_000_000;
        if (millis > TIMEOUT_MS) {
            throw new IllegalStateException("the step has timed out");
        }
        return millis;
    }

    private void create() throws Exception {
        try (Admin admin = Admin.create(Map.of("bootstrap.servers", addresses))) {
            for (int first = 0; first < topics.size(); first += TOPICS_PER_REQUEST) {
                var names = topics.stream().skip(first).limit(TOPICS_PER_REQUEST);
                admin.createTopics(names.map(name -> new NewTopic(name, PARTITIONS_PER_TOPIC, (short) 3)).toList()).all().get();
            }
        }
    }

    /** Sends this many records of 1 KiB to every partition, and waits for their acknowledgements. */
    private void produce(int count) throws Exception {
        byte[] value = new byte[1024];
        List<Future<?>> results = new ArrayList<>();
        for (int round = 0; round < count; round++) {
            for (TopicPartition partition : partitions) {
                results.add(producer.send(new ProducerRecord<>(partition.topic(), partition.partition(), null, value)));
            }
        }
        for (Future<?> result : results) {
            result.get();
        }
        produced += results.size();
    }

    private void consume() {
        try (var consumer = consumer("auto.offset.reset", "earliest")) {
            consumer.assign(partitions);
            for (long received = 0; received != produced; elapsedMillis()) {
                received += consumer.poll(Duration.ofSeconds(1)).count();
            }
        }
    }

    private void metadata(int count) {
        try (var consumer = consumer("client.id", "metadata")) {
            for (int request = 0; request < count; request++) {
                if (!consumer.listTopics().keySet().containsAll(topics)) {
                    throw new IllegalStateException("the metadata lacks a topic");
                }
            }
        }
    }

    /** Starts one group for each topic, and waits until all have their partitions. */
    private void join() throws InterruptedException {
        for (String topic : topics) {
            var member = consumer("group.id", "group-of-" + topic);
            member.subscribe(List.of(topic));
            members.add(member);
        }
        while (members.stream().anyMatch(member -> member.assignment().isEmpty())) {
            pollMembers();
        }
    }

    private void pollMembers() throws InterruptedException {
        long next = elapsedMillis() + POLL_INTERVAL_MS;
        members.forEach(member -> member.poll(Duration.ZERO));
        Thread.sleep(Math.max(0, next - elapsedMillis()));
    }

    private KafkaConsumer<byte[], byte[]> consumer(String setting, String value) {
        Map<String, Object> settings = Map.of("bootstrap.servers", addresses, "metric.reporters", "", setting, value);
        return new KafkaConsumer<>(settings, new ByteArrayDeserializer(), new ByteArrayDeserializer());
    }
}
