import java.util.Properties;
import org.apache.kafka.common.serialization.Serdes;
import org.apache.kafka.streams.KafkaStreams;
import org.apache.kafka.streams.StreamsBuilder;
import org.apache.kafka.streams.Topology;
import org.apache.kafka.streams.kstream.Consumed;
import org.apache.kafka.streams.kstream.Materialized;
import org.apache.kafka.streams.kstream.Produced;
import org.apache.kafka.streams.state.Stores;

/**
 * A Streams application that sums the numbers of each key, and prints every new total until it is killed. The value "delete" removes a key.
 * The system properties are its settings. "factor" multiplies each number, and "output" names a topic for the totals.
 *
 * <p>The totals are in memory, so each start restores them from the changelog topic.
 */
final class RunningTotals {
    public static void main(String[] arguments) {
        Properties settings = System.getProperties();
        new KafkaStreams(topology(arguments[0]), settings).start();
    }

    private static Topology topology(String topic) {
        var store = Materialized.<String, Long>as(Stores.inMemoryKeyValueStore("totals")).withValueSerde(Serdes.Long()).withCachingDisabled();
        var builder = new StreamsBuilder();
        long factor = Long.getLong("factor", 1);
        var totals = builder.stream(topic, Consumed.with(Serdes.String(), Serdes.String()))
            .groupByKey()
            .aggregate(() -> 0L, (key, value, total) -> value.equals("delete") ? null : Long.valueOf(total + factor * Long.parseLong(value)), store)
            .toStream();
        totals.foreach((key, total) -> System.out.println("0 " + key + " " + total));
        String output = System.getProperty("output");
        if (output != null) totals.mapValues(total -> total.toString()).to(output, Produced.with(Serdes.String(), Serdes.String()));
        return builder.build();
    }
}
