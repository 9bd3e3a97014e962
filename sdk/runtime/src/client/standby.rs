//! Failover between several processes (*copies*) of one [`Client`](super::Client). One copy is active, and the others
//! are standbys.
//!
//! 1. The active copy sends heartbeats. Each is an empty transaction, because that needs no further permission and no
//!    recovery.
//! 2. Each standby polls the coordinator for signs of life: a change of the client's epoch or last commit, or a new
//!    open transaction.
//! 3. If none appears for the standby timeout, or the active copy has released the client, a standby opens it. That
//!    request is conditional on the epoch that was polled, so only one standby succeeds.
//!
//! Step 2 reuses the failure detector of jobs, `Signs` in `commit/standby/`. It compares each poll's result, a
//! `Reading`, with the earlier ones. Its `is_free` returns true once nothing new has appeared for the timeout.

use std::{collections::BTreeMap, sync::Weak, time::Duration};

use ratified_protocol::{BeginRequest, ClientItem, ClientName, Epoch, EpochRequest, Escaped, TxnState};
use tokio::time::{Instant, sleep, sleep_until};

use super::{
    TxnError, fatal_errors::map_fatal_error, loss_check::record_standby_poll, pending_file::PendingFile,
    release::ReleaseReason, shared::Shared,
};
use crate::{
    api::{CoordinatorApi, TxnQuery},
    backoff::jittered,
    commit::{Reading, Signs, Timing, client_item},
    error::ApiError,
};

/// The longest interval between heartbeats. `ratify stuck` would list a heartbeat that stayed open for a minute.
const MAX_HEARTBEAT_INTERVAL: Duration = Duration::from_secs(30);
const PAGE_SIZE: u32 = 1000;

/// A standby that waits to take over.
pub(super) struct Candidate<'a> {
    api: &'a CoordinatorApi,
    name: &'a ClientName,
    timing: Timing,
    /// Whether a poll has succeeded. Before that, a failure may mean a wrong URL, and is returned. After that, this
    /// copy waits out any outage.
    has_polled: bool,
    /// The last log message, so that it is not repeated at every poll.
    last_logged: Option<String>,
}

impl<'a> Candidate<'a> {
    pub(super) const fn new(api: &'a CoordinatorApi, name: &'a ClientName, timing: Timing) -> Self {
        Self { api, name, timing, has_polled: false, last_logged: None }
    }

    /// Waits until the client is free, and returns its epoch. An unknown client has epoch 0, so an `open` that is
    /// conditional on it fails if another copy has created the client first.
    pub(super) async fn wait_until_free(&mut self, pending_file: &PendingFile) -> Result<Epoch, TxnError> {
        let mut signs = Signs::new(self.timing.timeout);
        loop {
            // Requests normally fail once the coordinator's database (its store) has changed its identity, as it does
            // in a restore from a backup. Only the response to `open` shows whether an operator has approved that, so
            // polls must not fail on it. Each poll therefore uses a new tracker, which has seen no store yet.
            let api = self.api.with_own_store_tracker();
            let api = if self.has_polled { api.with_deadline(Instant::now() + self.timing.period()) } else { api };
            match poll_client(&api, self.name).await {
                Ok(None) => return Ok(Epoch::new(0)),
                Ok(Some((item, reading))) => {
                    self.has_polled = true;
                    signs.observe(Instant::now(), reading);
                    let is_released = ReleaseReason::from_owner(item.owner.as_deref()).is_some();
                    // After a restore, no copy can be active until `ratify accept`. `open` then reports that error.
                    if item.unaccepted || is_released || signs.is_free(Instant::now()) {
                        return Ok(item.epoch);
                    }
                    // Save the store's identity and the last commit locally, so that a takeover notices if the
                    // coordinator has lost them in the meantime.
                    let last_commit = item.last_committed.map(|last| last.txn_id);
                    record_standby_poll(pending_file, api.known_store(), last_commit).await?;
                    let owner = item.owner.as_deref().unwrap_or("another copy");
                    self.log(format!("this copy waits as a standby for {}", Escaped(owner)));
                }
                Err(ApiError::Unavailable { .. }) if self.has_polled => {
                    // The active copy may be cut off too, so the standby timeout starts again.
                    signs.read_failed();
                    self.log("this standby cannot reach the coordinator; retrying".to_owned());
                }
                Err(error) => return Err(map_fatal_error(pending_file, error)),
            }
            // Jitter multiplies by up to 1.5, so two thirds keeps the delay within the poll interval.
            sleep(jittered(self.timing.poll() * 2 / 3)).await;
        }
    }

    pub(super) fn log_takeover(&mut self) {
        if self.last_logged.is_some() {
            self.log("this copy takes the client over".to_owned());
        }
    }

    fn log(&mut self, message: String) {
        if self.last_logged.as_ref() != Some(&message) {
            tracing::warn!(client = %self.name, "{message}");
        }
        self.last_logged = Some(message);
    }
}

/// Reads the client's record and its signs of life. Returns `None` if the client is unknown or forgotten.
///
/// A `Reading` is a set of keys. `Signs` counts a new key as a sign of life, but not a key that disappears. Each open
/// transaction gets its own key, so that its timeout is not mistaken for activity.
async fn poll_client(api: &CoordinatorApi, name: &ClientName) -> Result<Option<(ClientItem, Reading)>, ApiError> {
    let Some(item) = client_item(api, name).await?.filter(|item| !item.forgotten) else { return Ok(None) };
    let mut keys = vec![format!("{} {:?}", item.epoch, item.last_committed.as_ref().map(|last| last.txn_id))];
    let mut query = TxnQuery {
        state: Some(TxnState::Open),
        client: Some(name.clone()),
        page_size: Some(PAGE_SIZE),
        ..TxnQuery::default()
    };
    loop {
        let page = api.txns(&query).await?;
        keys.extend(page.items.iter().map(|txn| txn.txn_id.to_string()));
        query.page_token = page.next_page_token;
        if query.page_token.is_none() {
            // `Reading` is made for jobs, which read records and heartbeat values from their destination. A client has
            // neither, so it passes its keys as heartbeats with empty values.
            let heartbeats = keys.into_iter().map(|key| (key, Vec::new())).collect();
            return Ok(Some((item, Reading { records: Vec::new(), heartbeats })));
        }
    }
}

/// Sends heartbeats until the client is dropped or fenced. Each begins an empty transaction and aborts the previous
/// one, so that a standby always finds a recent open transaction.
pub(super) async fn send_heartbeats(client: Weak<Shared>, api: CoordinatorApi, timing: Timing) {
    let Some((name, epoch)) = client.upgrade().map(|client| (client.name.clone(), Some(client.epoch))) else { return };
    let api = api.with_own_connections();
    let labels = BTreeMap::from([("ratified".to_owned(), "standby heartbeat".to_owned())]);
    let request = BeginRequest { epoch, labels: labels.try_into().unwrap_or_default(), ..BeginRequest::default() };
    let period = timing.period().min(MAX_HEARTBEAT_INTERVAL);
    let mut next_heartbeat_at = Instant::now() + period;
    let mut open_heartbeat = None;
    let mut has_failed = false;
    loop {
        sleep_until(next_heartbeat_at).await;
        next_heartbeat_at = Instant::now() + period;
        let Some(id) = client.upgrade().and_then(|client| client.new_id().ok()) else { return };
        let begun = api.with_deadline(next_heartbeat_at).begin(&name, id, &request).await;
        // The error is `None` if the client has been dropped.
        match begun.map_err(|error| client.upgrade().map(|client| client.map_fatal_error(error))) {
            Ok(_) => has_failed = false,
            Err(Some(TxnError::Coordinator(error))) => {
                if !has_failed {
                    tracing::warn!(
                        client = %name,
                        %error,
                        "cannot write the client's heartbeat; a standby may take over"
                    );
                }
                has_failed = true;
                // Leave the previous heartbeat open, since no new one is known to have replaced it.
                continue;
            }
            // The program's next call reports the fencing or the lost store.
            Err(_) => return,
        }
        if let Some(previous) = open_heartbeat.replace(id) {
            // If the abort fails, the transaction times out instead.
            let _ = api.with_deadline(next_heartbeat_at).abort(&name, previous, &EpochRequest { epoch }, None).await;
        }
    }
}
