package ratified.flink;

import java.io.IOException;
import java.lang.management.ManagementFactory;
import java.util.ArrayList;
import java.util.Comparator;
import java.util.List;
import java.util.OptionalLong;
import org.apache.flink.api.common.TaskInfo;
import org.apache.flink.api.connector.sink2.InitContext;
import org.apache.flink.shaded.jackson2.com.fasterxml.jackson.databind.JsonNode;
import org.slf4j.Logger;
import org.slf4j.LoggerFactory;

/**
 * The recovery that a subtask runs before it writes. It checks that the job may start from its checkpoint, fences the
 * previous owners, checks again, and finishes their transactions. The first check keeps a rejected job from fencing a
 * healthy one. The second covers commits made in between.
 *
 * <p>A <i>client</i> is a named writer, like a {@code transactional.id} in Kafka. The clients of a sink are named
 * {@code <sink>.<slot>}. With parallelism P, subtask i writes with slot i, and owns every slot that equals i modulo P.
 * Each slot that is left from a higher parallelism therefore has exactly one owner.
 */
final class Takeover {
    private static final Logger LOG = LoggerFactory.getLogger(Takeover.class);

    private final Coordinator coordinator;
    private final Target<?> target;
    private final String sink;
    private final String job;
    private final String owner;
    private final int subtask;
    private final int parallelism;
    private final OptionalLong restored;
    /** The prepared transactions that the restored checkpoint covers. Flink should commit them from its state. */
    private final List<Handle> awaitingCommit = new ArrayList<>();

    /** A client that this subtask has opened. */
    record Client(String name, long epoch, TxnIds ids) {}

    Takeover(Coordinator coordinator, Target<?> target, String sink, InitContext context) {
        TaskInfo task = context.getTaskInfo();
        this.coordinator = coordinator;
        this.target = target;
        this.sink = sink;
        job = context.getJobInfo().getJobId().toString();
        subtask = task.getIndexOfThisSubtask();
        parallelism = task.getNumberOfParallelSubtasks();
        restored = context.getRestoredCheckpointId();
        String text = ownerPrefix(job) + "subtask " + subtask + "/" + parallelism + " attempt " + task.getAttemptNumber() + " process "
                + ManagementFactory.getRuntimeMXBean().getName();
        owner = text.substring(0, Math.min(text.length(), 250));
    }

    /** Returns the prefix of the owner description that all subtasks and attempts of a job share. */
    static String ownerPrefix(String job) { return "job " + job + " "; }

    /** Runs the recovery, and returns the client that this subtask writes with. */
    Client run() throws IOException, InterruptedException {
        checkBeforeFencing();
        List<Client> owned = new ArrayList<>(List.of(open(sink + "." + subtask)));
        List<JsonNode> clients = coordinator.clients(sink);
        for (JsonNode client : clients) {
            String name = client.path("clientName").asText();
            long slot = Long.parseLong(name.substring(sink.length() + 1));
            if (slot % parallelism == subtask && slot != subtask && !client.path("forgotten").asBoolean()) owned.add(open(name));
        }
        for (JsonNode client : clients) rejectRewind(client.path("clientName").asText(), client.path("lastCommitted"));
        for (Client client : owned) {
            finish(client);
            removeAborted(client.name);
        }
        return owned.get(0);
    }

    /** Checks all clients of the sink, so that no subtask fences while another one rejects the start. */
    private void checkBeforeFencing() throws IOException, InterruptedException {
        // The restored store identity is for open to verify. These reads must not replace it.
        String restoredStore = coordinator.storeIdentity();
        coordinator.setStoreIdentity(null);
        if (restored.isEmpty()) {
            for (JsonNode client : coordinator.clients(sink)) {
                String name = client.path("clientName").asText();
                rejectRewind(name, client.path("lastCommitted"));
                if (client.path("counts").path("PREPARED").asLong() == 0) continue;
                for (JsonNode txn : coordinator.unfinished(name)) {
                    if (txn.path("state").asText().equals("PREPARED")) rejectIfPreparedByOtherJob(name, txn);
                }
            }
        }
        // List the clients last. A transaction that was no longer prepared above then appears as a commit here.
        for (JsonNode client : coordinator.clients(sink)) rejectRewind(client.path("clientName").asText(), client.path("lastCommitted"));
        coordinator.setStoreIdentity(restoredStore);
    }

    private Client open(String name) throws IOException, InterruptedException {
        JsonNode opened;
        try {
            // Create the client only if no store is known yet. Otherwise a missing client can mean a lost store.
            opened = coordinator.open(name, owner, coordinator.storeIdentity() == null);
        } catch (Rejection rejection) {
            // If the sink has other clients, the store is intact, and a higher parallelism needs a new one.
            if (!rejection.code.equals("CLIENT_NOT_FOUND") || coordinator.clients(sink).isEmpty()) throw rejection;
            opened = coordinator.open(name, owner, true);
        }
        TxnIds ids = new TxnIds();
        ids.advancePast(opened.path("newestTxnId").asText(""));
        ids.advancePast(opened.path("evictedThrough").asText(""));
        return new Client(name, opened.get("epoch").asLong(), ids);
    }

    /**
     * Stops the job if a commit is newer than the restored checkpoint, because the rows in between would be duplicated.
     */
    private void rejectRewind(String client, JsonNode lastCommitted) throws StopJob {
        if (!lastCommitted.hasNonNull("txnId")) return;
        long committed = lastCommitted.path("checkpointId").asLong();
        if (restored.isEmpty()) {
            throw new StopJob("the job starts without a checkpoint, but " + client + " has committed up to checkpoint " + committed
                    + ": those rows would be written twice. Restore the newest checkpoint, or rename the sink to start over");
        }
        if (committed > restored.getAsLong()) {
            throw new StopJob("the job restores checkpoint " + restored.getAsLong() + ", but " + client + " has committed up to checkpoint "
                    + committed + ": the rows in between would be written twice. Restore the newest checkpoint");
        }
    }

    /** Applies the client's decided transactions, and aborts the prepared ones that the checkpoint does not cover. */
    private void finish(Client client) throws IOException, InterruptedException {
        // Newest first, so that no older transaction has been aborted if an abort turns out to be too late.
        Comparator<JsonNode> byId = Comparator.comparing(txn -> txn.path("txnId").asText());
        for (JsonNode txn : coordinator.unfinished(client.name).stream().sorted(byId.reversed()).toList()) {
            String txnId = txn.path("txnId").asText();
            switch (txn.path("state").asText()) {
                case "COMMITTING" -> {
                    target.show(coordinator.handle(client.name, txnId));
                    coordinator.ack(client.name, txnId, "COMMITTED");
                }
                case "ABORTING" -> applyAbort(client.name, txnId);
                case "PREPARED" -> {
                    if (isInCheckpoint(client.name, txn)) {
                        awaitingCommit.add(coordinator.handle(client.name, txnId));
                    } else {
                        coordinator.abort(client.name, txnId, client.epoch);
                        applyAbort(client.name, txnId);
                    }
                }
                default -> LOG.warn("{} of {} is {}", txnId, client.name, txn.path("state").asText());
            }
        }
    }

    /**
     * Returns whether the restored checkpoint covers a prepared transaction. If so, the subtask that restores its
     * handle commits it. Otherwise the source reads its rows again.
     */
    private boolean isInCheckpoint(String client, JsonNode prepared) throws StopJob {
        if (restored.isPresent()) return prepared.path("checkpointId").asLong() <= restored.getAsLong();
        rejectIfPreparedByOtherJob(client, prepared);
        return false;
    }

    /** Before its first checkpoint a job restarts without state, and may abort only what it prepared itself. */
    private void rejectIfPreparedByOtherJob(String client, JsonNode prepared) throws StopJob {
        if (!prepared.path("labels").path("job").asText().equals(job)) {
            throw new StopJob("the job starts without a checkpoint, but " + client + " has a transaction that another job has prepared, "
                    + prepared.path("txnId").asText() + ": restore a checkpoint of that job, or resolve the transaction");
        }
    }

    private void applyAbort(String client, String txnId) throws IOException, InterruptedException {
        target.remove(client, txnId);
        coordinator.ack(client, txnId, "ABORTED");
    }

    /**
     * Removes data that a fenced owner staged after the abort. Data stays unless its transaction is known to be
     * aborted.
     */
    private void removeAborted(String client) throws IOException, InterruptedException {
        for (String txnId : target.staged(client)) {
            if (coordinator.state(client, txnId).equals("ABORTED")) target.remove(client, txnId);
        }
    }

    /**
     * Detects a restore without this sink's state. By the first barrier, all tasks have committed their restored
     * handles. A covered transaction that is still prepared therefore had no handle in the restored state.
     */
    void checkHandlesRestored() throws IOException, InterruptedException {
        for (Handle handle : awaitingCommit) {
            if (!coordinator.state(handle.client(), handle.txnId()).equals("PREPARED")) continue;
            if (!target.isVisible(handle)) {
                throw new StopJob("checkpoint " + restored.getAsLong() + " covers the rows of " + handle.txnId() + " of " + handle.client()
                        + ", but the state of the sink was not restored with it: commit the transaction (ratify resolve), or they are lost");
            }
            // The rows are published, so the commit happened after the backup that the coordinator was restored from.
            coordinator.commit(handle);
            coordinator.ack(handle.client(), handle.txnId(), "COMMITTED");
        }
        awaitingCommit.clear();
    }
}
