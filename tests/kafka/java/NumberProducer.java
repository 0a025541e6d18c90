import java.io.IOException;
import java.util.Properties;
import org.apache.kafka.clients.producer.KafkaProducer;
import org.apache.kafka.clients.producer.ProducerRecord;
import org.apache.kafka.common.serialization.StringSerializer;

/**
 * Sends the numbers from 0 to every partition of a topic, until something arrives on standard input.
 *
 * <p>It prints each acknowledgement, and exits with 1 if a record fails. The system properties are the client's settings.
 */
final class NumberProducer {
    private static final long INTERVAL_MILLIS = 40;

    public static void main(String[] arguments) throws IOException, InterruptedException {
        String topic = arguments[0];
        Properties settings = System.getProperties();
        try (var producer = new KafkaProducer<>(settings, new StringSerializer(), new StringSerializer())) {
            int partitions = producer.partitionsFor(topic).size();
            for (long number = 0; System.in.available() == 0; number++) {
                for (int partition = 0; partition < partitions; partition++) {
                    send(producer, new ProducerRecord<>(topic, partition, null, Long.toString(number)));
                }
                Thread.sleep(INTERVAL_MILLIS);
            }
        }
    }

    private static void send(KafkaProducer<String, String> producer, ProducerRecord<String, String> record) {
        long sent = System.currentTimeMillis();
        producer.send(record, (result, error) -> {
            if (error != null) {
                error.printStackTrace();
                Runtime.getRuntime().halt(1);
            }
            System.out.println(result.partition() + " " + result.offset() + " " + record.value() + " " + sent + " "
                    + System.currentTimeMillis());
        });
    }
}
