import java.time.Duration;
import java.util.List;
import java.util.Map;
import java.util.Properties;
import org.apache.kafka.clients.consumer.KafkaConsumer;
import org.apache.kafka.clients.consumer.OffsetAndMetadata;
import org.apache.kafka.common.TopicPartition;
import org.apache.kafka.common.serialization.StringDeserializer;

/**
 * Prints the records of a topic until it is killed. The system properties are the client's settings.
 *
 * <p>With a group, it subscribes, and commits after each record whose value is "commit". Otherwise it assigns itself every partition.
 */
final class PrintingConsumer {
    public static void main(String[] arguments) {
        String topic = arguments[0];
        Properties settings = System.getProperties();
        boolean hasGroup = settings.containsKey("group.id");
        try (var consumer = new KafkaConsumer<>(settings, new StringDeserializer(), new StringDeserializer())) {
            if (hasGroup) {
                consumer.subscribe(List.of(topic));
            } else {
                consumer.assign(consumer.partitionsFor(topic).stream().map(info -> new TopicPartition(topic, info.partition())).toList());
            }
            while (true) {
                for (var record : consumer.poll(Duration.ofMillis(100))) {
                    if (hasGroup && record.value().equals("commit")) {
                        var position = new OffsetAndMetadata(record.offset() + 1, record.leaderEpoch(), "");
                        consumer.commitSync(Map.of(new TopicPartition(topic, record.partition()), position));
                    }
                    System.out.println(record.partition() + " " + record.offset() + " " + record.value());
                }
            }
        }
    }
}
