import com.fasterxml.jackson.databind.JsonNode;
import java.io.IOException;
import java.util.HashMap;
import java.util.Map;
import org.apache.iceberg.Schema;
import org.apache.iceberg.aws.s3.S3FileIO;
import org.apache.iceberg.data.Record;
import org.apache.iceberg.data.parquet.GenericParquetReaders;
import org.apache.iceberg.io.CloseableIterable;
import org.apache.iceberg.io.InputFile;
import org.apache.iceberg.parquet.Parquet;
import org.apache.iceberg.types.Types;

/** Reads objects and scans the tables of tables.py with Iceberg's S3FileIO and its default settings. */
class IcebergClient {
    private static final Schema SCHEMA = new Schema(
            Types.NestedField.optional(1, "a", Types.LongType.get()),
            Types.NestedField.optional(2, "b", Types.LongType.get()),
            Types.NestedField.optional(3, "c", Types.LongType.get()));
    private static final Map<JsonNode, S3FileIO> FILE_IOS = new HashMap<>();

    public static void main(String[] args) throws IOException {
        Protocol.serve(Map.of(
                "get", IcebergClient::get,
                "scan", request -> scan(inputFile(request), request),
                "seeking-scan", request -> scan(new SeekingFile(inputFile(request)), request)));
    }

    static Map<String, Object> get(JsonNode request) throws IOException {
        try (var body = inputFile(request).newStream()) {
            return Protocol.digest(body, request);
        }
    }

    static Map<String, Object> scan(InputFile file, JsonNode request) throws IOException {
        var projection = SCHEMA.select(request.get("columns").asText().split(""));
        var sums = new long[projection.columns().size()];
        try (CloseableIterable<Record> rows = Parquet.read(file)
                .project(projection)
                .createReaderFunc(fileSchema -> GenericParquetReaders.buildReader(projection, fileSchema))
                .build()) {
            for (var row : rows) {
                for (int column = 0; column < sums.length; column++) {
                    sums[column] += row.get(column, Long.class);
                }
            }
        }
        return Map.of("sums", sums);
    }

    static InputFile inputFile(JsonNode request) {
        var bucket = request.get("bucket");
        return FILE_IOS.computeIfAbsent(bucket, IcebergClient::newFileIo)
                .newInputFile("s3://" + bucket.get("name").asText() + "/" + request.get("key").asText());
    }

    static S3FileIO newFileIo(JsonNode bucket) {
        var properties = new HashMap<>(Map.of(
                "s3.endpoint", bucket.get("endpoint").asText(),
                "client.region", bucket.get("region").asText(),
                "s3.access-key-id", bucket.get("access_key").asText(),
                "s3.secret-access-key", bucket.get("secret_key").asText()));
        if (bucket.hasNonNull("session_token")) {
            properties.put("s3.session-token", bucket.get("session_token").asText());
        }
        var io = new S3FileIO();
        io.initialize(properties);
        return io;
    }
}
