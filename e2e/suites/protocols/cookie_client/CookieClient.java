import java.net.CookieManager;
import java.net.URI;
import java.net.http.HttpClient;
import java.net.http.HttpRequest;
import java.net.http.HttpResponse;

/** Fetches each URL with one cookie store, and prints each body on a line. */
public class CookieClient {
    public static void main(String[] urls) throws Exception {
        var client = HttpClient.newBuilder().cookieHandler(new CookieManager()).build();
        for (var url : urls) {
            var request = HttpRequest.newBuilder(URI.create(url)).build();
            System.out.println(client.send(request, HttpResponse.BodyHandlers.ofString()).body());
        }
    }
}
