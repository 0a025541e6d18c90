import java.time.Duration;
import java.util.List;
import org.apache.kafka.clients.consumer.KafkaShareConsumer;
import org.apache.kafka.common.serialization.StringDeserializer;

/** Stays in a share group until it is killed. The system properties are the client's settings. */
final class ShareMember {
    public static void main(String[] arguments) {
        try (var consumer = new KafkaShareConsumer<>(System.getProperties(), new StringDeserializer(), new StringDeserializer())) {
            consumer.subscribe(List.of(arguments[0]));
            while (true) {
                consumer.poll(Duration.ofMillis(100));
            }
        }
    }
}
