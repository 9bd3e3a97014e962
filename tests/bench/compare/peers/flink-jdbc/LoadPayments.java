import com.fasterxml.jackson.databind.ObjectMapper;
import java.io.IOException;
import java.sql.PreparedStatement;
import java.sql.SQLException;
import org.apache.flink.api.common.eventtime.WatermarkStrategy;
import org.apache.flink.api.common.serialization.AbstractDeserializationSchema;
import org.apache.flink.connector.jdbc.JdbcExactlyOnceOptions;
import org.apache.flink.connector.jdbc.JdbcExecutionOptions;
import org.apache.flink.connector.jdbc.core.datastream.sink.JdbcSink;
import org.apache.flink.connector.kafka.source.KafkaSource;
import org.apache.flink.connector.kafka.source.enumerator.initializer.OffsetsInitializer;
import org.apache.flink.streaming.api.environment.StreamExecutionEnvironment;
import org.postgresql.xa.PGXADataSource;

/** Loads a topic of JSON records with Flink's exactly-once JDBC sink. Usage: LoadPayments BROKERS TOPIC JDBC_URL */
public class LoadPayments {
    public static class Payment {
        public long id, cents;
        public String account, merchant, currency, note;
        public double rate;
        public boolean approved;
    }

    static class Json extends AbstractDeserializationSchema<Payment> {
        private static final ObjectMapper MAPPER = new ObjectMapper();

        @Override
        public Payment deserialize(byte[] value) throws IOException {
            return MAPPER.readValue(value, Payment.class);
        }
    }

    public static void main(String[] args) throws Exception {
        var flink = StreamExecutionEnvironment.createLocalEnvironment(1).enableCheckpointing(1000);
        flink.getConfig().enableObjectReuse();
        var payments = KafkaSource.<Payment>builder()
            .setBootstrapServers(args[0])
            .setTopics(args[1])
            .setProperty("isolation.level", "read_committed")
            .setBounded(OffsetsInitializer.latest())
            .setValueOnlyDeserializer(new Json())
            .build();
        flink.fromSource(payments, WatermarkStrategy.noWatermarks(), "payments").sinkTo(sink(args[2]));
        flink.execute();
    }

    private static JdbcSink<Payment> sink(String url) {
        // XA requires that batches are not retried. PostgreSQL requires a connection per transaction.
        var batches = JdbcExecutionOptions.builder().withBatchSize(5000).withMaxRetries(0).build();
        var xa = JdbcExactlyOnceOptions.builder().withTransactionPerConnection(true).build();
        return JdbcSink.<Payment>builder()
            .withExecutionOptions(batches)
            .withQueryStatement("INSERT INTO payments VALUES (?, ?, ?, ?, ?, ?, ?, ?)", LoadPayments::bind)
            .buildExactlyOnce(xa, () -> dataSource(url));
    }

    private static PGXADataSource dataSource(String url) {
        var source = new PGXADataSource();
        source.setUrl(url);
        source.setReWriteBatchedInserts(true);
        return source;
    }

    private static void bind(PreparedStatement insert, Payment payment) throws SQLException {
        insert.setLong(1, payment.id);
        insert.setString(2, payment.account);
        insert.setString(3, payment.merchant);
        insert.setLong(4, payment.cents);
        insert.setString(5, payment.currency);
        insert.setDouble(6, payment.rate);
        insert.setBoolean(7, payment.approved);
        insert.setString(8, payment.note);
    }
}
