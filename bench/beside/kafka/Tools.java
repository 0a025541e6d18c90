import java.io.BufferedReader;
import java.io.InputStreamReader;
import java.lang.reflect.InvocationTargetException;
import java.util.Arrays;
import org.apache.kafka.common.utils.Exit;

/**
 * Runs Kafka's command-line tools in one JVM, so that they are warm. Each input line has a class in org.apache.kafka.tools and its
 * arguments. The tool's output is followed by the line "done".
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
                Class.forName("org.apache.kafka.tools." + words[0]).getMethod("main", String[].class).invoke(null, arguments);
            } catch (InvocationTargetException failure) {
                failure.getCause().printStackTrace();
                Runtime.getRuntime().halt(1);
            }
            System.out.println("done");
        }
    }
}
