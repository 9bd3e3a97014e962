package ratified.flink;

import java.io.IOException;
import java.time.Duration;
import java.util.Collection;
import org.apache.flink.api.connector.sink2.Committer;
import org.apache.flink.shaded.jackson2.com.fasterxml.jackson.databind.JsonNode;

/**
 * Commits the transactions of a completed checkpoint in three steps: record the decision at the coordinator, publish
 * the rows, and acknowledge. Any process may repeat each step.
 */
final class HandleCommitter implements Committer<Handle> {
    /**
     * Commits retry without limit here, because Flink's own retries have no backoff and run out within milliseconds. No
     * checkpoint completes meanwhile, so Flink's checkpoint timeout bounds the wait.
     */
    private static final Duration UNLIMITED_RETRY_TIMEOUT = Duration.ofDays(10_000);

    private final Coordinator coordinator;
    private final Target<?> target;

    HandleCommitter(RatifiedSink<?> sink) {
        coordinator = new Coordinator(sink.coordinator(), sink.tokenFile(), UNLIMITED_RETRY_TIMEOUT);
        target = sink.target();
    }

    /** After a restart, Flink may pass handles that were committed long ago, to any subtask. */
    @Override public void commit(Collection<CommitRequest<Handle>> requests) throws IOException, InterruptedException {
        for (CommitRequest<Handle> request : requests) {
            Handle handle = request.getCommittable();
            JsonNode decided;
            try {
                decided = coordinator.commit(handle);
            } catch (Rejection rejection) {
                // Rows are published only after a decision to commit. If they are visible, an expired outcome is
                // harmless.
                if (!rejection.code.equals("OUTCOME_EXPIRED") || !target.isVisible(handle)) throw rejection.toCommitFailure();
                request.signalAlreadyCommitted();
                continue;
            }
            // COMMITTED means that the rows were published and acknowledged. A replayed response alone proves only the
            // decision.
            if (decided.path("replayed").asBoolean() && decided.path("state").asText().equals("COMMITTED")) {
                request.signalAlreadyCommitted();
                continue;
            }
            target.show(handle);
            coordinator.ack(handle.client(), handle.txnId(), "COMMITTED");
        }
    }

    @Override public void close() {}
}
