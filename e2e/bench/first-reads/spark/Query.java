import java.util.List;
import org.apache.spark.sql.Row;
import org.apache.spark.sql.SparkSession;

/** Query STATEMENT...: runs the statements in order, and prints the measurement of the last one as JSON. */
void main(String[] statements) throws IOException {
  try (SparkSession spark = SparkSession.builder().getOrCreate()) {
    for (int i = 0; i < statements.length - 1; i++) {
      spark.sql(statements[i]).collectAsList();
    }
    double began = System.currentTimeMillis() / 1e3;
    double cpuBefore = cpuSeconds();
    List<Row> rows = spark.sql(statements[statements.length - 1]).collectAsList();
    double seconds = System.currentTimeMillis() / 1e3 - began;
    IO.println("{\"began\": %f, \"seconds\": %f, \"cpu_seconds\": %f, \"result\": \"%s\"}"
        .formatted(began, seconds, cpuSeconds() - cpuBefore, rows));
  }
}

double cpuSeconds() {
  return ProcessHandle.current().info().totalCpuDuration().orElseThrow().toMillis() / 1e3;
}
