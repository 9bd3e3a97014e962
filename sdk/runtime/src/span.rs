//! The `tracing` span of a job, and how it reaches the job's tasks and threads.

use ratified_protocol::ClientName;
use tracing::{Dispatch, Instrument as _, Span, instrument::WithSubscriber as _};

pub(crate) const JOB_TARGET: &str = "ratified_runtime::job";
const NAME: &str = "job";

/// The layer that prints warnings for a program without a subscriber. `warnings.rs` implements it.
pub(crate) struct Stderr;

/// Runs `work` in a job's span, whose parent is the span of the first poll.
pub(crate) async fn in_job_span<F: Future>(name: ClientName, work: F) -> F::Output {
    // The span has the level ERROR, because a filter that shows only warnings would otherwise drop the job's name.
    let span = if Dispatch::default().is::<Stderr>() {
        // A parent would be released through the thread's subscriber, which is another one once the job has ended.
        tracing::error_span!(target: JOB_TARGET, parent: None, NAME, %name)
    } else {
        tracing::error_span!(target: JOB_TARGET, NAME, %name)
    };
    work.instrument(span).await
}

/// A task that outlives its caller must not keep any other span open, such as that of the request which opened a sink.
pub(crate) fn current_job_span() -> Span {
    let span = Span::current();
    let is_job = span.metadata().is_some_and(|metadata| metadata.name() == NAME && metadata.target() == JOB_TARGET);
    if is_job { span } else { Span::none() }
}

/// Gives a future the present job's span and `tracing` subscriber. Use it for each task that a connector spawns.
pub fn traced<F: Future>(work: F) -> impl Future<Output = F::Output> {
    work.instrument(current_job_span()).with_current_subscriber()
}

/// Like [`traced`], for a function that runs on another thread.
pub fn traced_blocking<T>(work: impl FnOnce() -> T) -> impl FnOnce() -> T {
    let subscriber = Dispatch::default();
    let span = current_job_span();
    move || tracing::dispatcher::with_default(&subscriber, || span.in_scope(work))
}
