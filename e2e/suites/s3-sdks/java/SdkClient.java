import com.fasterxml.jackson.databind.JsonNode;
import java.io.IOException;
import java.net.URI;
import java.nio.file.Files;
import java.util.HashMap;
import java.util.Map;
import software.amazon.awssdk.auth.credentials.AwsBasicCredentials;
import software.amazon.awssdk.auth.credentials.AwsSessionCredentials;
import software.amazon.awssdk.auth.credentials.StaticCredentialsProvider;
import software.amazon.awssdk.regions.Region;
import software.amazon.awssdk.services.s3.S3AsyncClient;
import software.amazon.awssdk.services.s3.S3BaseClientBuilder;
import software.amazon.awssdk.services.s3.S3Client;
import software.amazon.awssdk.services.s3.model.GetObjectRequest;
import software.amazon.awssdk.transfer.s3.S3TransferManager;

/** Reads objects with the AWS SDK for Java and its default settings. */
class SdkClient {
    private static final Map<JsonNode, S3Client> CLIENTS = new HashMap<>();
    private static final Map<JsonNode, S3TransferManager> MANAGERS = new HashMap<>();

    public static void main(String[] args) throws IOException {
        Protocol.serve(Map.of("get", SdkClient::get, "download", SdkClient::download));
    }

    static Map<String, Object> get(JsonNode request) throws IOException {
        var client = CLIENTS.computeIfAbsent(request.get("bucket"), bucket -> configure(S3Client.builder(), bucket).build());
        try (var body = client.getObject(objectRequest(request))) {
            var result = Protocol.digest(body, request);
            result.put("content_length", body.response().contentLength());
            result.put("content_range", body.response().contentRange());
            result.put("etag", body.response().eTag());
            result.put("parts", body.response().partsCount());
            return result;
        }
    }

    static Map<String, Object> download(JsonNode request) throws IOException {
        var file = Files.createTempFile("download", null);
        try {
            var manager = MANAGERS.computeIfAbsent(request.get("bucket"), SdkClient::newManager);
            manager.downloadFile(download -> download.getObjectRequest(objectRequest(request)).destination(file))
                    .completionFuture()
                    .join();
            try (var body = Files.newInputStream(file)) {
                return Protocol.digest(body, request);
            }
        } finally {
            Files.deleteIfExists(file);
        }
    }

    /** S3TransferManager.create() makes the same manager, but takes no endpoint. */
    static S3TransferManager newManager(JsonNode bucket) {
        var client = configure(S3AsyncClient.builder(), bucket).multipartEnabled(true).build();
        return S3TransferManager.builder().s3Client(client).build();
    }

    static <B extends S3BaseClientBuilder<B, ?>> B configure(B builder, JsonNode bucket) {
        var accessKey = bucket.get("access_key").asText();
        var secretKey = bucket.get("secret_key").asText();
        var keys = bucket.hasNonNull("session_token")
                ? AwsSessionCredentials.create(accessKey, secretKey, bucket.get("session_token").asText())
                : AwsBasicCredentials.create(accessKey, secretKey);
        return builder.endpointOverride(URI.create(bucket.get("endpoint").asText()))
                .region(Region.of(bucket.get("region").asText()))
                .credentialsProvider(StaticCredentialsProvider.create(keys));
    }

    static GetObjectRequest objectRequest(JsonNode request) {
        return GetObjectRequest.builder()
                .bucket(request.get("bucket").get("name").asText())
                .key(request.get("key").asText())
                .range(request.get("range").textValue())
                .partNumber((Integer) request.get("part").numberValue())
                .build();
    }
}
