import java.util.Map;
import java.util.Set;
import java.util.concurrent.ConcurrentHashMap;
import org.apache.flink.api.common.eventtime.WatermarkStrategy;
import org.apache.flink.api.common.serialization.SimpleStringSchema;
import org.apache.flink.configuration.Configuration;
import org.apache.flink.connector.base.DeliveryGuarantee;
import org.apache.flink.connector.kafka.sink.KafkaRecordSerializationSchema;
import org.apache.flink.connector.kafka.sink.KafkaSink;
import org.apache.flink.connector.kafka.sink.TransactionNamingStrategy;
import org.apache.flink.connector.kafka.source.KafkaSource;
import org.apache.flink.streaming.api.environment.StreamExecutionEnvironment;

/**
 * Copies the topic "input" to "output" exactly once. The job fails when it first sees a value that starts with "fail".
 * The arguments are the brokers and the naming strategy of the transactions. System properties may add "execution." settings.
 */
final class FlinkCopy {
    private static final Set<String> FAILED = ConcurrentHashMap.newKeySet();

    public static void main(String[] arguments) throws Exception {
        var settings = Map.of("execution.checkpointing.interval", "2s", "rest.bind-address", "127.0.0.1", "jobmanager.bind-host", "127.0.0.1");
        var configuration = Configuration.fromMap(settings);
        for (String name : System.getProperties().stringPropertyNames()) {
            if (name.startsWith("execution.")) configuration.setString(name, System.getProperty(name));
        }
        var environment = StreamExecutionEnvironment.createLocalEnvironment(2, configuration);
        var text = new SimpleStringSchema();
        var source = KafkaSource.<String>builder().setBootstrapServers(arguments[0]).setTopics("input").setValueOnlyDeserializer(text);
        var sink = KafkaSink.<String>builder()
            .setBootstrapServers(arguments[0])
            .setRecordSerializer(KafkaRecordSerializationSchema.builder().setTopic("output").setValueSerializationSchema(text).build())
            .setDeliveryGuarantee(DeliveryGuarantee.EXACTLY_ONCE)
            .setTransactionalIdPrefix("copy")
            .setTransactionNamingStrategy(TransactionNamingStrategy.valueOf(arguments[1]));
        environment.fromSource(source.build(), WatermarkStrategy.noWatermarks(), "input").map(FlinkCopy::failOnce).sinkTo(sink.build());
        environment.execute();
    }

    private static String failOnce(String value) {
        if (value.startsWith("fail") && FAILED.add(value)) throw new IllegalStateException(value);
        return value;
    }
}
