//! Helpers shared by the `edge` and `server` tests: an in-process coordinator, an HTTP client, and an in-memory store
//! that a test can block, fail and crash.
//!
//! The coordinator syncs once when it loads the store, and then once for each batch of changes. Tests rely on this
//! count. For example, the load is sync 1, opening a client is sync 2, and its first begin is sync 3.
#![allow(dead_code, unreachable_pub, reason = "each test binary uses only some of the helpers")]

use std::{
    collections::BTreeMap,
    net::SocketAddr,
    sync::{Arc, Condvar, Mutex},
};

use ratified_coordinator::{
    Config, Handle,
    spi::{
        listen_with,
        store::{Batch, BatchLimits, Claim, Store, StoreError, Visit},
    },
};
use ratified_protocol::LoadNonce;
use reqwest::{Method, RequestBuilder};
use serde_json::{Value, json};

// Transaction ids (UUIDv7), in ascending order.
pub const T1: &str = "0190f2c4-7a61-7c3e-9d0a-0d0f6b1c2e01";
pub const T2: &str = "0190f2c4-7a61-7c3e-9d0a-0d0f6b1c2e02";
pub const T3: &str = "0190f2c4-7a61-7c3e-9d0a-0d0f6b1c2e03";
pub const T4: &str = "0190f2c4-7a61-7c3e-9d0a-0d0f6b1c2e04";

/// The test's handle on a [`TestStore`]. It injects faults, blocks calls and counts them.
#[derive(Debug, Default)]
pub struct StoreControl {
    state: Mutex<State>,
    changed: Condvar,
}

#[derive(Debug, Default)]
struct State {
    /// The durable records.
    synced: BTreeMap<Vec<u8>, Vec<u8>>,
    /// Batches that a crash would lose.
    unsynced: Vec<Batch>,
    is_load_held: bool,
    is_sync_held: bool,
    fault: Option<Fault>,
    writes: u64,
    /// The keys of each written batch, in order.
    written_keys: Vec<Vec<Vec<u8>>>,
    syncs_begun: u64,
    syncs_ended: u64,
    /// The nonce of the load that claimed the store last. Only that load may write.
    claimed: Option<LoadNonce>,
    is_shared: bool,
    confirms: u64,
    max_changes: Option<usize>,
}

/// A fault that the store reports on every matching call until the test clears it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Fault {
    /// `write` fails, and may or may not have taken effect.
    WriteIndeterminate,
    /// `write` fails, and definitely took no effect.
    WriteRejected,
    /// `confirm` reports that another coordinator has taken over.
    OwnershipLost,
    /// `confirm` gets no response, so ownership is unknown.
    ConfirmTimeout,
    /// `sync` fails, and the batch may or may not be durable.
    SyncIndeterminate,
    /// `sync` panics.
    SyncPanic,
}

impl StoreControl {
    pub fn new() -> Arc<Self> {
        Arc::new(Self::default())
    }

    /// Blocks `load` until [`Self::release`].
    pub fn hold_load(&self) {
        self.state.lock().unwrap().is_load_held = true;
    }

    /// Blocks every `sync` until [`Self::release`].
    pub fn hold_syncs(&self) {
        self.state.lock().unwrap().is_sync_held = true;
    }

    pub fn release(&self) {
        let mut state = self.state.lock().unwrap();
        state.is_load_held = false;
        state.is_sync_held = false;
        self.changed.notify_all();
    }

    pub fn fail(&self, fault: Fault) {
        self.state.lock().unwrap().fault = Some(fault);
    }

    pub fn clear_fault(&self) {
        self.state.lock().unwrap().fault = None;
    }

    /// Makes this behave like a remote store: several coordinators may load it, and the last one owns it.
    pub fn make_shared(&self) {
        self.state.lock().unwrap().is_shared = true;
    }

    /// Sets the store's batch limit. The writer adds no more requests to a batch that has this many changes.
    pub fn limit_changes(&self, max_changes: usize) {
        self.state.lock().unwrap().max_changes = Some(max_changes);
    }

    /// Returns how many times a coordinator has checked that it still owns the store.
    pub fn confirms(&self) -> u64 {
        self.state.lock().unwrap().confirms
    }

    pub fn writes(&self) -> u64 {
        self.state.lock().unwrap().writes
    }

    /// Skips the first `skipped` writes, and returns the number of the next write that changed a record of `client`.
    /// Writes are numbered from 1.
    pub fn first_write_after(&self, skipped: u64, client: &str) -> Option<u64> {
        let state = self.state.lock().unwrap();
        let changes_client = |keys: &Vec<Vec<u8>>| {
            // A key is a tag byte followed by the client's name.
            keys.iter().any(|key| key.get(1..).is_some_and(|key| key.starts_with(client.as_bytes())))
        };
        (skipped + 1..)
            .zip(state.written_keys.iter().skip(usize::try_from(skipped).unwrap()))
            .find(|(_, keys)| changes_client(keys))
            .map(|(number, _)| number)
    }

    pub fn syncs_begun(&self) -> u64 {
        self.state.lock().unwrap().syncs_begun
    }

    pub fn is_sync_held(&self) -> bool {
        self.state.lock().unwrap().is_sync_held
    }

    /// Waits until `count` syncs have begun since the store was created.
    pub async fn wait_for_sync(self: &Arc<Self>, count: u64) {
        let control = self.clone();
        let wait = move || {
            let state = control.state.lock().unwrap();
            drop(control.changed.wait_while(state, |state| state.syncs_begun < count).unwrap());
        };
        tokio::task::spawn_blocking(wait).await.unwrap();
    }

    /// Returns a copy of the store as a restart would find it: with the synced records only. The original keeps
    /// working.
    pub fn crash(&self) -> Arc<Self> {
        let synced = self.state.lock().unwrap().synced.clone();
        Arc::new(Self { state: Mutex::new(State { synced, ..State::default() }), changed: Condvar::new() })
    }

    /// Returns the synced records.
    pub fn entries(&self) -> BTreeMap<Vec<u8>, Vec<u8>> {
        self.state.lock().unwrap().synced.clone()
    }

    /// Writes a raw record directly, bypassing the coordinator.
    pub fn put(&self, key: &[u8], value: &[u8]) {
        self.state.lock().unwrap().synced.insert(key.to_vec(), value.to_vec());
    }
}

/// An in-memory store in which a batch survives a crash only if it was synced.
pub struct TestStore(pub Arc<StoreControl>);

impl Store for TestStore {
    fn limits(&self) -> BatchLimits {
        let changes = self.0.state.lock().unwrap().max_changes.unwrap_or(usize::MAX);
        BatchLimits { changes, ..BatchLimits::NONE }
    }

    fn is_shared(&self) -> bool {
        self.0.state.lock().unwrap().is_shared
    }

    fn load(&mut self, visit: &mut Visit<'_>) -> Result<(), StoreError> {
        let state = self.0.state.lock().unwrap();
        let state = self.0.changed.wait_while(state, |state| state.is_load_held).unwrap();
        state.synced.iter().try_for_each(|(key, value)| visit(key, value))
    }

    fn claim(&mut self, nonce: LoadNonce) -> Result<Option<u64>, StoreError> {
        self.0.state.lock().unwrap().claimed = Some(nonce);
        Ok(None)
    }

    fn confirm(&mut self, claim: Claim) -> Result<(), StoreError> {
        let mut state = self.0.state.lock().unwrap();
        assert!(state.is_shared || state.claimed == Some(claim.nonce));
        state.confirms += 1;
        if state.fault == Some(Fault::ConfirmTimeout) {
            return Err(StoreError::indeterminate("confirm", "no answer"));
        }
        if state.fault == Some(Fault::OwnershipLost) || state.claimed != Some(claim.nonce) {
            return Err(StoreError::LostOwnership { ours: claim.load_count, found: claim.load_count + 1 });
        }
        Ok(())
    }

    fn write(&mut self, claim: Claim, batch: Batch) -> Result<(), StoreError> {
        let mut state = self.0.state.lock().unwrap();
        if state.claimed != Some(claim.nonce) {
            assert!(state.is_shared, "write without the current claim");
            return Err(StoreError::LostOwnership { ours: claim.load_count, found: claim.load_count + 1 });
        }
        state.writes += 1;
        state.written_keys.push(batch.changes.iter().map(|change| change.key.clone()).collect());
        if state.fault == Some(Fault::WriteRejected) {
            return Err(StoreError::rejected("write", "no space left"));
        }
        if state.fault == Some(Fault::WriteIndeterminate) {
            return Err(StoreError::indeterminate("write", "no space left"));
        }
        state.unsynced.push(batch);
        Ok(())
    }

    fn sync(&mut self) -> Result<(), StoreError> {
        let mut state = self.0.state.lock().unwrap();
        state.syncs_begun += 1;
        self.0.changed.notify_all();
        let mut state = self.0.changed.wait_while(state, |state| state.is_sync_held).unwrap();
        match state.fault {
            Some(Fault::SyncIndeterminate) => return Err(StoreError::indeterminate("sync", "input/output error")),
            Some(Fault::SyncPanic) => {
                drop(state);
                panic!("injected panic in sync");
            }
            _ => {}
        }
        for change in std::mem::take(&mut state.unsynced).into_iter().flat_map(|batch| batch.changes) {
            match change.value {
                Some(value) => state.synced.insert(change.key, value),
                None => state.synced.remove(&change.key),
            };
        }
        state.syncs_ended += 1;
        Ok(())
    }
}

/// Returns the default configuration. Its data directory is unused, because the tests supply the store.
pub fn config() -> Config {
    Config::local("not-used")
}

/// Starts a coordinator on the store behind `control`, and waits until it has loaded.
pub async fn start(control: &Arc<StoreControl>, config: Config) -> Handle {
    let mut handle = listen_with(config, Box::new(TestStore(control.clone()))).await.unwrap();
    handle.loaded().await.unwrap();
    handle
}

/// An HTTP client for one coordinator. It has no TLS, because every client would read 500 KB of system certificates.
#[derive(Clone)]
pub struct Http {
    client: reqwest::Client,
    base: String,
}

impl Http {
    pub fn to(handle: &Handle) -> Self {
        Self::new(handle.base_url())
    }

    pub fn at(address: SocketAddr) -> Self {
        Self::new(format!("http://{address}"))
    }

    fn new(base: String) -> Self {
        Self { client: ratified_servers::http::client().build().unwrap(), base }
    }

    pub fn request(&self, method: &str, path: &str) -> RequestBuilder {
        let method = Method::from_bytes(method.as_bytes()).unwrap();
        self.client.request(method, format!("{}{path}", self.base))
    }

    pub async fn get(&self, path: &str) -> Response {
        Response::read(self.request("GET", path).send().await.unwrap()).await
    }

    pub async fn post(&self, path: &str, body: Value) -> Response {
        Response::read(self.request("POST", path).json(&body).send().await.unwrap()).await
    }

    pub async fn put(&self, path: &str, body: Value) -> Response {
        Response::read(self.request("PUT", path).json(&body).send().await.unwrap()).await
    }

    /// Opens `client`, creating it if necessary. The incarnation (the id of the calling process) is always the same, so
    /// a repeated call is a retry and the epoch stays 1.
    pub async fn open(&self, client: &str) -> Response {
        let body = json!({"incarnation": "6ba7b810-9dad-41d1-80b4-00c04fd430c8", "create": true});
        self.post(&format!("/v1/clients/{client}/open"), body).await
    }

    /// Begins a transaction at epoch 1.
    pub async fn begin(&self, client: &str, txn: &str) -> Response {
        self.put(&format!("/v1/clients/{client}/txns/{txn}"), json!({"epoch": 1})).await
    }
}

/// A fully read HTTP response.
#[derive(Debug)]
pub struct Response {
    pub status: u16,
    pub headers: reqwest::header::HeaderMap,
    /// `Null` if the body is not JSON.
    pub body: Value,
}

impl Response {
    pub async fn read(response: reqwest::Response) -> Self {
        let status = response.status().as_u16();
        let headers = response.headers().clone();
        let bytes = response.bytes().await.unwrap();
        Self { status, headers, body: serde_json::from_slice(&bytes).unwrap_or(Value::Null) }
    }

    pub fn header(&self, name: &str) -> Option<&str> {
        self.headers.get(name).map(|value| value.to_str().unwrap())
    }

    /// Returns the error code, or an empty string if the body has none.
    pub fn code(&self) -> &str {
        self.body["code"].as_str().unwrap_or("")
    }

    /// Returns the status and code of an error response, after checking the headers that every error must have.
    pub fn rejection(&self) -> (u16, &str) {
        assert_eq!(self.header("content-type"), Some("application/problem+json"), "{self:?}");
        assert_eq!(self.body["status"], self.status);
        let retry_after = matches!(self.status, 429 | 503).then_some("1");
        assert_eq!(self.header("retry-after"), retry_after);
        assert_eq!(self.header("cache-control"), Some("no-store"));
        (self.status, self.code())
    }
}
