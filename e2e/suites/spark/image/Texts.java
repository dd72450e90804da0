import java.net.URI;
import software.amazon.awssdk.auth.credentials.AwsBasicCredentials;
import software.amazon.awssdk.auth.credentials.StaticCredentialsProvider;
import software.amazon.awssdk.core.sync.RequestBody;
import software.amazon.awssdk.regions.Region;
import software.amazon.awssdk.services.s3.S3Client;

/** Texts ENDPOINT USER PASSWORD BUCKET FILES WORDS: makes the bucket, with so many files of so many words each below "in". */
public class Texts {
  public static void main(String[] arguments) {
    String bucket = arguments[3];
    int files = Integer.parseInt(arguments[4]);
    int words = Integer.parseInt(arguments[5]);
    StaticCredentialsProvider credentials =
        StaticCredentialsProvider.create(AwsBasicCredentials.create(arguments[1], arguments[2]));
    try (S3Client client =
        S3Client.builder()
            .endpointOverride(URI.create(arguments[0]))
            .region(Region.US_EAST_1)
            .credentialsProvider(credentials)
            .forcePathStyle(true)
            .build()) {
      client.createBucket(request -> request.bucket(bucket));
      for (int file = 0; file < files; file++) {
        StringBuilder text = new StringBuilder();
        for (int word = 0; word < words; word++) {
          text.append("word").append(word % 997).append(word % 10 == 9 ? '\n' : ' ');
        }
        String key = "in/" + file + ".txt";
        client.putObject(
            request -> request.bucket(bucket).key(key), RequestBody.fromString(text.toString()));
      }
    }
    System.out.println("WRITTEN " + (long) files * words);
  }
}
