//! Extends the timeout of the open transaction, and stops the writer early if another process has ended it.

use std::{sync::Arc, time::Duration};

use ratified_protocol::{ClientName, EndReason, Epoch, MaybeKnown, TimeoutMs, TxnId};
use tokio::{sync::watch, time::Instant};

use super::Session;
use crate::commit::{
    error::RuntimeError,
    rules::{KeepAliveResult, interpret_keep_alive},
    task::OwnedTask,
};

pub(crate) struct KeepAlive {
    current: watch::Sender<Option<TxnId>>,
    _task: OwnedTask,
}

struct Renewal {
    client: ClientName,
    epoch: Epoch,
    period: Duration,
    session: Arc<Session>,
}

impl KeepAlive {
    pub(crate) fn start(session: Arc<Session>, client: ClientName, epoch: Epoch, timeout: TimeoutMs) -> Self {
        let (current, receiver) = watch::channel(None);
        let renewal = Renewal { client, epoch, period: timeout.as_duration() / 3, session };
        Self { current, _task: OwnedTask::spawn(renewal.run(receiver)) }
    }

    pub(crate) fn set(&self, id: Option<TxnId>) {
        self.current.send_replace(id);
    }
}

impl Renewal {
    async fn run(self, mut current: watch::Receiver<Option<TxnId>>) {
        loop {
            let open = *current.borrow_and_update();
            let changed = match open {
                None => current.changed().await,
                Some(id) => tokio::select! {
                    // The response means nothing once the transaction is no longer open.
                    biased;
                    changed = current.changed() => changed,
                    () = self.renew_after_a_period(id) => Ok(()),
                },
            };
            if changed.is_err() {
                return;
            }
        }
    }

    async fn renew_after_a_period(&self, id: TxnId) {
        tokio::time::sleep(self.period).await;
        loop {
            let end = Instant::now() + self.period;
            let response = self.session.authority.keep_alive(end, &self.client, id, self.epoch).await;
            let cause = response.as_ref().err().map(ToString::to_string).unwrap_or_default();
            match interpret_keep_alive(&self.client, id, response) {
                Ok(KeepAliveResult::Renewed) => return,
                Ok(KeepAliveResult::Retry) => {
                    tracing::warn!(%cause, "keep-alive request to the coordinator failed; the open transaction may \
                        time out");
                    tokio::time::sleep_until(end).await;
                }
                Err(error) => return self.session.status.fail(self.explain(error).await),
            }
        }
    }

    /// A successor settles a direct commit that is prepared, and aborts it with an ordinary request.
    async fn explain(&self, error: RuntimeError) -> RuntimeError {
        if matches!(error, RuntimeError::TxnAborted { end_reason: Some(MaybeKnown::Known(EndReason::Client)), .. })
            && let Some(fenced) = self.session.successor(&self.client, self.epoch).await
        {
            return fenced;
        }
        self.session.name_owners(error).await
    }
}
