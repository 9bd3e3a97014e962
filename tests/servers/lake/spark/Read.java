import java.util.Arrays;
import org.apache.spark.sql.Column;
import org.apache.spark.sql.Dataset;
import org.apache.spark.sql.Row;
import org.apache.spark.sql.SparkSession;
import org.apache.spark.sql.functions;

/** Prints a table's rows in the format of tool.py's lines. */
public class Read {
  public static void main(String[] args) {
    SparkSession.Builder builder = SparkSession.builder()
        .master("local[1]")
        .config("spark.ui.enabled", "false")
        .config("spark.log.level", "WARN");
    Dataset<Row> table = args[0].equals("delta")
        ? builder
            .config("spark.sql.extensions", "io.delta.sql.DeltaSparkSessionExtension")
            .config("spark.sql.catalog.spark_catalog", "org.apache.spark.sql.delta.catalog.DeltaCatalog")
            .config("spark.databricks.delta.snapshotPartitions", "1")
            .getOrCreate().read().format("delta").load(args[1])
        : builder
            .config("spark.sql.catalog.lake", "org.apache.iceberg.spark.SparkCatalog")
            .config("spark.sql.catalog.lake.type", "rest")
            .config("spark.sql.catalog.lake.uri", args[1])
            .getOrCreate().table("lake." + args[2]);
    Column[] texts = Arrays.stream(table.columns())
        .map(name -> functions.coalesce(table.col(name).cast("string"), functions.lit("None")))
        .toArray(Column[]::new);
    table.select(texts).collectAsList().forEach(row -> System.out.println("row " + row.mkString(",")));
    System.exit(0);
  }
}
