import java.io.File;
import java.util.Arrays;
import org.apache.spark.sql.SparkSession;
import scala.Tuple2;

/**
 * WordCount FROM TO ROUNDS [STOP_FILE]: counts the words below FROM, writes lines of "word count" to TO/ROUND, and
 * reads them back. With STOP_FILE, only the rounds that start after the driver has that file count towards ROUNDS.
 */
public class WordCount {
  public static void main(String[] arguments) {
    SparkSession spark = SparkSession.builder().appName("wordcount").getOrCreate();
    int remaining = Integer.parseInt(arguments[2]);
    for (int round = 1; remaining > 0; round++) {
      if (arguments.length < 4 || new File(arguments[3]).exists()) {
        remaining--;
      }
      String to = arguments[1] + "/" + round;
      long start = System.nanoTime();
      spark
          .read()
          .textFile(arguments[0])
          .javaRDD()
          .flatMap(line -> Arrays.asList(line.split(" ")).iterator())
          .mapToPair(word -> new Tuple2<>(word, 1L))
          .reduceByKey(Long::sum)
          .map(entry -> entry._1() + " " + entry._2())
          .saveAsTextFile(to);
      long words =
          spark
              .read()
              .textFile(to)
              .javaRDD()
              .map(line -> Long.parseLong(line.substring(line.lastIndexOf(' ') + 1)))
              .reduce(Long::sum);
      double seconds = (System.nanoTime() - start) / 1e9;
      System.out.printf("RESULT round=%d words=%d seconds=%.1f%n", round, words, seconds);
    }
    spark.stop();
  }
}
