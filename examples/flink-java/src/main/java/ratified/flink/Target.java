package ratified.flink;

import java.io.Closeable;
import java.io.IOException;
import java.io.Serializable;
import java.util.List;

/**
 * The storage behind a {@link RatifiedSink}. Every method must be idempotent, even if two processes call it at once,
 * because a new task repeats the work of one that was killed or became unreachable.
 */
public interface Target<T> extends Serializable {
    /** Starts to stage the rows of one transaction. Readers must not see them yet. */
    Staged<T> stage(String client, String txnId) throws IOException;

    /**
     * Returns whether a transaction is published. This must check the published data, because missing staged data
     * proves nothing.
     */
    boolean isVisible(Handle handle) throws IOException;

    /** Publishes a transaction unless it is already published. Throws {@link StopJob} if its staged data is missing. */
    void show(Handle handle) throws IOException;

    /** Removes the staged data of a transaction, if there is any. It never removes published data. */
    void remove(String client, String txnId) throws IOException;

    /** Returns the ids of the client's transactions that have staged data. */
    List<String> staged(String client) throws IOException;

    /** The staged rows of one transaction. */
    interface Staged<T> extends Closeable {
        void write(T row) throws IOException;

        /**
         * Makes the rows durable without publishing them. Returns a <i>seal</i>: a text of at most 64 KiB with which
         * {@link Target#show} identifies them. The coordinator stores it too.
         */
        String seal() throws IOException;
    }
}
