//! Reports each committed position to the program.

use std::{
    collections::HashMap,
    panic::{AssertUnwindSafe, catch_unwind},
    sync::{Arc, Mutex, PoisonError},
};

use ratified_runtime::{SinkError, TxnId, direct::Marker, spi::Positions};
use serde::de::DeserializeOwned;

use crate::{Driver, SqlSink};

impl<D: Driver, R: Send + Sync + 'static> SqlSink<D, R> {
    /// Calls `notify` after each commit, with its position. Other connections can then read the commit's rows.
    /// **A crash can skip the call**, so insert a message that must not be lost into an outbox table, through `db`.
    ///
    /// `P` is the source's position, or the type that you give to `JobSink::commit_position`. A file has a
    /// `FilePosition`, a `PagedSource` a `PagedPosition`, a `StreamSource` a `StreamPosition`, and a Kafka topic a
    /// `KafkaPosition`.
    ///
    /// Here, a channel notifies subscribers, and lets a request wait until the job has reached its write:
    ///
    /// ```no_run
    /// use std::time::Duration;
    /// use ratified::{job::PagedPosition, prelude::*};
    /// use tokio::{sync::watch, time::timeout};
    ///
    /// type Sink = SqlSink<sqlx::PgPool, String>;
    ///
    /// fn with_progress(sink: Sink, progress: watch::Sender<i64>) -> Sink {
    ///     sink.after_commit(move |position: &PagedPosition<i64>| {
    ///         progress.send_replace(position.cursor().copied().unwrap_or(0));
    ///     })
    /// }
    ///
    /// async fn notify_subscribers(mut progress: watch::Receiver<i64>) {
    ///     while progress.changed().await.is_ok() {
    ///         // Read the new rows through the pool, and send them.
    ///     }
    /// }
    ///
    /// /// `event` is the id of the input that the request has written.
    /// async fn until_applied(mut progress: watch::Receiver<i64>, event: i64) -> Result<(), BoxError> {
    ///     timeout(Duration::from_secs(5), progress.wait_for(|reached| *reached >= event)).await??;
    ///     Ok(())
    /// }
    /// ```
    ///
    /// * Only the copy that commits gets the call. With replicas, let requests poll a [`cursor_row`](Self::cursor_row).
    /// * A start does not call it. To wait for input that an earlier process may have applied, read that row first.
    /// * It also follows a commit without output, and one whose response was lost. Of the commands, only `skip` calls
    ///   it.
    /// * Do not collect records for it in the handler, because a rollback can undo some of a transaction's records.
    /// * The job waits for it, so it must not block. A panic is logged, and the job continues.
    /// * Each call adds a callback. The sink must be the first one of `Job::named` or `JobSink::named`.
    #[must_use]
    pub fn after_commit<P, F>(mut self, notify: F) -> Self
    where
        P: DeserializeOwned + Send + 'static,
        F: Fn(&P) + Send + Sync + 'static,
    {
        let notify = Arc::new(notify);
        let rehearsed = notify.clone();
        self.after_commit.rehearsals.push(Box::new(move || {
            if let Ok(position) = P::deserialize(crate::check_handler::Placeholder::default()) {
                rehearsed(&position);
            }
        }));
        self.after_commit.callbacks.push(Box::new(move |positions| {
            let (_, position) = positions.decode::<P>().map_err(|_| {
                let given = std::any::type_name::<P>();
                SinkError::unusable(format!(
                    "after_commit needs the type of the source's position, but takes {given}; correct that parameter"
                ))
            })?;
            let notify = notify.clone();
            Ok(Box::new(move || notify(&position)))
        }));
        self
    }
}

/// A callback with its decoded position.
type Notification = Box<dyn FnOnce() + Send>;
type Prepare = Box<dyn Fn(&Positions) -> Result<Notification, SinkError> + Send + Sync>;

#[derive(Default)]
pub(crate) struct AfterCommit {
    callbacks: Vec<Prepare>,
    /// The same callbacks for `check_handler`, which has no positions.
    rehearsals: Vec<Box<dyn Fn() + Send + Sync>>,
    /// Each client's last commit that returned an error. Only its response may have been lost.
    in_doubt: Mutex<HashMap<String, (TxnId, Vec<Notification>)>>,
}

impl AfterCommit {
    pub(crate) fn is_used(&self) -> bool {
        !self.callbacks.is_empty()
    }

    /// A callback may expect a real position, so its panic is no mistake.
    pub(crate) fn rehearse(&self) {
        for notify in &self.rehearsals {
            let _ = catch_unwind(AssertUnwindSafe(notify));
        }
    }

    /// Runs before the commit, while a wrong type can still stop the job.
    pub(crate) fn prepare(&self, positions: Option<&Positions>) -> Result<Vec<Notification>, SinkError> {
        let Some(positions) = positions else { return Ok(Vec::new()) };
        self.callbacks.iter().map(|prepare| prepare(positions)).collect()
    }

    /// Notifies after a commit. After an error, keeps the notifications under the id that the new marker adds.
    pub(crate) fn finish(&self, notifications: Vec<Notification>, marker: Marker<'_>, has_committed: bool) {
        if has_committed || notifications.is_empty() {
            return send(notifications);
        }
        let earlier = commits_in(marker.previous);
        if let Some(txn) = commits_in(Some(marker.value)).into_iter().find(|txn| !earlier.contains(txn)) {
            let mut in_doubt = self.in_doubt.lock().unwrap_or_else(PoisonError::into_inner);
            in_doubt.insert(marker.key.to_owned(), (txn, notifications));
        }
    }

    /// The job reads the marker after each failed commit, to learn its outcome.
    pub(crate) fn settle(&self, key: &str, marker: Option<&str>) {
        let mut in_doubt = self.in_doubt.lock().unwrap_or_else(PoisonError::into_inner);
        if in_doubt.get(key).is_some_and(|(txn, _)| commits_in(marker).contains(txn))
            && let Some((_, notifications)) = in_doubt.remove(key)
        {
            send(notifications);
        }
    }
}

fn commits_in(marker: Option<&str>) -> Vec<TxnId> {
    marker.and_then(Marker::summary_of).unwrap_or_default().commits
}

fn send(notifications: Vec<Notification>) {
    for notify in notifications {
        if catch_unwind(AssertUnwindSafe(notify)).is_err() {
            tracing::error!("the callback of after_commit panicked; the commit has succeeded, and the job continues");
        }
    }
}
