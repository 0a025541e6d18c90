import java.util.ArrayList;
import java.util.Arrays;
import java.util.Collections;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.Random;
import java.util.Scanner;
import java.util.UUID;
import java.util.concurrent.Callable;
import java.util.concurrent.CyclicBarrier;
import java.util.concurrent.Executors;
import org.apache.kafka.clients.admin.Admin;
import org.apache.kafka.clients.admin.NewTopic;
import org.apache.kafka.clients.producer.KafkaProducer;
import org.apache.kafka.clients.producer.ProducerRecord;
import org.apache.kafka.common.serialization.ByteArraySerializer;

/** Reads lines with a measurement's name and a broker's address, and prints each result. */
record Transactions(String address, String topic) {
    private static final int PARTITIONS = 12;
    private static final int PRODUCERS = 100;
    private static final int SECONDS = 4;
    private static final int BULK_MEBIBYTES = 300;
    private static final long BULK_TRANSACTION_NANOS = 100_000_000;
    private static final byte[] VALUE = new byte[1024];

    public static void main(String[] arguments) throws Exception {
        new Random(1).nextBytes(VALUE);
        for (var input = new Scanner(System.in); input.hasNext(); ) {
            String name = input.next();
            var run = new Transactions(input.next(), UUID.randomUUID().toString());
            try (var admin = Admin.create(Map.<String, Object>of("bootstrap.servers", run.address))) {
                admin.createTopics(List.of(new NewTopic(run.topic, PARTITIONS, (short) -1))).all().get();
                // Kafka opens the partitions after it has responded.
                Thread.sleep(500);
                System.out.println(switch (name) {
                    case "latency" -> run.medianMillis();
                    case "producers" -> run.commitsPerSecond();
                    default -> run.mebibytesPerSecond(name.equals("transactional"));
                });
            }
        }
    }

    private double medianMillis() {
        var times = new long[300];
        try (var producer = producer(true, Map.of())) {
            for (int number = 0; number < times.length; number++) {
                long start = System.nanoTime();
                commitSmall(producer, number);
                times[number] = System.nanoTime() - start;
            }
        }
        Arrays.sort(times);
        return times[times.length / 2] / 1e6;
    }

    private double commitsPerSecond() throws Exception {
        var ready = new CyclicBarrier(PRODUCERS);
        Callable<Double> work = () -> {
            try (var producer = producer(true, Map.of())) {
                commitSmall(producer, 0);
                int first = ready.await();
                long start = System.nanoTime();
                int commits = 0;
                while (secondsSince(start) < SECONDS) commitSmall(producer, first + commits++);
                return commits / secondsSince(start);
            }
        };
        var threads = Executors.newCachedThreadPool();
        try {
            double sum = 0;
            for (var rate : threads.invokeAll(Collections.nCopies(PRODUCERS, work))) sum += rate.get();
            return sum;
        } finally {
            threads.shutdownNow();
        }
    }

    private double mebibytesPerSecond(boolean isTransactional) throws Exception {
        List<Exception> errors = Collections.synchronizedList(new ArrayList<>());
        try (var producer = producer(isTransactional, Map.of("batch.size", 256 << 10))) {
            producer.partitionsFor(topic);
            long start = System.nanoTime();
            for (int left = BULK_MEBIBYTES << 10; left > 0; ) {
                if (isTransactional) producer.beginTransaction();
                for (long end = System.nanoTime() + BULK_TRANSACTION_NANOS; left > 0 && System.nanoTime() < end; left--) {
                    producer.send(new ProducerRecord<>(topic, VALUE), (metadata, error) -> {
                        if (error != null) errors.add(error);
                    });
                }
                if (isTransactional) producer.commitTransaction();
            }
            producer.flush();
            if (!errors.isEmpty()) throw errors.get(0);
            return BULK_MEBIBYTES / secondsSince(start);
        }
    }

    /** One record in each of two partitions. */
    private void commitSmall(KafkaProducer<byte[], byte[]> producer, int number) {
        producer.beginTransaction();
        producer.send(new ProducerRecord<>(topic, number % PARTITIONS, null, VALUE));
        producer.send(new ProducerRecord<>(topic, (number + 1) % PARTITIONS, null, VALUE));
        producer.commitTransaction();
    }

    private KafkaProducer<byte[], byte[]> producer(boolean isTransactional, Map<String, Object> overrides) {
        var settings = new HashMap<>(overrides);
        settings.put("bootstrap.servers", address);
        if (isTransactional) settings.put("transactional.id", UUID.randomUUID().toString());
        var producer = new KafkaProducer<>(settings, new ByteArraySerializer(), new ByteArraySerializer());
        if (isTransactional) producer.initTransactions();
        return producer;
    }

    private static double secondsSince(long start) {
        return (System.nanoTime() - start) / 1e9;
    }
}
