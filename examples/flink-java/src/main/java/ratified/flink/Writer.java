package ratified.flink;

import java.io.IOException;
import java.io.InterruptedIOException;
import java.time.Duration;
import java.util.Collection;
import java.util.List;
import org.apache.flink.api.common.operators.ProcessingTimeService;
import org.apache.flink.api.connector.sink2.CommittingSinkWriter;
import org.apache.flink.api.connector.sink2.StatefulSinkWriter;
import org.apache.flink.api.connector.sink2.WriterInitContext;
import org.slf4j.Logger;
import org.slf4j.LoggerFactory;

/** Stages rows, and prepares them at the barrier. Everything runs on the task's own thread. */
final class Writer<T> implements StatefulSinkWriter<T, String>, CommittingSinkWriter<T, Handle> {
    private static final Logger LOG = LoggerFactory.getLogger(Writer.class);
    /** How long a request is retried. The task then fails, and Flink's dashboard shows which URL did not respond. */
    private static final Duration RETRY_TIMEOUT = Duration.ofMinutes(2);
    /** How long a request is retried while the writer closes. */
    private static final Duration CLOSE_RETRY_TIMEOUT = Duration.ofSeconds(2);

    private final Coordinator coordinator;
    private final Target<T> target;
    private final Duration openTimeout;
    private final ProcessingTimeService timers;
    private final String job;
    private final Takeover takeover;
    private final Takeover.Client client;
    private long lastCheckpoint;
    private String txnId;
    private Target.Staged<T> staged;

    /** @param stores the writer states in the restored checkpoint, each of which identifies the coordinator's store */
    Writer(RatifiedSink<T> sink, WriterInitContext context, Collection<String> stores) throws IOException {
        coordinator = new Coordinator(sink.coordinator(), sink.tokenFile(), RETRY_TIMEOUT);
        target = sink.target();
        openTimeout = sink.openTimeout();
        timers = context.getProcessingTimeService();
        job = context.getJobInfo().getJobId().toString();
        lastCheckpoint = context.getRestoredCheckpointId().orElse(0);
        stores.stream().findFirst().ifPresent(coordinator::setStoreIdentity);
        takeover = new Takeover(coordinator, target, sink.name(), context);
        try {
            client = takeover.run();
        } catch (Rejection rejection) {
            throw rejection.toWriterFailure(job);
        } catch (InterruptedException e) {
            throw new InterruptedIOException("cancelled while taking over");
        }
        scheduleKeepAlive();
    }

    /** The first row after a checkpoint begins a transaction, so an interval without rows has none. */
    @Override public void write(T row, Context context) throws IOException, InterruptedException {
        if (staged == null) {
            txnId = client.ids().next();
            // Begin first, so that the coordinator knows the id of any staged data.
            callCoordinator(() -> coordinator.begin(client.name(), txnId, client.epoch(), openTimeout, job));
            staged = target.stage(client.name(), txnId);
        }
        staged.write(row);
    }

    /** Does nothing, because {@link #prepareCommit} makes the rows durable at the barrier. */
    @Override public void flush(boolean endOfInput) {}

    @Override public Collection<Handle> prepareCommit() throws IOException, InterruptedException {
        if (staged == null) return List.of();
        Handle handle = new Handle(client.name(), txnId, staged.seal());
        // Flink does not pass the checkpoint id here, so use the lowest id that it can have. That is equivalent,
        // because no checkpoint between the last one seen and this one can complete.
        callCoordinator(() -> coordinator.prepare(handle, client.epoch(), lastCheckpoint + 1));
        staged = null;
        return List.of(handle);
    }

    /** Saves the identity of the coordinator's store, so that a restored job detects another store or an older copy. */
    @Override public List<String> snapshotState(long checkpoint) throws IOException {
        try {
            takeover.checkHandlesRestored();
        } catch (InterruptedException e) {
            throw new InterruptedIOException("cancelled in a checkpoint");
        }
        lastCheckpoint = checkpoint;
        return List.of(coordinator.storeIdentity());
    }

    private void scheduleKeepAlive() {
        timers.registerTimer(timers.getCurrentProcessingTime() + openTimeout.toMillis() / 3, now -> keepAlive());
    }

    private void keepAlive() throws IOException, InterruptedException {
        if (staged != null) callCoordinator(() -> coordinator.keepAlive(client.name(), txnId, client.epoch()));
        scheduleKeepAlive();
    }

    private interface Call {
        void run() throws IOException, InterruptedException;
    }

    /** Runs a call to the coordinator, and turns a rejection that a restart cannot fix into a {@link StopJob}. */
    private void callCoordinator(Call call) throws IOException, InterruptedException {
        try {
            call.run();
        } catch (Rejection rejection) {
            throw rejection.toWriterFailure(job);
        }
    }

    /** Aborts the open transaction, which no checkpoint covers. If that fails, the client's next owner aborts it. */
    @Override public void close() throws IOException {
        if (staged == null) return;
        staged.close();
        coordinator.setRetryTimeout(CLOSE_RETRY_TIMEOUT);
        try {
            coordinator.abort(client.name(), txnId, client.epoch());
            target.remove(client.name(), txnId);
            coordinator.ack(client.name(), txnId, "ABORTED");
        } catch (IOException | InterruptedException e) {
            LOG.info("{} of {} is left to the next owner: {}", txnId, client.name(), e.toString());
        }
    }
}
