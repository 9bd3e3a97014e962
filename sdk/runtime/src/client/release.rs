//! Releases a client, so that a standby can take over without waiting for its timeout.
//!
//! The coordinator has no call for this. The process instead opens the client once more, which fences its own requests,
//! and writes a marker to the `owner` field, which normally holds a host and process id. A standby polls `owner`, and
//! treats any marker as a sign that the client is free.

use ratified_protocol::{ClientName, Code, Epoch, Incarnation, OpenRequest, TxnId};
use uuid::Uuid;

use crate::{api::CoordinatorApi, error::ApiError};

const CLOSED_MARKER: &str = "(closed)";
const COMMITS_LOST_PREFIX: &str = "(stopped) lost commit ";

#[derive(Debug, Clone, Copy)]
pub(super) enum ReleaseReason {
    /// The program has called `Client::close`.
    Closed,
    /// The coordinator was restored from a backup and has lost commits, of which this is the newest. The marker also
    /// stops other processes of the client, whose own local files have no record of those commits.
    CommitsLost(TxnId),
}

impl ReleaseReason {
    pub(super) fn from_owner(owner: Option<&str>) -> Option<Self> {
        match owner? {
            CLOSED_MARKER => Some(Self::Closed),
            other => other.strip_prefix(COMMITS_LOST_PREFIX)?.parse().ok().map(Self::CommitsLost),
        }
    }

    /// Writes the marker, which advances the epoch. Does nothing if the client is no longer at `epoch`.
    pub(super) async fn release_client(
        self,
        api: &CoordinatorApi,
        name: &ClientName,
        epoch: Epoch,
    ) -> Result<(), ApiError> {
        let owner = match self {
            Self::Closed => CLOSED_MARKER.to_owned(),
            Self::CommitsLost(id) => format!("{COMMITS_LOST_PREFIX}{id}"),
        };
        // The incarnation is the request's idempotency key. With `if_epoch`, the request is rejected as fenced if
        // another process has opened the client since. There is then nothing to release.
        let mut request = OpenRequest::new(Incarnation::new(Uuid::new_v4()));
        request.if_epoch = Some(epoch);
        request.owner = owner.try_into().ok();
        match api.open(name, &request).await {
            Err(error) if error.code() != Some(Code::Fenced) => Err(error),
            _ => Ok(()),
        }
    }
}
