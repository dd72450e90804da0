import java.net.URI;
import java.util.List;
import org.apache.hadoop.fs.Path;
import org.apache.spark.sql.Row;
import org.apache.spark.sql.SparkSession;

/**
 * Queries write TABLE ROWS: writes a Parquet table of sales, and prints its size.
 *
 * <p>Queries run TABLE COUNTERS_URL: runs ten queries twice, and prints their results. After each pass, it prints the
 * time taken and the URL's response.
 */
public class Queries {
  private static final int FILES = 4;
  private static final List<String> QUERIES =
      List.of(
          "SELECT sum(price), sum(discount) FROM sales",
          "SELECT region, sum(price - cost) FROM sales GROUP BY region",
          "SELECT count(*), max(price) FROM sales WHERE customer % 100 = 7",
          "SELECT max(shipped - ordered), min(product) FROM sales WHERE quantity > 40",
          "SELECT customer, product, price FROM sales WHERE price > 999000000 ORDER BY 3 DESC, 1 LIMIT 5",
          "SELECT count(*), sum(cost) FROM sales WHERE tracking LIKE 'ab%'",
          "SELECT quantity, sum(price - discount + tax) FROM sales WHERE quantity < 5 GROUP BY quantity",
          "SELECT min(tracking), max(shipped) FROM sales WHERE region = 3 AND discount > tax",
          "SELECT product % 4, sum(cost), min(ordered), max(customer) FROM sales GROUP BY 1",
          "SELECT bit_xor(xxhash64(*)) FROM sales");

  public static void main(String[] arguments) throws Exception {
    try (SparkSession spark = SparkSession.builder().appName("queries").getOrCreate()) {
      if (arguments[0].equals("write")) {
        write(spark, arguments[1], Long.parseLong(arguments[2]));
        return;
      }
      for (int pass = 1; pass <= 2; pass++) {
        long start = System.nanoTime();
        run(spark, arguments[1]);
        double seconds = (System.nanoTime() - start) / 1e9;
        System.out.printf("PASS %.1f %s%n", seconds, fetch(arguments[2]));
      }
    }
  }

  private static void write(SparkSession spark, String table, long rows) throws Exception {
    spark
        .range(0, rows, 1, FILES)
        .selectExpr(
            number("customer", 1L << 40),
            number("product", 1L << 40),
            number("region", 8),
            number("quantity", 50),
            number("price", 1_000_000_000),
            number("cost", 1_000_000_000),
            number("discount", 100_000_000),
            number("tax", 100_000_000),
            number("ordered", 1L << 50),
            number("shipped", 1L << 50),
            "md5(string(id)) AS tracking")
        .write()
        .parquet(table);
    Path path = new Path(table);
    var files = path.getFileSystem(spark.sparkContext().hadoopConfiguration());
    System.out.println("SIZE " + files.getContentSummary(path).getLength());
  }

  /** Returns a column of repeatable random numbers below the limit. */
  private static String number(String name, long limit) {
    return "pmod(xxhash64(id, '%s'), %d) AS %s".formatted(name, limit, name);
  }

  private static void run(SparkSession spark, String table) {
    spark.read().parquet(table).createOrReplaceTempView("sales");
    for (String query : QUERIES) {
      List<Row> rows = spark.sql(query).collectAsList();
      System.out.println("RESULT " + rows.stream().map(Row::toString).sorted().toList());
    }
  }

  private static String fetch(String url) throws Exception {
    var connection = URI.create(url).toURL().openConnection();
    connection.setConnectTimeout(60_000);
    connection.setReadTimeout(60_000);
    try (var body = connection.getInputStream()) {
      return new String(body.readAllBytes());
    }
  }
}
