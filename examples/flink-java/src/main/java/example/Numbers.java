package example;

import java.nio.file.Files;
import java.nio.file.Path;
import java.time.Duration;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.TimeUnit;
import org.apache.flink.api.common.eventtime.WatermarkStrategy;
import org.apache.flink.api.common.serialization.SimpleStringEncoder;
import org.apache.flink.api.common.typeinfo.Types;
import org.apache.flink.api.connector.source.lib.NumberSequenceSource.NumberSequenceSplit;
import org.apache.flink.api.connector.source.util.ratelimit.RateLimiterStrategy;
import org.apache.flink.configuration.CheckpointingOptions;
import org.apache.flink.configuration.Configuration;
import org.apache.flink.configuration.ExternalizedCheckpointRetention;
import org.apache.flink.configuration.StateRecoveryOptions;
import org.apache.flink.connector.datagen.source.DataGeneratorSource;
import org.apache.flink.connector.datagen.source.GeneratorFunction;
import org.apache.flink.streaming.api.environment.StreamExecutionEnvironment;
import org.apache.flink.util.ParameterTool;
import ratified.flink.FileTarget;
import ratified.flink.RatifiedSink;

/** A job that writes consecutive numbers, one per line, so that lost and duplicated rows are easy to detect. */
public final class Numbers {
    public static void main(String[] args) throws Exception {
        ParameterTool p = ParameterTool.fromArgs(args);
        Configuration configuration = new Configuration();
        if (p.has("restore")) configuration.set(StateRecoveryOptions.SAVEPOINT_PATH, p.get("restore"));
        if (p.has("checkpoints")) {
            configuration.set(CheckpointingOptions.CHECKPOINTS_DIRECTORY, p.get("checkpoints"));
            configuration.set(CheckpointingOptions.EXTERNALIZED_CHECKPOINT_RETENTION, ExternalizedCheckpointRetention.RETAIN_ON_CANCELLATION);
        }
        StreamExecutionEnvironment env = StreamExecutionEnvironment.getExecutionEnvironment(configuration);
        env.setParallelism(p.getInt("parallelism", 2));
        env.enableCheckpointing(p.getLong("checkpoint-ms", 1000));

        GeneratorFunction<Long, String> line = String::valueOf;
        var numbers = new DataGeneratorSource<>(line, p.getLong("count", 10_000), rateLimitWhileExists(p.get("slow-while", "")), Types.STRING);

        var target = new FileTarget<>(p.getRequired("out"), new SimpleStringEncoder<String>());
        var sink = new RatifiedSink<>(p.get("coordinator", "http://127.0.0.1:7117"), p.get("token-file"), p.get("name", "numbers"), target,
                Duration.ofMinutes(10));

        env.fromSource(numbers, WatermarkStrategy.noWatermarks(), "numbers").uid("numbers").rebalance().sinkTo(sink).uid("sink").name("sink");
        env.execute("numbers");
    }

    /** Limits each source subtask to one row per 10 ms while the file exists, which leaves time to inject a fault. */
    private static RateLimiterStrategy<NumberSequenceSplit> rateLimitWhileExists(String file) {
        return parallelism -> rows -> !file.isEmpty() && Files.exists(Path.of(file))
                ? CompletableFuture.runAsync(() -> {}, CompletableFuture.delayedExecutor(10, TimeUnit.MILLISECONDS))
                : CompletableFuture.completedFuture(null);
    }
}
