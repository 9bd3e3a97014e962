import org.apache.flink.configuration.Configuration;
import org.apache.flink.table.api.TableEnvironment;

/** The job of kafka-to-lake in Flink SQL. Arguments: brokers, topic, catalog URL, table, checkpoint directory. */
public final class KafkaToIceberg {
  private static final String COLUMNS = """
      household_id BIGINT, store_id BIGINT, basket_id BIGINT, product_id BIGINT, quantity BIGINT, sales_value DOUBLE,
      retail_disc DOUBLE, coupon_disc DOUBLE, coupon_match_disc DOUBLE, `week` INT, transaction_timestamp TIMESTAMP(6)
      """;

  public static void main(String[] args) throws Exception {
    var settings = new Configuration();
    settings.setString("parallelism.default", String.valueOf(Runtime.getRuntime().availableProcessors()));
    settings.setString("pipeline.object-reuse", "true");
    settings.setString("execution.checkpointing.interval", "30s");
    settings.setString("execution.checkpointing.dir", "file://" + args[4]);
    settings.setString("restart-strategy.type", "none");
    for (var key : new String[] {"rest.bind-address", "jobmanager.bind-host", "taskmanager.bind-host"}) {
      settings.setString(key, "127.0.0.1");
    }
    var tables = TableEnvironment.create(settings);
    tables.executeSql("""
        CREATE TABLE purchases (%s) WITH (
          'connector' = 'kafka', 'properties.bootstrap.servers' = '%s', 'topic' = '%s', 'properties.group.id' = '%s',
          'properties.isolation.level' = 'read_committed', 'scan.startup.mode' = 'earliest-offset',
          'scan.bounded.mode' = 'latest-offset', 'format' = 'json', 'json.timestamp-format.standard' = 'ISO-8601')
        """.formatted(COLUMNS, args[0], args[1], args[3]));
    tables.executeSql("CREATE CATALOG lake WITH ('type' = 'iceberg', 'catalog-type' = 'rest', 'uri' = '%s')".formatted(args[2]));
    tables.executeSql("CREATE DATABASE IF NOT EXISTS lake." + args[3].split("\\.")[0]);
    tables.executeSql("CREATE TABLE lake.%s (%s)".formatted(args[3], COLUMNS));
    var job = tables.executeSql("INSERT INTO lake.%s SELECT * FROM purchases".formatted(args[3]));
    long submitted = System.nanoTime();
    job.await();
    System.out.println((System.nanoTime() - submitted) / 1e9);
    System.exit(0);
  }
}
