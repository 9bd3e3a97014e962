//! Forwards librdkafka's log lines, statistics and errors to `tracing`, and closes Kafka clients in the background.

use std::{
    ops::Deref,
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering::Relaxed},
    },
    thread,
    time::Duration,
};

use rdkafka::{
    ClientContext, Statistics,
    config::RDKafkaLogLevel,
    consumer::ConsumerContext,
    error::{KafkaError, RDKafkaErrorCode as Code},
};

use crate::failure::{code_of, error_text};

/// The default client context. It logs most events at debug level, because the calls that fail report them better.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct Events;

impl ClientContext for Events {
    fn log(&self, _: RDKafkaLogLevel, what: &str, message: &str) {
        tracing::debug!(target: "librdkafka", what, message);
    }

    fn stats(&self, statistics: Statistics) {
        tracing::info!(target: "librdkafka", ?statistics);
    }

    fn error(&self, error: KafkaError, reason: &str) {
        let text = error_text(&error);
        // These errors need a warning, because the calls that they break report only a timeout.
        if matches!(code_of(&error), Some(Code::Authentication | Code::SSL | Code::Resolve)) {
            tracing::warn!(target: "librdkafka", error = text, reason, "cannot connect to the Kafka brokers");
        } else {
            tracing::debug!(target: "librdkafka", error = text, reason);
        }
    }
}

impl ConsumerContext for Events {}

const CLOSE_STEP: Duration = Duration::from_millis(5);
const CLOSE_STEPS: usize = 200;

/// The number of clients whose threads have not ended yet.
static CLOSING: AtomicUsize = AtomicUsize::new(0);

struct Closing;

impl Drop for Closing {
    fn drop(&mut self) {
        CLOSING.fetch_sub(1, Relaxed);
    }
}

/// A Kafka client that closes on a separate thread, because closing waits for librdkafka's threads to end.
pub(crate) struct AutoClose<T: Send + Sync + 'static> {
    client: Arc<T>,
    /// Fields are dropped in order, so this reference outlives `client`.
    _last: LastReference<T>,
}

impl<T: Send + Sync + 'static> AutoClose<T> {
    pub(crate) fn new(client: Arc<T>) -> Self {
        Self { _last: LastReference(Some(client.clone())), client }
    }
}

impl<T: Send + Sync + 'static> Deref for AutoClose<T> {
    type Target = Arc<T>;

    fn deref(&self) -> &Arc<T> {
        &self.client
    }
}

struct LastReference<T: Send + Sync + 'static>(Option<Arc<T>>);

impl<T: Send + Sync + 'static> Drop for LastReference<T> {
    fn drop(&mut self) {
        close(self.0.take());
    }
}

pub(crate) fn close<T: Send + 'static>(client: T) {
    CLOSING.fetch_add(1, Relaxed);
    let closing = (client, Closing);
    // If no thread can be spawned, the closure is dropped, which closes the client on this thread.
    let _ = thread::Builder::new().name("ratified-kafka-close".to_owned()).spawn(move || drop(closing));
}

/// Waits briefly until the threads of closed clients have ended, so that those of new ones do not add to them.
pub(crate) async fn until_closed() {
    for _ in (0..CLOSE_STEPS).take_while(|_| CLOSING.load(Relaxed) > 0) {
        tokio::time::sleep(CLOSE_STEP).await;
    }
}
