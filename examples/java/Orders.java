// Appends two records to the stream `orders`, then prints the records of the last 15 minutes.
import java.net.URI;
import java.net.http.HttpClient;
import java.net.http.HttpRequest;
import java.net.http.HttpResponse;
import java.time.Duration;
import java.util.regex.Pattern;

class Orders {
    static final String NODE = System.getenv().getOrDefault("DURAMEN_ENDPOINT", "http://127.0.0.1:7700");
    static final String ORDERS = NODE + "/v1/tenants/default/streams/orders";
    static final HttpClient CLIENT = HttpClient.newHttpClient();

    static String call(String method, String url, String body) throws Exception {
        var request = HttpRequest.newBuilder(URI.create(url))
            .method(method, HttpRequest.BodyPublishers.ofString(body))
            .header("Content-Type", "application/json")
            .timeout(Duration.ofSeconds(30))
            .build();
        var response = CLIENT.send(request, HttpResponse.BodyHandlers.ofString());
        if (response.statusCode() >= 300) throw new IllegalStateException(response.body());
        return response.body();
    }

    // The JDK has no JSON parser, so this extracts a number with a pattern. Use a JSON library in real code.
    static String number(String name, String json) {
        var found = Pattern.compile("\"" + name + "\":(\\d+)").matcher(json);
        if (!found.find()) throw new IllegalStateException(json);
        return found.group(1);
    }

    public static void main(String[] arguments) throws Exception {
        var body = """
            {"records": [{"key": "ada", "value": "2 books"}, {"key": "bob", "value": "1 pen"}]}""";
        var appended = call("POST", ORDERS + "/records", body);
        System.out.println("appended from offset " + number("first_offset", appended));

        // Read page by page until the next offset reaches the tail.
        for (var start = "-15m"; ; ) {
            var page = call("GET", ORDERS + "/records?from=" + start, "");
            System.out.println(page);
            start = number("next_offset", page);
            if (start.equals(number("tail", page))) break;
        }
    }
}
