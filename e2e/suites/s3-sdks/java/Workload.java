import java.io.InputStream;
import java.net.HttpURLConnection;
import java.nio.file.Files;
import java.nio.file.Path;
import java.security.MessageDigest;
import java.time.Duration;
import java.util.HexFormat;
import java.util.Map;
import java.util.concurrent.Callable;
import java.util.stream.Collectors;
import software.amazon.awssdk.awscore.exception.AwsServiceException;
import software.amazon.awssdk.core.checksums.RequestChecksumCalculation;
import software.amazon.awssdk.core.sync.RequestBody;
import software.amazon.awssdk.services.s3.S3Client;
import software.amazon.awssdk.services.s3.model.GetObjectRequest;
import software.amazon.awssdk.services.s3.model.ObjectIdentifier;
import software.amazon.awssdk.services.s3.model.PutObjectRequest;
import software.amazon.awssdk.services.s3.presigner.S3Presigner;
import software.amazon.awssdk.transfer.s3.S3TransferManager;

/** Runs the steps that workloads.py describes with the AWS SDK for Java. */
record Workload(S3Client s3, String bucket, String prefix, String oddName) {
    private static final Path SMALL = Path.of("small");
    private static final Path LARGE = Path.of("large");

    public static void main(String[] args) {
        new Workload(S3Client.create(), args[0], args[1], args[2]).run();
        System.exit(0);
    }

    void run() {
        var presigner = S3Presigner.create();
        var hour = Duration.ofHours(1);
        step("put", () -> s3.putObject(put(oddName).metadata(Map.of("color", "dark blue")).build(), SMALL));
        step("multipart", () -> S3TransferManager.create()
                .uploadFile(upload -> upload.putObjectRequest(put("large").build()).source(LARGE)).completionFuture().join());
        step("put-empty", () -> s3.putObject(put("changing").build(), RequestBody.empty()));
        step("put-checksum", () -> s3.putObject(put("checksum").checksumAlgorithm("SHA256").build(), SMALL));
        step("copy", () -> s3.copyObject(copy -> copy.sourceBucket(bucket).sourceKey(prefix + "checksum")
                .destinationBucket(bucket).destinationKey(prefix + "copy")));
        step("get-empty", () -> hash(s3.getObject(get("changing").build())));
        step("put-if-absent", () -> s3.putObject(put("changing").ifNoneMatch("*").build(), RequestBody.fromString("x")));
        step("put-if-match", () -> {
            var etag = s3.headObject(head -> head.bucket(bucket).key(prefix + "changing")).eTag();
            return s3.putObject(put("changing").ifMatch(etag).build(), SMALL);
        });
        step("get-changed", () -> hash(s3.getObject(get("changing").build())));
        step("get-large", () -> hash(s3.getObject(get("large").build())));
        step("get-range", () -> hash(s3.getObject(get("large").range("bytes=100-199").build())));
        step("list", () -> s3.listObjectsV2Paginator(list -> list.bucket(bucket).prefix(prefix).maxKeys(2)).contents().stream()
                .map(object -> object.key().substring(prefix.length())).collect(Collectors.joining(",")));
        step("presigned-get", () -> hash(presigner
                .presignGetObject(url -> url.signatureDuration(hour).getObjectRequest(get(oddName).build())).url().openStream()));
        step("presigned-put", () -> {
            var request = presigner.presignPutObject(url -> url.signatureDuration(hour).putObjectRequest(put("presigned").build()));
            var connection = (HttpURLConnection) request.url().openConnection();
            connection.setRequestMethod("PUT");
            connection.setDoOutput(true);
            Files.copy(SMALL, connection.getOutputStream());
            return String.valueOf(connection.getResponseCode());
        });
        // Releases before 2.30, and Hadoop, sign chunks without a trailing checksum.
        step("put-without-checksum", () -> S3Client.builder().requestChecksumCalculation(RequestChecksumCalculation.WHEN_REQUIRED)
                .build().putObject(put("large-single").build(), LARGE));
        step("delete", () -> s3.deleteObjects(request -> request.bucket(bucket)
                .delete(delete -> delete.objects(ObjectIdentifier.builder().key(prefix + "changing").build()))));
        step("get-deleted", () -> hash(s3.getObject(get("changing").build())));
    }

    PutObjectRequest.Builder put(String name) {
        return PutObjectRequest.builder().bucket(bucket).key(prefix + name);
    }

    GetObjectRequest.Builder get(String name) {
        return GetObjectRequest.builder().bucket(bucket).key(prefix + name);
    }

    static String hash(InputStream body) throws Exception {
        try (body) {
            return HexFormat.of().formatHex(MessageDigest.getInstance("SHA-256").digest(body.readAllBytes()));
        }
    }

    static void step(String name, Callable<Object> action) {
        String result;
        try {
            result = action.call() instanceof String text ? text : "ok";
        } catch (AwsServiceException refusal) {
            result = refusal.awsErrorDetails().errorCode();
        } catch (Exception error) {
            result = error.toString();
        }
        System.out.println(name + " " + result);
    }
}
