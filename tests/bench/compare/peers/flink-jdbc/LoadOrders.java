import java.sql.PreparedStatement;
import java.sql.SQLException;
import org.apache.flink.api.common.eventtime.WatermarkStrategy;
import org.apache.flink.connector.file.src.FileSource;
import org.apache.flink.connector.file.src.reader.TextLineInputFormat;
import org.apache.flink.connector.jdbc.JdbcExactlyOnceOptions;
import org.apache.flink.connector.jdbc.JdbcExecutionOptions;
import org.apache.flink.connector.jdbc.JdbcStatementBuilder;
import org.apache.flink.connector.jdbc.core.datastream.sink.JdbcSink;
import org.apache.flink.core.fs.Path;
import org.apache.flink.streaming.api.environment.StreamExecutionEnvironment;
import org.postgresql.xa.PGXADataSource;

/** Loads a CSV file with Flink's exactly-once JDBC sink. Usage: LoadOrders FILE JDBC_URL */
public class LoadOrders {
    public static void main(String[] args) throws Exception {
        var flink = environment();
        var lines = FileSource.forRecordStreamFormat(new TextLineInputFormat(), new Path(args[0])).build();
        flink.fromSource(lines, WatermarkStrategy.noWatermarks(), "orders")
            .filter(line -> Character.isDigit(line.charAt(0)))
            .sinkTo(sink(args[1], "INSERT INTO orders (id, customer, cents) VALUES (?, ?, ?)", LoadOrders::bind));
        flink.execute();
    }

    static StreamExecutionEnvironment environment() {
        var flink = StreamExecutionEnvironment.createLocalEnvironment(1).enableCheckpointing(1000);
        flink.getConfig().enableObjectReuse();
        return flink;
    }

    static <T> JdbcSink<T> sink(String url, String insert, JdbcStatementBuilder<T> bind) {
        // XA requires that batches are not retried, and PostgreSQL a connection per transaction.
        var batches = JdbcExecutionOptions.builder().withBatchSize(5000).withMaxRetries(0).build();
        var xa = JdbcExactlyOnceOptions.builder().withTransactionPerConnection(true).build();
        return JdbcSink.<T>builder()
            .withExecutionOptions(batches)
            .withQueryStatement(insert, bind)
            .buildExactlyOnce(xa, () -> dataSource(url));
    }

    private static PGXADataSource dataSource(String url) {
        var source = new PGXADataSource();
        source.setUrl(url);
        source.setReWriteBatchedInserts(true);
        return source;
    }

    private static void bind(PreparedStatement insert, String line) throws SQLException {
        var values = line.split(",");
        insert.setLong(1, Long.parseLong(values[0]));
        insert.setString(2, values[1]);
        insert.setLong(3, Long.parseLong(values[2]));
    }
}
