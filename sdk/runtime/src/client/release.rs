//! What a copy leaves in the coordinator's field `owner` when it gives a client up.

use ratified_protocol::{ClientName, Code, Epoch, Incarnation, OpenRequest, TxnId};
use uuid::Uuid;

use crate::{api::CoordinatorApi, error::ApiError};

const CLOSED: &str = "(closed)";
const COMMITS_LOST: &str = "(stopped) lost commit ";

/// Why a client has no owner.
#[derive(Debug, Clone, Copy)]
pub(super) enum ReleaseReason {
    Closed,
    /// A restore has lost the commits up to this one. This also stops a copy with a new pending directory.
    CommitsLost(TxnId),
}

impl ReleaseReason {
    pub(super) fn from_owner(owner: Option<&str>) -> Option<Self> {
        match owner? {
            CLOSED => Some(Self::Closed),
            other => other.strip_prefix(COMMITS_LOST)?.parse().ok().map(Self::CommitsLost),
        }
    }

    /// Takes the next epoch for nobody, unless another copy has taken it.
    pub(super) async fn release_client(
        self,
        api: &CoordinatorApi,
        name: &ClientName,
        epoch: Epoch,
    ) -> Result<(), ApiError> {
        let owner = match self {
            Self::Closed => CLOSED.to_owned(),
            Self::CommitsLost(id) => format!("{COMMITS_LOST}{id}"),
        };
        let mut request = OpenRequest::new(Incarnation::new(Uuid::new_v4()).if_epoch(Some(epoch)));
        request.owner = owner.try_into().ok();
        match api.open(name, &request).await {
            Err(error) if error.code() != Some(Code::Fenced) => Err(error),
            _ => Ok(()),
        }
    }
}
