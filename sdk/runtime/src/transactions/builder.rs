//! Configures and opens a [`Client`].

use std::{path::PathBuf, sync::Arc, time::Duration};

use ratified_protocol::{ClientName, Incarnation, OpenRequest, TimeoutMs};
use uuid::Uuid;

use super::{Client, TxnError, journal::Journal, shared::Shared};
use crate::{
    client::CoordinatorApi, commit::complete_unfinished, error::ApiError, ids::this_process, warnings::reported,
};

/// The options of a [`Client`]. It needs a coordinator and a pending directory.
#[derive(Debug, Clone)]
#[must_use]
pub struct ClientBuilder {
    name: String,
    api: Option<Result<CoordinatorApi, ApiError>>,
    pending_dir: Option<PathBuf>,
    deadline: Option<Duration>,
    transaction_timeout: Duration,
}

impl ClientBuilder {
    pub(super) const fn new(name: String) -> Self {
        Self {
            name,
            api: None,
            pending_dir: None,
            deadline: None,
            transaction_timeout: TimeoutMs::DEFAULT.as_duration(),
        }
    }

    /// The coordinator's URL, or several separated by commas. As for a job, credentials come from `RATIFY_TOKEN_FILE` or
    /// `RATIFY_TOKEN`, and TLS files from `RATIFY_CA`, `RATIFY_CERT` and `RATIFY_KEY`.
    pub fn coordinator(mut self, urls: impl AsRef<str>) -> Self {
        self.api = Some(CoordinatorApi::from_environment(urls.as_ref()));
        self
    }

    /// Like [`coordinator`](Self::coordinator), with your own credentials, TLS and backoff.
    pub fn coordinator_api(mut self, api: CoordinatorApi) -> Self {
        self.api = Some(Ok(api));
        self
    }

    /// The local directory for pending ids, which is created if necessary. Clients with different names can share it.
    ///
    /// Losing it loses no commit. But a client without it cannot notice that the coordinator has lost its store.
    pub fn pending_dir(mut self, dir: impl Into<PathBuf>) -> Self {
        self.pending_dir = Some(dir.into());
        self
    }

    /// How long each request is retried. Default: [`ApiOptions::call_deadline`](crate::ApiOptions::call_deadline), 60 seconds.
    pub const fn deadline(mut self, deadline: Duration) -> Self {
        self.deadline = Some(deadline);
        self
    }

    /// The time without a keep-alive after which the coordinator aborts an open transaction. A Tokio task sends them, so do
    /// not block the runtime for that long. Default: 60 seconds.
    pub const fn transaction_timeout(mut self, timeout: Duration) -> Self {
        self.transaction_timeout = timeout;
        self
    }

    /// Opens the client, and fences any other copy of it. Call [`Client::recover`] next.
    ///
    /// # Errors
    /// [`TxnError::StoreLost`] if the client has run before and the coordinator lacks that run. A wrong option or an
    /// unusable pending directory fences nobody.
    pub async fn open(self) -> Result<Client, TxnError> {
        let name: ClientName =
            self.name.parse().map_err(|why| TxnError::setup(format!("invalid client name {:?}: {why}", self.name)))?;
        let api = self.api.ok_or_else(|| TxnError::setup("the client has no coordinator; call .coordinator(url)"))?;
        let api = api.map_err(TxnError::Coordinator)?.with_own_store().with_call_deadline(self.deadline);
        let dir =
            self.pending_dir.ok_or_else(|| TxnError::setup("the client has no directory; call .pending_dir(path)"))?;
        let timeout = TimeoutMs::try_from(u64::try_from(self.transaction_timeout.as_millis()).unwrap_or(u64::MAX))
            .map_err(|why| TxnError::setup(format!("invalid transaction_timeout: {why}")))?;

        let mut journal = Journal::open(&dir, &name).await?;
        let earlier_store = journal.store();
        let mut request = OpenRequest::new(Incarnation::new(Uuid::new_v4()));
        request.owner = this_process().try_into().ok();
        request.create = earlier_store.is_none();
        let opening = async {
            if let Some(store) = &earlier_store {
                api.expect_store(store)?;
            }
            let mut opened = api.open(&name, &request).await?;
            complete_unfinished(&api, &name, &mut opened).await?;
            Ok(opened)
        };
        let opened = reported(opening).await.map_err(|error| journal.explain(error))?;
        journal.resume(&opened, api.known_store()).await?;
        Ok(Client(Arc::new(Shared::new(name, api, journal, timeout, opened))))
    }
}
