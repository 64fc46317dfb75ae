// Sends requests with java.net.http; see tests/net/test_standard_clients.py.

import java.io.BufferedReader;
import java.io.ByteArrayInputStream;
import java.io.InputStreamReader;
import java.net.URI;
import java.net.http.HttpClient;
import java.net.http.HttpRequest;
import java.net.http.HttpRequest.BodyPublishers;
import java.net.http.HttpResponse.BodyHandlers;
import java.net.http.WebSocket;

public class Client {
    public static void main(String[] arguments) throws Exception {
        var client = HttpClient.newBuilder().proxy(HttpClient.Builder.NO_PROXY).build();
        var lines = new BufferedReader(new InputStreamReader(System.in));
        for (String line; (line = lines.readLine()) != null; ) {
            var words = line.split(" ", 4);
            String mode = words[0], method = words[1], url = words[2], text = words[3];
            if (mode.equals("websocket")) {
                var address = URI.create(url.replace("http:", "ws:"));
                client.newWebSocketBuilder().buildAsync(address, new WebSocket.Listener() {}).join().abort();
                System.out.println("101 ");
                continue;
            }
            var body = mode.equals("stream") || mode.equals("h2c")
                ? BodyPublishers.ofInputStream(() -> new ByteArrayInputStream(text.getBytes()))
                : BodyPublishers.ofString(text);
            var request = HttpRequest.newBuilder(URI.create(url)).method(method, body);
            request.expectContinue(mode.equals("expect"));
            if (mode.equals("stream")) {
                // By default, every request offers an upgrade to h2c.
                request.version(HttpClient.Version.HTTP_1_1);
            }
            var response = client.send(request.build(), BodyHandlers.ofString());
            System.out.println(response.statusCode() + " " + response.body().strip());
        }
    }
}
