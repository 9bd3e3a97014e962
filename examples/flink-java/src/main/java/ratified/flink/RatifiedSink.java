package ratified.flink;

import java.io.IOException;
import java.nio.charset.StandardCharsets;
import java.time.Duration;
import java.util.Collection;
import java.util.List;
import org.apache.flink.api.connector.sink2.Committer;
import org.apache.flink.api.connector.sink2.CommitterInitContext;
import org.apache.flink.api.connector.sink2.Sink;
import org.apache.flink.api.connector.sink2.SupportsCommitter;
import org.apache.flink.api.connector.sink2.SupportsWriterState;
import org.apache.flink.api.connector.sink2.WriterInitContext;
import org.apache.flink.core.io.SimpleVersionedSerializer;

/**
 * A sink that writes each row exactly once. One transaction holds the rows that one subtask writes between two
 * checkpoints. The target stages and publishes the rows, and the coordinator, {@code ratifyd}, records the outcome.
 *
 * @param coordinator the URL of ratifyd, or several separated by commas
 * @param tokenFile the path of the job's token on each TaskManager, or null if ratifyd requires no authentication
 * @param name the sink's name, which must be unique and stay the same across restarts and job ids
 * @param target the storage that receives the rows
 * @param openTimeout how long ratifyd keeps an unprepared transaction whose writer sends no keep-alive
 */
public record RatifiedSink<T>(String coordinator, String tokenFile, String name, Target<T> target, Duration openTimeout)
        implements Sink<T>, SupportsCommitter<Handle>, SupportsWriterState<T, String> {

    public RatifiedSink {
        if (!name.matches("[A-Za-z0-9][A-Za-z0-9._:@~-]{0,180}")) {
            throw new IllegalArgumentException("invalid sink name '" + name + "'; use 1 to 181 characters of A-Z a-z 0-9 . _ : @ ~ -");
        }
    }

    public RatifiedSink(String coordinator, String name, Target<T> target) {
        this(coordinator, null, name, target, Duration.ofMinutes(10));
    }

    @Override public Writer<T> createWriter(WriterInitContext context) throws IOException {
        return restoreWriter(context, List.of());
    }

    @Override public Writer<T> restoreWriter(WriterInitContext context, Collection<String> stores) throws IOException {
        return new Writer<>(this, context, stores);
    }

    @Override public Committer<Handle> createCommitter(CommitterInitContext context) { return new HandleCommitter(this); }

    @Override public SimpleVersionedSerializer<Handle> getCommittableSerializer() { return Handle.SERIALIZER; }

    @Override public SimpleVersionedSerializer<String> getWriterStateSerializer() {
        return new SimpleVersionedSerializer<>() {
            @Override public int getVersion() { return 1; }
            @Override public byte[] serialize(String store) { return store.getBytes(StandardCharsets.UTF_8); }
            @Override public String deserialize(int version, byte[] bytes) throws IOException {
                if (version != 1) throw new IOException("writer state version " + version + " is not supported; upgrade the sink");
                return new String(bytes, StandardCharsets.UTF_8);
            }
        };
    }
}
