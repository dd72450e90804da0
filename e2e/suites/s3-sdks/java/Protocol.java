import com.fasterxml.jackson.databind.JsonNode;
import com.fasterxml.jackson.databind.ObjectMapper;
import java.io.BufferedReader;
import java.io.IOException;
import java.io.InputStream;
import java.io.InputStreamReader;
import java.io.OutputStream;
import java.util.HashMap;
import java.util.Map;
import java.util.zip.CRC32;
import java.util.zip.CheckedInputStream;
import software.amazon.awssdk.awscore.exception.AwsServiceException;

/** The client's side of the protocol that clients.py describes. */
class Protocol {
    interface Operation {
        Map<String, Object> run(JsonNode request) throws Exception;
    }

    private static final ObjectMapper JSON = new ObjectMapper();
    private static final BufferedReader INPUT = new BufferedReader(new InputStreamReader(System.in));

    static void serve(Map<String, Operation> operations) throws IOException {
        for (var line = INPUT.readLine(); line != null; line = INPUT.readLine()) {
            var request = JSON.readTree(line);
            try {
                send(operations.get(request.get("operation").asText()).run(request));
            } catch (Exception error) {
                send(Map.of("error", describe(error)));
            }
        }
    }

    static Map<String, Object> digest(InputStream body, JsonNode request) throws IOException {
        var checked = new CheckedInputStream(body, new CRC32());
        long length = checked.readNBytes(request.get("pause_at").asInt()).length;
        if (length > 0) {
            send(Map.of("paused", true));
            INPUT.readLine();
        }
        length += checked.transferTo(OutputStream.nullOutputStream());
        return new HashMap<>(Map.of("length", length, "crc32", checked.getChecksum().getValue()));
    }

    private static void send(Map<String, Object> message) throws IOException {
        System.out.println(JSON.writeValueAsString(message));
    }

    private static String describe(Throwable error) {
        if (error instanceof AwsServiceException refusal) {
            return refusal.statusCode() + " " + refusal.awsErrorDetails().errorCode();
        }
        return error.getCause() == null ? error.toString() : describe(error.getCause());
    }
}
