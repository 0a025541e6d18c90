// Appends to Kafka as duramen-bench does to a node, and prints one JSON line: acknowledged records per second.
//
//   java -cp 'LIBRARIES/*' Producers.java BOOTSTRAP PRODUCERS BATCH SECONDS
//
// With BATCH 1, each producer keeps one record in flight. Otherwise each producer keeps five batches in flight.

import java.util.ArrayList;
import java.util.Locale;
import java.util.Properties;
import java.util.Random;
import java.util.concurrent.Semaphore;
import java.util.concurrent.atomic.AtomicLong;
import java.util.concurrent.atomic.AtomicReference;
import org.apache.kafka.clients.producer.KafkaProducer;
import org.apache.kafka.clients.producer.ProducerRecord;
import org.apache.kafka.common.serialization.ByteArraySerializer;

class Producers {
  static final int SIZE = 1024;
  // The warm-up lets the JIT compilers of the client and the broker finish.
  static final double WARM_UP = 10;

  public static void main(String[] arguments) throws Exception {
    int producers = Integer.parseInt(arguments[1]), batch = Integer.parseInt(arguments[2]);
    double seconds = Double.parseDouble(arguments[3]);
    long begin = System.nanoTime() + (long) (WARM_UP * 1e9), end = begin + (long) (seconds * 1e9);
    AtomicLong acknowledged = new AtomicLong();
    AtomicReference<Exception> failed = new AtomicReference<>();
    var threads = new ArrayList<Thread>();
    for (int producer = 0; producer < producers; producer++) {
      String topic = "batch" + batch + "-" + producer;
      threads.add(new Thread(() -> {
        byte[] body = new byte[SIZE];
        new Random(1).nextBytes(body);
        var flying = new Semaphore(batch == 1 ? 1 : 5 * batch);
        try (var client = client(arguments[0], batch)) {
          while (System.nanoTime() < end && failed.get() == null) {
            flying.acquire();
            client.send(new ProducerRecord<>(topic, 0, null, body), (metadata, error) -> {
              long now = System.nanoTime();
              if (error != null) failed.set(error);
              else if (now >= begin && now < end) acknowledged.incrementAndGet();
              flying.release();
            });
          }
        } catch (Exception error) {
          failed.set(error);
        }
      }));
    }
    for (var thread : threads) thread.start();
    for (var thread : threads) thread.join();
    if (failed.get() != null) throw failed.get();
    System.out.printf(Locale.ROOT, "{\"records_per_second\":%.1f}%n", acknowledged.get() / seconds);
  }

  static KafkaProducer<byte[], byte[]> client(String bootstrap, int batch) {
    var settings = new Properties();
    settings.put("bootstrap.servers", bootstrap);
    settings.put("acks", "all");
    settings.put("compression.type", "none");
    settings.put("linger.ms", batch == 1 ? "0" : "5");
    // Allow for each record's overhead in addition to its value.
    settings.put("batch.size", String.valueOf(batch == 1 ? 0 : batch * (SIZE + 32)));
    return new KafkaProducer<>(settings, new ByteArraySerializer(), new ByteArraySerializer());
  }
}
