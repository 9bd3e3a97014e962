package ratified.flink;

import java.io.IOException;
import java.net.URI;
import java.net.http.HttpClient;
import java.net.http.HttpRequest;
import java.net.http.HttpResponse;
import java.nio.charset.StandardCharsets;
import java.nio.file.Files;
import java.nio.file.Path;
import java.time.Duration;
import java.util.ArrayList;
import java.util.Base64;
import java.util.List;
import java.util.Map;
import java.util.UUID;
import java.util.concurrent.ThreadLocalRandom;
import java.util.function.Predicate;
import org.apache.flink.shaded.jackson2.com.fasterxml.jackson.databind.JsonNode;
import org.apache.flink.shaded.jackson2.com.fasterxml.jackson.databind.ObjectMapper;
import org.slf4j.Logger;
import org.slf4j.LoggerFactory;

/**
 * An HTTP client for the coordinator, with the calls of protocol v1 that a sink needs. In this protocol, a
 * <i>client</i> is a named writer of transactions, like a {@code transactional.id} in Kafka.
 *
 * <p>Every call is idempotent. A lost response, a coordinator that is down or loading, and an error from a proxy are
 * therefore all handled by a retry. A definite rejection throws a {@link Rejection}.
 *
 * <p>An instance is not thread-safe. It has its own connection, which lives as long as the instance.
 */
final class Coordinator {
    private static final Logger LOG = LoggerFactory.getLogger(Coordinator.class);
    private static final ObjectMapper JSON = new ObjectMapper();
    private static final Duration REQUEST_TIMEOUT = Duration.ofSeconds(10);
    private static final long MAX_BACKOFF_MS = 2_000;

    private final HttpClient http = HttpClient.newBuilder().version(HttpClient.Version.HTTP_1_1)
            .connectTimeout(Duration.ofSeconds(2)).proxy(HttpClient.Builder.NO_PROXY).build();
    private final String[] urls;
    private final String tokenFile;
    private Duration retryTimeout;
    private int urlIndex;
    private String storeIdentity;

    /** @param retryTimeout how long to retry a call that gets no response; an interrupt ends retries at any time */
    Coordinator(String urls, String tokenFile, Duration retryTimeout) {
        this.urls = urls.split("/*,|/*$");
        this.tokenFile = tokenFile;
        this.retryTimeout = retryTimeout;
    }

    void setRetryTimeout(Duration retryTimeout) { this.retryTimeout = retryTimeout; }

    /**
     * Returns the store id and the load number from the latest response, or null before the first. The load number
     * grows each time that a coordinator loads the store.
     */
    String storeIdentity() { return storeIdentity; }

    /**
     * Sets the store identity that requests carry. The coordinator rejects them if it has another store, or an older
     * copy of this one.
     */
    void setStoreIdentity(String storeIdentity) { this.storeIdentity = storeIdentity; }

    /** Increments the client's epoch. This fences its previous owner, and aborts that owner's OPEN transactions. */
    JsonNode open(String client, String owner, boolean create) throws IOException, InterruptedException {
        Map<String, ?> body = Map.of("incarnation", UUID.randomUUID().toString(), "owner", owner, "create", create);
        return call("POST", "/v1/clients/" + client + "/open", body, json -> json.has("epoch"));
    }

    /** Lists the clients named {@code <sink>.<number>}. */
    List<JsonNode> clients(String sink) throws IOException, InterruptedException { return list("/v1/clients?sink=" + sink); }

    /** Lists the client's transactions that are not yet COMMITTED or ABORTED. */
    List<JsonNode> unfinished(String client) throws IOException, InterruptedException { return list("/v1/txns?client=" + client); }

    void begin(String client, String txnId, long epoch, Duration timeout, String job) throws IOException, InterruptedException {
        txn("PUT", client, txnId, "", Map.of("epoch", epoch, "timeoutMs", timeout.toMillis(), "requirePrepare", true,
                "participants", List.of(client), "labels", Map.of("job", job)));
    }

    void keepAlive(String client, String txnId, long epoch) throws IOException, InterruptedException {
        txn("POST", client, txnId, "/keep-alive", Map.of("epoch", epoch));
    }

    void prepare(Handle handle, long epoch, long checkpoint) throws IOException, InterruptedException {
        String payload = Base64.getEncoder().encodeToString(handle.seal().getBytes(StandardCharsets.UTF_8));
        txn("POST", handle.client(), handle.txnId(), "/prepare", Map.of("epoch", epoch, "checkpointId", checkpoint, "payload", payload));
    }

    /** Commits without an epoch, because any process with the handle of a completed checkpoint may commit it. */
    JsonNode commit(Handle handle) throws IOException, InterruptedException {
        return txn("POST", handle.client(), handle.txnId(), "/commit", Map.of());
    }

    void abort(String client, String txnId, long epoch) throws IOException, InterruptedException {
        txn("POST", client, txnId, "/abort", Map.of("epoch", epoch));
    }

    /** Acknowledges that the outcome is applied to the storage. An expired outcome needs no acknowledgement. */
    void ack(String client, String txnId, String outcome) throws IOException, InterruptedException {
        try {
            txn("POST", client, txnId, "/participants/" + client + "/ack", Map.of("outcome", outcome));
        } catch (Rejection rejection) {
            if (!rejection.code.equals("OUTCOME_EXPIRED")) throw rejection;
        }
    }

    /** Rebuilds the handle of a prepared or decided transaction. The coordinator stores its seal as the payload. */
    Handle handle(String client, String txnId) throws IOException, InterruptedException {
        String payload = txn("GET", client, txnId, "", null).path("payload").asText();
        return new Handle(client, txnId, new String(Base64.getDecoder().decode(payload), StandardCharsets.UTF_8));
    }

    /** Returns the transaction's state, or an empty string if the coordinator has no record of it. */
    String state(String client, String txnId) throws IOException, InterruptedException {
        try {
            return txn("GET", client, txnId, "", null).path("state").asText();
        } catch (Rejection rejection) {
            if (!rejection.isNotFound()) throw rejection;
            return "";
        }
    }

    private JsonNode txn(String method, String client, String txnId, String suffix, Map<String, ?> body) throws IOException, InterruptedException {
        return call(method, "/v1/clients/" + client + "/txns/" + txnId + suffix, body, json -> json.path("txnId").asText().equals(txnId));
    }

    private List<JsonNode> list(String path) throws IOException, InterruptedException {
        List<JsonNode> items = new ArrayList<>();
        for (String page = ""; ; ) {
            JsonNode json = call("GET", path + "&pageSize=1000" + page, null, one -> one.has("items"));
            // The token's permissions hide part of the list. A hidden item could be the reason that the job must stop.
            if (json.has("visible")) throw new IOException("the token lacks permission to list all of " + path + "; grant it write on <sink>.*");
            json.get("items").forEach(items::add);
            if (!json.hasNonNull("nextPageToken")) return items;
            page = "&pageToken=" + json.get("nextPageToken").asText();
        }
    }

    /** Sends a request, and retries it on the next URL until it gets a definite response or the timeout passes. */
    private JsonNode call(String method, String path, Map<String, ?> body, Predicate<JsonNode> isExpected)
            throws IOException, InterruptedException {
        long start = System.nanoTime();
        for (int attempt = 1; ; attempt++) {
            String failure;
            try {
                HttpResponse<String> response = http.send(request(method, path, body), HttpResponse.BodyHandlers.ofString());
                JsonNode json = parseResponse(method + " " + path, response, isExpected);
                if (json != null) return json;
                failure = response.statusCode() + " " + response.body();
            } catch (Rejection rejection) {
                throw rejection;
            } catch (IOException e) {
                failure = e.toString();
            }
            failure = "no response to " + method + " " + path + " from " + urls[urlIndex] + ": " + failure;
            if (System.nanoTime() - start > retryTimeout.toNanos()) throw new IOException(failure);
            LOG.warn("attempt {}: {}", attempt, failure);
            urlIndex = (urlIndex + 1) % urls.length;
            if (attempt % urls.length == 0) {
                Thread.sleep(ThreadLocalRandom.current().nextLong(Math.min(MAX_BACKOFF_MS, 50L << Math.min(attempt, 10))) + 10);
            }
        }
    }

    private HttpRequest request(String method, String path, Map<String, ?> body) throws IOException {
        HttpRequest.Builder request = HttpRequest.newBuilder(URI.create(urls[urlIndex] + path)).timeout(REQUEST_TIMEOUT)
                .method(method, body == null ? HttpRequest.BodyPublishers.noBody() : HttpRequest.BodyPublishers.ofByteArray(JSON.writeValueAsBytes(body)));
        if (body != null) request.header("Content-Type", "application/json");
        if (storeIdentity != null) request.header("Ratified-Known", storeIdentity);
        // Read the file for each request, because tokens can be rotated while a job runs.
        if (tokenFile != null) request.header("Authorization", "Bearer " + Files.readString(Path.of(tokenFile)).strip());
        return request.build();
    }

    /**
     * Parses a response. Returns null if the request must be retried, because the response is not from the coordinator
     * or has a retryable error.
     */
    private JsonNode parseResponse(String call, HttpResponse<String> response, Predicate<JsonNode> isExpected) throws IOException {
        String store = response.headers().firstValue("Ratified-Store").orElse(null);
        String load = response.headers().firstValue("Ratified-Load").orElse(null);
        if (store == null || load == null) return null;
        JsonNode json = JSON.readTree(response.body());
        if (response.statusCode() / 100 != 2) {
            if (!json.has("code") || json.path("retryable").asBoolean()) return null;
            throw new Rejection(call, json);
        }
        if (!isExpected.test(json)) return null;
        // A list that spans partitions names several loads, so it cannot serve as the store identity.
        if (!store.contains(",")) storeIdentity = store + "." + load;
        return json;
    }
}
