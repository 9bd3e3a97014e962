//! The record by which a process shows that it has a job.

use std::{sync::Arc, time::Duration};

use ratified_protocol::WallTime;
use serde::{Deserialize, Serialize};
use tokio::{
    sync::oneshot,
    time::{sleep, timeout},
};

use crate::{
    commit::{formats::wall_time, task::OwnedTask},
    connector::{ClaimStore, author::Version},
    error::SinkError,
};

const RELEASE_TIMEOUT: Duration = Duration::from_secs(5);

/// Why a process has a heartbeat.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Role {
    #[default]
    Owner,
    Command,
    /// Written by paused copies of 0.7.0 and 0.8.0, and only read since. It does not hold the job.
    Paused,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Beat {
    version: Version<1>,
    pub(crate) owner: String,
    /// Counts the heartbeats of one record.
    pub(crate) beat: u64,
    #[serde(default)]
    pub(crate) role: Role,
    /// The name of a command. Releases before 0.8.0 write none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) command: Option<String>,
    /// Release 0.6.0 writes none. Takeovers do not depend on it, because clocks can differ.
    time: Option<WallTime>,
}

impl Beat {
    /// `None` for a value that a crash has cut short.
    pub(super) fn decode(value: &[u8]) -> Option<Self> {
        serde_json::from_slice(value).ok()
    }

    pub(crate) fn age(&self) -> Option<Duration> {
        Some(Duration::from_millis(wall_time().as_unix_millis().saturating_sub(self.time?.as_unix_millis())))
    }
}

/// Beats until it is released. Dropping it leaves the record, as a crash does.
pub(crate) struct Heartbeat {
    stop: oneshot::Sender<()>,
    removed: oneshot::Receiver<()>,
    _task: OwnedTask,
}

pub(super) struct Record {
    store: Arc<dyn ClaimStore>,
    key: String,
    value: Beat,
}

impl Record {
    pub(super) fn new(
        store: Arc<dyn ClaimStore>,
        key: String,
        owner: String,
        role: Role,
        command: Option<String>,
    ) -> Self {
        Self { store, key, value: Beat { version: Version, owner, beat: 0, role, command, time: None } }
    }

    pub(super) async fn beat(&mut self, limit: Duration) -> Result<(), SinkError> {
        self.value.beat += 1;
        self.value.time = Some(wall_time());
        let value = serde_json::to_vec(&self.value).map_err(SinkError::unusable)?;
        within(limit, self.store.put(&self.key, &value)).await
    }

    pub(super) fn keep_beating(mut self, timing: Timing) -> Heartbeat {
        let (stop, mut stopped) = oneshot::channel();
        let (report, removed) = oneshot::channel();
        let task = OwnedTask::spawn(async move {
            let mut has_failed = false;
            loop {
                // A write is never cancelled, or it could arrive after the removal.
                tokio::select! {
                    _ = &mut stopped => break,
                    () = sleep(if has_failed { timing.poll() } else { timing.period() }) => {}
                }
                let result = self.beat(timing.period()).await;
                if !has_failed && let Err(error) = &result {
                    tracing::warn!(%error, "cannot write the job's heartbeat; a standby may take over");
                }
                has_failed = result.is_err();
            }
            if self.store.delete(&self.key).await.is_ok() {
                let _ = report.send(());
            }
        });
        Heartbeat { stop, removed, _task: task }
    }
}

impl Heartbeat {
    pub(crate) async fn release(self) {
        let Self { stop, removed, _task } = self;
        let _ = stop.send(());
        if !matches!(timeout(RELEASE_TIMEOUT, removed).await, Ok(Ok(()))) {
            tracing::warn!("cannot remove the job's heartbeat; a standby takes over after its timeout");
        }
    }
}

#[derive(Debug, Clone, Copy)]
pub(crate) struct Timing {
    pub(crate) timeout: Duration,
}

impl Timing {
    pub(crate) const DEFAULT: Self = Self { timeout: Duration::from_secs(30) };

    pub(crate) fn new(timeout: Duration) -> Self {
        Self { timeout: timeout.clamp(Duration::from_secs(1), Duration::from_secs(86_400)) }
    }

    /// The time between heartbeats, and the limit of each request. A third of the timeout tolerates a lost heartbeat.
    pub(crate) fn period(self) -> Duration {
        self.timeout / 3
    }

    pub(crate) fn poll(self) -> Duration {
        self.timeout / 15
    }

    /// The time between two checks for a command.
    pub(crate) fn command_poll(self) -> Duration {
        self.poll().min(Self::DEFAULT.poll())
    }
}

pub(super) async fn within<T>(
    limit: Duration,
    request: impl Future<Output = Result<T, SinkError>>,
) -> Result<T, SinkError> {
    timeout(limit, request)
        .await
        .unwrap_or_else(|_| Err(SinkError::indeterminate(format!("no response within {limit:?}"))))
}
