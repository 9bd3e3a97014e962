//! The records by which commands and copies pause, park and wake a job. They only decide who tries to open it. A
//! *parked* copy has stopped on an error, and waits to try again instead of exiting.
//!
//! A claim store has no compare-and-set, so each kind of writer has its own record, and cannot undo another's change.
//!
//! | Key | Writer | Content |
//! |---|---|---|
//! | `command` | Each command that needs the job | A nonce. Its change makes the owner stand down, and a parked copy try again |
//! | `pause` | `pause`, `reset` and `resume` | Whether the job is paused, and why |
//! | `stop` | The copies, and `skip` while it has the job | The last error that stopped the job |

use std::{sync::Arc, time::Duration};

use ratified_protocol::{ClientName, Incarnation, OpenRequest, ShortText, TxnId, WallTime, beginning};
use serde::{Deserialize, Serialize};
use tokio::time::Instant;
use uuid::Uuid;

use super::heartbeat::within;
use crate::{
    api::CoordinatorApi,
    commit::{claims::store_error, error::Result, formats::wall_time},
    connector::{ClaimStore, Claims, author::Version},
    error::SinkError,
    redact::{MAX_STORED_BYTES, redacted},
};

const COMMAND: &str = "command";
const STOP: &str = "stop";
const MAX_DASHBOARD_BYTES: usize = 240;
const DASHBOARD_TIMEOUT: Duration = Duration::from_secs(2);

/// A pause of a job, or an error that stopped it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Interruption {
    /// When it happened, by the clock of that process.
    pub time: WallTime,
    /// The copy that failed, or the process of the command.
    pub owner: String,
    /// The error with its remedies, or the reason for the pause. It has at most 2,000 bytes, and may quote a record.
    ///
    /// The logins and query values of URLs are masked, as are bearer tokens and fields such as `password` or
    /// `access_token`. Keep secrets of any other form out of your errors.
    pub cause: String,
}

impl Interruption {
    pub(crate) fn now(owner: &ShortText, cause: &str) -> Self {
        Self { time: wall_time(), owner: owner.to_string(), cause: redacted(cause, MAX_STORED_BYTES) }
    }
}

#[derive(Debug, Clone, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Pause {
    Paused(Interruption),
    /// With the job's last commit at that time.
    Resumed(Option<TxnId>),
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct LastStop {
    pub(crate) error: Interruption,
    /// The error without its remedies. Release 0.7.0 writes none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) summary: Option<String>,
    /// Otherwise the copy has returned the error.
    pub(crate) has_parked: bool,
    /// The copy had passed its start checks, so the error is not one of its own configuration.
    #[serde(default)]
    pub(crate) was_ready: bool,
    /// A copy has made progress since.
    pub(crate) is_resolved: bool,
}

#[derive(Serialize, Deserialize)]
struct Stored<T> {
    version: Version<1>,
    value: T,
}

/// Identifies the latest command.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct Nonce(Option<Vec<u8>>);

#[cfg(test)]
impl Nonce {
    pub(crate) fn numbered(number: u8) -> Self {
        Self(Some(vec![number]))
    }
}

#[derive(Debug, Clone, Default)]
pub(crate) struct Flags {
    pub(crate) command: Nonce,
    pub(crate) pause: Option<Pause>,
    pub(crate) stop: Option<LastStop>,
}

impl Flags {
    pub(crate) const fn paused(&self) -> Option<&Interruption> {
        if let Some(Pause::Paused(pause)) = &self.pause { Some(pause) } else { None }
    }

    pub(crate) fn unresolved(&self) -> Option<&LastStop> {
        self.stop.as_ref().filter(|stop| !stop.is_resolved)
    }

    pub(crate) fn parked(&self) -> Option<&Interruption> {
        self.unresolved().filter(|stop| stop.has_parked).map(|stop| &stop.error)
    }

    pub(crate) fn was_resumed_after(&self, commit: Option<TxnId>) -> bool {
        matches!(self.pause, Some(Pause::Resumed(last)) if last == commit)
    }
}

#[derive(Clone)]
pub(crate) struct FlagStore {
    pub(super) client: ClientName,
    pub(super) store: Arc<dyn ClaimStore>,
    pub(super) coordinator: Option<CoordinatorApi>,
    pub(super) timeout: Duration,
}

impl FlagStore {
    async fn get(&self, key: &str) -> Result<Option<Vec<u8>>> {
        within(self.timeout, self.store.get(key)).await.map_err(store_error)
    }

    async fn put(&self, key: &str, value: impl Serialize) -> Result<()> {
        let encoded = serde_json::to_vec(&Stored { version: Version, value });
        let value = encoded.map_err(SinkError::unusable).map_err(store_error)?;
        within(self.timeout, self.store.put(key, &value)).await.map_err(store_error)
    }

    pub(crate) async fn command(&self) -> Result<Nonce> {
        self.get(COMMAND).await.map(Nonce)
    }

    pub(crate) async fn read(&self) -> Result<Flags> {
        let command = self.command().await?;
        let pause = self.get(Claims::PAUSE).await?.map(|value| decode_pause(&value));
        let stop = self.get(STOP).await?.and_then(|value| serde_json::from_slice::<Stored<_>>(&value).ok());
        Ok(Flags { command, pause, stop: stop.map(|stored| stored.value) })
    }

    pub(crate) async fn note_command(&self) -> Result<()> {
        self.put(COMMAND, Uuid::new_v4()).await
    }

    pub(crate) async fn set_pause(&self, pause: &Pause) -> Result<()> {
        self.put(Claims::PAUSE, pause).await?;
        self.update_dashboard().await;
        Ok(())
    }

    pub(crate) async fn set_stop(&self, stop: &LastStop) -> Result<()> {
        self.put(STOP, stop).await?;
        self.update_dashboard().await;
        Ok(())
    }

    /// A coordinator cannot read the destination, so the state is shown as the owner of the client `NAME.standby`.
    async fn update_dashboard(&self) {
        let Some(coordinator) = &self.coordinator else { return };
        let Ok(flags) = self.read().await else { return };
        let state = match (flags.paused(), flags.parked()) {
            (Some(pause), _) => Some(format!("(paused) {}", pause.cause)),
            (None, Some(error)) => Some(format!("(parked) {}", error.cause)),
            (None, None) => None,
        };
        let owner = state
            .and_then(|state| beginning(&state, MAX_DASHBOARD_BYTES).replace(char::is_control, " ").try_into().ok());
        let request =
            OpenRequest { create: owner.is_some(), owner, ..OpenRequest::new(Incarnation::new(Uuid::new_v4())) };
        if let Err(error) =
            coordinator.with_deadline(Instant::now() + DASHBOARD_TIMEOUT).open(&self.client, &request).await
        {
            tracing::debug!(%error, "cannot show the job's state on the dashboard");
        }
    }
}

/// A record that a crash has cut short counts as a pause, because a migration may rely on it.
fn decode_pause(value: &[u8]) -> Pause {
    let unreadable =
        || Pause::Paused(Interruption::now(&ShortText::default(), "`pause` or `resume` was interrupted; run it again"));
    serde_json::from_slice::<Stored<_>>(value).map_or_else(|_| unreadable(), |stored| stored.value)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn version_1_is_read_and_a_torn_record_pauses() {
        let resumed = br#"{"version":1,"value":{"resumed":null}}"#;
        assert!(matches!(decode_pause(resumed), Pause::Resumed(None)));
        assert!(matches!(decode_pause(&resumed[..20]), Pause::Paused(_)));
        let error = r#"{"time":"2027-01-02T10:00:00.000Z","owner":"a:1","cause":"why"}"#;
        let paused = format!(r#"{{"version":1,"value":{{"paused":{error}}}}}"#);
        assert!(matches!(decode_pause(paused.as_bytes()), Pause::Paused(pause) if pause.cause == "why"));
        let stop = format!(r#"{{"version":1,"value":{{"error":{error},"has_parked":true,"is_resolved":false}}}}"#);
        assert!(serde_json::from_str::<Stored<LastStop>>(&stop).unwrap().value.has_parked);
    }
}
