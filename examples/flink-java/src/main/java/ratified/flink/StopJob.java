package ratified.flink;

import java.io.IOException;
import org.apache.flink.runtime.throwable.ThrowableAnnotation;
import org.apache.flink.runtime.throwable.ThrowableType;

/** Fails the job without a restart. Continuing would lose or duplicate rows, and a restart would hit the same error. */
@ThrowableAnnotation(ThrowableType.NonRecoverableError)
public final class StopJob extends IOException {
    private static final long serialVersionUID = 1;

    public StopJob(String message) { super(message); }
}
