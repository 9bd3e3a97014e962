//! Configures and opens a [`Client`]. After taking its epoch, `open` compares the pending file with the coordinator,
//! whose database (the *store*) may have lost commits (`loss_check.rs`).

use std::{path::PathBuf, sync::Arc, time::Duration};

use ratified_protocol::{ClientName, Code, Epoch, Incarnation, OpenRequest, OpenResponse, TimeoutMs, TxnId};
use uuid::Uuid;

use super::{
    Client, TxnError,
    fatal_errors::map_fatal_error,
    keep_alive::{background_runtime, send_keep_alives},
    loss_check,
    pending_file::PendingFile,
    release::ReleaseReason,
    shared::Shared,
    standby::{Candidate, send_heartbeats},
};
use crate::{
    api::CoordinatorApi,
    commit::{Timing, complete_unfinished},
    error::ApiError,
    ids::this_process,
    warnings::reported as with_stderr_warnings,
};

/// The options of a [`Client`]. It needs a coordinator and a pending directory.
#[derive(Debug, Clone)]
#[must_use]
pub struct ClientBuilder {
    name: String,
    /// An invalid URL or credential is kept as an error, which `open` returns.
    api: Option<Result<CoordinatorApi, ApiError>>,
    pending_dir: Option<PathBuf>,
    deadline: Option<Duration>,
    transaction_timeout: Duration,
    is_standby: bool,
    /// The standby timeout, and the heartbeat and poll intervals that follow from it.
    timing: Timing,
    accepted_loss: Option<TxnId>,
}

impl ClientBuilder {
    pub(super) const fn new(name: String) -> Self {
        Self {
            name,
            api: None,
            pending_dir: None,
            deadline: None,
            transaction_timeout: TimeoutMs::DEFAULT.as_duration(),
            is_standby: false,
            timing: Timing::DEFAULT,
            accepted_loss: None,
        }
    }

    /// Sets the coordinator's URL, or several separated by commas. Credentials come from the environment variable
    /// `RATIFY_TOKEN_FILE` or `RATIFY_TOKEN`, and TLS files from `RATIFY_CA`, `RATIFY_CERT` and `RATIFY_KEY`.
    pub fn coordinator(mut self, urls: impl AsRef<str>) -> Self {
        self.api = Some(CoordinatorApi::from_environment(urls.as_ref()));
        self
    }

    /// Like [`coordinator`](Self::coordinator), with your own credentials, TLS and backoff.
    pub fn coordinator_api(mut self, api: CoordinatorApi) -> Self {
        self.api = Some(Ok(api));
        self
    }

    /// Sets the local directory that records the ids of unfinished transactions. It is created if necessary, and
    /// clients with different names can share it.
    ///
    /// If the directory is lost, no commit is lost. But the client can then no longer notice that the coordinator has
    /// lost its database, or was restored from a backup.
    pub fn pending_dir(mut self, dir: impl Into<PathBuf>) -> Self {
        self.pending_dir = Some(dir.into());
        self
    }

    /// Sets how long each request is retried. Default: [`ApiOptions::call_deadline`](crate::ApiOptions::call_deadline),
    /// 60 seconds.
    pub const fn deadline(mut self, deadline: Duration) -> Self {
        self.deadline = Some(deadline);
        self
    }

    /// Sets the time without a keep-alive after which the coordinator aborts an open transaction. A separate thread
    /// sends the keep-alives, so staging may block. Default: 60 seconds.
    pub const fn transaction_timeout(mut self, timeout: Duration) -> Self {
        self.transaction_timeout = timeout;
        self
    }

    /// Makes [`open`](Self::open) wait until the active copy (the process that has the client open) has called
    /// [`Client::close`], or has shown no sign of life for the [timeout](Self::standby_timeout). After
    /// [`TxnError::Fenced`], open the client again to become a standby again. Default: `false`.
    ///
    /// Each copy needs its own pending directory, and access to the staged work of the others.
    ///
    /// The active copy's heartbeats appear in the coordinator as empty aborted transactions. A standby must be able to
    /// reach the coordinator when it starts, and waits out later outages.
    pub const fn standby(mut self, is_standby: bool) -> Self {
        self.is_standby = is_standby;
        self
    }

    /// Sets how long the active copy may show no sign of life before a standby takes over. Default: 30 seconds. See
    /// [`JobBuilder::standby_timeout`](crate::job::JobBuilder::standby_timeout).
    pub fn standby_timeout(mut self, timeout: Duration) -> Self {
        self.timing = Timing::new(timeout);
        self
    }

    /// Lets the client open although the coordinator was restored from a backup that lacks some of its commits.
    /// `newest` is the newest lost commit, which [`TxnError::CommitsLost`] names.
    ///
    /// [`Client::last_commit`] then returns the last commit in the backup, so read your true source position from the
    /// destination instead. Once the client has committed again, no copy needs this option. If a later commit is lost,
    /// the client stops again.
    ///
    /// An operator can give the id in the environment variable `RATIFY_ACCEPT_LOST_COMMITS` instead, or the ids of
    /// several clients with commas between them.
    pub const fn accept_lost_commits(mut self, newest: TxnId) -> Self {
        self.accepted_loss = Some(newest);
        self
    }

    /// Opens the client, and fences any other copy of it. Call [`Client::recover`] next.
    ///
    /// # Errors
    /// [`TxnError::StoreLost`] or [`TxnError::CommitsLost`] if the client has run before, and the coordinator has lost
    /// its state or some of its commits. An invalid option or an unusable pending directory fails before any other copy
    /// is fenced.
    pub async fn open(self) -> Result<Client, TxnError> {
        let name: ClientName = self
            .name
            .parse()
            .map_err(|error| TxnError::setup(format!("invalid client name {:?}: {error}", self.name)))?;
        let api = self.api.ok_or_else(|| TxnError::setup("the client has no coordinator; call .coordinator(url)"))?;
        let api = api.map_err(TxnError::Coordinator)?.with_own_store_tracker().with_call_deadline(self.deadline);
        let dir =
            self.pending_dir.ok_or_else(|| TxnError::setup("the client has no directory; call .pending_dir(path)"))?;
        let timeout_ms = u64::try_from(self.transaction_timeout.as_millis()).unwrap_or(u64::MAX);
        let timeout = TimeoutMs::try_from(timeout_ms)
            .map_err(|error| TxnError::setup(format!("invalid transaction_timeout: {error}")))?;

        let mut accepted_losses = accepted_losses_from_env()?;
        accepted_losses.extend(self.accepted_loss);
        let background = background_runtime()
            .map_err(|error| TxnError::setup(format!("cannot start the keep-alive thread: {error}")))?;

        let mut pending_file = PendingFile::open(&dir, &name).await?;
        let opened = if self.is_standby {
            with_stderr_warnings(open_as_standby(&api, &name, &pending_file, self.timing)).await?
        } else {
            let sent = with_stderr_warnings(send_open(&api, &name, &pending_file, None)).await;
            sent.map_err(|error| map_fatal_error(&pending_file, error))?
        };
        let check = loss_check::check_and_update(&mut pending_file, &opened, api.known_store(), &accepted_losses);
        let checked = with_stderr_warnings(check).await;
        // Record the loss at the coordinator, so that a copy with another pending directory stops too. `release_client`
        // does so by writing the lost id to the client's `owner` field, which the next `open` returns.
        if let Err(TxnError::CommitsLost { newest, .. }) = checked {
            let released =
                with_stderr_warnings(ReleaseReason::CommitsLost(newest).release_client(&api, &name, opened.epoch))
                    .await;
            released.map_err(|error| map_fatal_error(&pending_file, error))?;
        }
        checked?;
        let client = Arc::new(Shared::new(name, api.clone(), pending_file, timeout, opened));
        if self.is_standby {
            client.spawn_on(&background, send_heartbeats(Arc::downgrade(&client), api.clone(), self.timing));
        }
        client.spawn_on(&background, send_keep_alives(Arc::downgrade(&client), api, timeout.as_duration()));
        Ok(Client(client))
    }
}

fn accepted_losses_from_env() -> Result<Vec<TxnId>, TxnError> {
    let value = std::env::var("RATIFY_ACCEPT_LOST_COMMITS").unwrap_or_default();
    let ids: Result<_, _> = value.split_terminator(',').map(|id| id.trim().parse()).collect();
    ids.map_err(|_| {
        TxnError::setup("RATIFY_ACCEPT_LOST_COMMITS is not a transaction id; copy it from the error, or unset it")
    })
}

async fn open_as_standby(
    api: &CoordinatorApi,
    name: &ClientName,
    pending_file: &PendingFile,
    timing: Timing,
) -> Result<OpenResponse, TxnError> {
    let mut candidate = Candidate::new(api, name, timing);
    loop {
        let epoch = candidate.wait_until_free(pending_file).await?;
        match send_open(api, name, pending_file, Some(epoch)).await {
            Ok(opened) => {
                candidate.log_takeover();
                return Ok(opened);
            }
            // Another candidate was faster, or an outage has begun.
            Err(error) if error.code() == Some(Code::Fenced) || matches!(error, ApiError::Unavailable { .. }) => {
                tokio::time::sleep(timing.poll()).await;
            }
            Err(error) => return Err(map_fatal_error(pending_file, error)),
        }
    }
}

/// Takes a new epoch, and fetches all unfinished transactions. With `if_epoch`, the coordinator rejects the request as
/// fenced unless the client is still at that epoch.
async fn send_open(
    api: &CoordinatorApi,
    name: &ClientName,
    pending_file: &PendingFile,
    if_epoch: Option<Epoch>,
) -> Result<OpenResponse, ApiError> {
    // The incarnation is an idempotency key, so that a retry of this request does not take yet another epoch.
    let mut request = OpenRequest::new(Incarnation::new(Uuid::new_v4()));
    request.if_epoch = if_epoch;
    request.owner = this_process().try_into().ok();
    // Only a first run may create the client. Later, an unknown client means that the coordinator has lost its store.
    match pending_file.recorded_store() {
        Some(store) => api.expect_store(&store)?,
        None => request.create = true,
    }
    let mut opened = api.open(name, &request).await?;
    // The response to `open` lists at most 1000 unfinished transactions, so fetch any others.
    complete_unfinished(api, name, &mut opened).await?;
    Ok(opened)
}
