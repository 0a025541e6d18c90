import java.io.BufferedReader;
import java.io.InputStreamReader;
import java.lang.reflect.InvocationTargetException;
import java.time.Duration;
import java.util.Arrays;
import java.util.List;
import java.util.Map;
import org.apache.kafka.clients.consumer.KafkaConsumer;
import org.apache.kafka.clients.producer.KafkaProducer;
import org.apache.kafka.clients.producer.ProducerRecord;
import org.apache.kafka.common.TopicPartition;
import org.apache.kafka.common.serialization.ByteArrayDeserializer;
import org.apache.kafka.common.serialization.ByteArraySerializer;
import org.apache.kafka.common.utils.Exit;

/**
 * Runs Kafka's command-line tools in one JVM, so that they are warm. Each input line has a class in org.apache.kafka.tools and its
 * arguments, or "RoundTrips ADDRESS TOPIC COUNT". The tool's output is followed by the line "done".
 */
public final class Tools {
    private Tools() {}

    public static void main(String[] unused) throws Exception {
        Exit.setExitProcedure((status, message) -> {
            if (status != 0) {
                Runtime.getRuntime().halt(status);
            }
        });
        BufferedReader input = new BufferedReader(new InputStreamReader(System.in));
        for (String line = input.readLine(); line != null; line = input.readLine()) {
            String[] words = line.split(" ");
            Object arguments = Arrays.copyOfRange(words, 1, words.length);
            try {
                if (words[0].equals("RoundTrips")) {
                    roundTrips(words[1], words[2], Integer.parseInt(words[3]));
                } else {
                    Class.forName("org.apache.kafka.tools." + words[0]).getMethod("main", String[].class).invoke(null, arguments);
                }
            } catch (InvocationTargetException failure) {
                failure.getCause().printStackTrace();
                Runtime.getRuntime().halt(1);
            }
            System.out.println("done");
        }
    }

    /** Prints percentiles of the time from sending a record to receiving it, which EndToEndLatency rounds to whole milliseconds. */
    private static void roundTrips(String address, String topic, int count) throws Exception {
        Map<String, Object> settings = Map.of("bootstrap.servers", address, "linger.ms", 0, "auto.offset.reset", "earliest");
        double[] millis = new double[count];
        try (var producer = new KafkaProducer<>(settings, new ByteArraySerializer(), new ByteArraySerializer());
                var consumer = new KafkaConsumer<>(settings, new ByteArrayDeserializer(), new ByteArrayDeserializer())) {
            consumer.assign(List.of(new TopicPartition(topic, 0)));
            for (int trip = 0; trip < count; trip++) {
                long start = System.nanoTime();
                producer.send(new ProducerRecord<>(topic, new byte[1024])).get();
                if (consumer.poll(Duration.ofMinutes(1)).count() != 1) {
                    throw new IllegalStateException("expected exactly one record in round trip " + trip);
                }
                millis[trip] = (System.nanoTime() - start) / 1e6;
            }
        }
        Arrays.sort(millis);
        System.out.println("p50 " + millis[count / 2] + " p99 " + millis[count * 99 / 100]);
    }
}
