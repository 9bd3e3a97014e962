//! Tells the replicas of a client when to open it, by the timing and the rules of a job's standby.
//!
//! A client has no destination, so the signs of life are at the coordinator: its epoch, its last commit and its open
//! transactions. The owner's heartbeat is an empty transaction, which needs no further permission and no recovery. A takeover
//! is conditional on the epoch that was read, so only one candidate succeeds.

use std::{collections::BTreeMap, sync::Weak, time::Duration};

use ratified_protocol::{BeginRequest, ClientItem, ClientName, Epoch, EpochRequest, Escaped, TxnState};
use tokio::time::{Instant, sleep, sleep_until};

use super::{TxnError, journal::Journal, release::ReleaseReason, shared::Shared};
use crate::{
    api::{CoordinatorApi, TxnQuery},
    backoff::jittered,
    commit::{Reading, Signs, Timing, client_item},
    error::ApiError,
};

/// `ratify stuck` lists a transaction after a minute.
const MAX_HEARTBEAT_AGE: Duration = Duration::from_secs(30);
const PAGE_SIZE: u32 = 1000;

/// A copy that waits for its turn.
pub(super) struct Candidate<'a> {
    api: &'a CoordinatorApi,
    name: &'a ClientName,
    timing: Timing,
    /// Once the address has worked, this copy waits out any outage.
    has_read: bool,
    /// The situation that was logged last.
    logged: Option<String>,
}

impl<'a> Candidate<'a> {
    pub(super) const fn new(api: &'a CoordinatorApi, name: &'a ClientName, timing: Timing) -> Self {
        Self { api, name, timing, has_read: false, logged: None }
    }

    /// Waits until the client is free, and returns its epoch. That of an unknown client is 0.
    pub(super) async fn wait_until_free(&mut self, journal: &Journal) -> Result<Epoch, TxnError> {
        let mut signs = Signs::new(self.timing.timeout);
        loop {
            // Only `open` can tell an accepted restore from a wrong store, so a reading expects no store.
            let api = self.api.with_own_store_tracker();
            let api = if self.has_read { api.with_deadline(Instant::now() + self.timing.period()) } else { api };
            match read(&api, self.name).await {
                Ok(None) => return Ok(Epoch::new(0)),
                Ok(Some((item, reading))) => {
                    self.has_read = true;
                    signs.observe(Instant::now(), reading);
                    // Nobody can own a restored client before `ratify accept`, and `open` says so.
                    if item.unaccepted
                        || ReleaseReason::from_owner(item.owner.as_deref()).is_some()
                        || signs.is_free(Instant::now())
                    {
                        return Ok(item.epoch);
                    }
                    journal.record_observation(api.known_store(), item.last_committed.map(|last| last.txn_id)).await?;
                    let owner = item.owner.as_deref().unwrap_or("another copy");
                    self.log(format!("this copy waits as a standby for {}", Escaped(owner)));
                }
                Err(ApiError::Unanswered { .. }) if self.has_read => {
                    signs.read_failed();
                    self.log("this standby cannot reach the coordinator; retrying".to_owned());
                }
                Err(error) => return Err(journal.map_api_error(error)),
            }
            sleep(jittered(self.timing.poll() * 2 / 3)).await;
        }
    }

    pub(super) fn log_takeover(&mut self) {
        if self.logged.is_some() {
            self.log("this copy takes the client over".to_owned());
        }
    }

    fn log(&mut self, situation: String) {
        if self.logged.as_ref() != Some(&situation) {
            tracing::warn!(client = %self.name, "{situation}");
        }
        self.logged = Some(situation);
    }
}

/// Each open transaction has a key of its own, so one that times out is no sign of life.
async fn read(api: &CoordinatorApi, name: &ClientName) -> Result<Option<(ClientItem, Reading)>, ApiError> {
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
            let heartbeats = keys.into_iter().map(|key| (key, Vec::new())).collect();
            return Ok(Some((item, Reading { records: Vec::new(), heartbeats })));
        }
    }
}

/// Beats until the client is dropped or fenced.
pub(super) async fn send_heartbeats(client: Weak<Shared>, api: CoordinatorApi, timing: Timing) {
    let Some((name, epoch)) = client.upgrade().map(|client| (client.name.clone(), Some(client.epoch))) else { return };
    let api = api.with_own_connections();
    let labels = BTreeMap::from([("ratified".to_owned(), "standby heartbeat".to_owned())]);
    let request = BeginRequest { epoch, labels: labels.try_into().unwrap_or_default(), ..BeginRequest::default() };
    let period = timing.period().min(MAX_HEARTBEAT_AGE);
    let mut next = Instant::now() + period;
    let mut previous = None;
    let mut has_failed = false;
    loop {
        sleep_until(next).await;
        next = Instant::now() + period;
        let Some(id) = client.upgrade().and_then(|client| client.new_id().ok()) else { return };
        let begun = api.with_deadline(next).begin(&name, id, &request).await;
        match begun.map_err(|error| client.upgrade().map(|client| client.journal.map_api_error(error))) {
            Ok(_) => has_failed = false,
            Err(Some(TxnError::Coordinator(error))) => {
                if !has_failed {
                    tracing::warn!(client = %name, %error, "cannot write the client's heartbeat; a standby may take over");
                }
                has_failed = true;
                continue;
            }
            // The program's next call reports the fencing or the lost store.
            Err(_) => return,
        }
        if let Some(old) = previous.replace(id) {
            // It times out if this fails.
            let _ = api.with_deadline(next).abort(&name, old, &EpochRequest { epoch }, None).await;
        }
    }
}
