import org.apache.spark.sql.Row;
import org.apache.spark.sql.SparkSession;

/** Sql STATEMENT...: runs the statements in order, and prints the rows of each SELECT. */
public class Sql {
  public static void main(String[] statements) {
    try (SparkSession spark = SparkSession.builder().getOrCreate()) {
      for (String statement : statements) {
        for (Row row : spark.sql(statement).collectAsList()) {
          if (statement.startsWith("SELECT")) {
            System.out.println("RESULT " + row.mkString(" "));
          }
        }
      }
    } catch (Exception error) {
      error.printStackTrace();
      System.exit(1);
    }
  }
}
