package ratified.flink;

import java.io.IOException;
import java.util.Set;
import org.apache.flink.shaded.jackson2.com.fasterxml.jackson.databind.JsonNode;

/** The coordinator has definitely rejected a request. Callers must inspect the error code, never the message. */
final class Rejection extends IOException {
    private static final long serialVersionUID = 1;
    private static final Set<String> NOT_FOUND_CODES = Set.of("TXN_NOT_FOUND", "OUTCOME_EXPIRED", "CLIENT_NOT_FOUND");
    private static final Set<String> STORE_MISMATCH_CODES = Set.of("STORE_CHANGED", "EPOCH_UNKNOWN");

    final String code;
    private final boolean isFenced;
    private final String owner;

    Rejection(String call, JsonNode problem) {
        super(call + ": " + problem.path("code").asText() + ", " + problem.path("detail").asText());
        code = problem.path("code").asText();
        isFenced = code.equals("FENCED") || problem.path("txn").path("endReason").asText().equals("FENCED");
        owner = problem.path("owner").asText();
    }

    /**
     * Returns whether the coordinator has no outcome for the transaction, because it never had one or it has expired.
     */
    boolean isNotFound() { return NOT_FOUND_CODES.contains(code); }

    /**
     * Returns the exception to throw when the commit of a completed checkpoint is rejected. Flink will not read those
     * rows again, so a commit that can never succeed stops the job for an operator to investigate.
     */
    IOException toCommitFailure() {
        return isNotFound() || STORE_MISMATCH_CODES.contains(code) || code.equals("OUTCOME_ABORTED")
                ? new StopJob("a completed checkpoint has a transaction that cannot be committed: " + getMessage())
                : this;
    }

    /**
     * Returns the exception to throw when a writer's request is rejected.
     *
     * <p>The job stops if another job has fenced it, or if the coordinator has lost its state. A restart from the last
     * checkpoint fixes any other error, such as a transaction that was aborted while it was open. That includes being
     * fenced by a late attempt of the same job, because the next attempt fences that one in turn.
     */
    IOException toWriterFailure(String job) {
        boolean isStateLost = isNotFound() || STORE_MISMATCH_CODES.contains(code);
        return isStateLost || isFenced && !owner.startsWith(Takeover.ownerPrefix(job))
                ? new StopJob("this job can no longer write: " + getMessage() + (isFenced ? "; the owner is " + owner : ""))
                : this;
    }
}
