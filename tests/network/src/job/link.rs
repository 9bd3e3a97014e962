//! One process's connection to the servers. All its I/O passes here, so this is where it is frozen or killed.

use std::{
    future::{pending, poll_fn},
    sync::{Arc, Mutex, MutexGuard},
    task::Poll,
    time::Duration,
};

use async_trait::async_trait;
use axum::body::{Body, to_bytes};
use futures_util::future::BoxFuture;
use ratified_runtime::{Cause, SinkError, job::StateStore, transport::HttpTransport};
use tokio::{sync::Notify, time::timeout};
use tower_service::Service as _;

use super::{
    choices::Choice,
    database::Database,
    input::{Record, letter_subject},
    race,
    simulation::{Sim, State, sleep_ms},
};

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Server {
    Database,
    Coordinator,
    Source,
    /// The service that a flaky step calls.
    Lookup,
}

#[derive(Clone)]
pub(super) struct Link {
    pub(super) sim: Sim,
    pub(super) name: String,
    pub(super) started_ms: u64,
    life: Arc<Mutex<Life>>,
    woken: Arc<Notify>,
}

/// What has happened to a process.
#[derive(Debug, Clone, Default)]
pub(super) struct Life {
    pub(super) is_dead: bool,
    pub(super) is_skipping: bool,
    /// The process is a command that must only show its preview.
    pub(super) is_preview: bool,
    frozen_until_ms: u64,
    /// Until then, the process reaches no server.
    pub(super) cut_off_until_ms: u64,
    /// A request has failed or was delayed.
    pub(super) met_fault: bool,
    /// The object with the staged rows of its open transaction.
    pub(super) staged: Option<String>,
    pub(super) met_bad_record: bool,
    pub(super) met_broken_sink: bool,
}

impl Link {
    pub(super) fn new(sim: &Sim, role: &str) -> Self {
        let mut state = sim.state();
        state.processes += 1;
        let name = format!("{role}-{}", state.processes);
        Self { sim: sim.clone(), name, started_ms: sim.world.now_ms(), life: Arc::default(), woken: Arc::default() }
    }

    pub(super) fn life(&self) -> MutexGuard<'_, Life> {
        self.life.lock().expect("no panic")
    }

    pub(super) fn note_bad_record(&self, record: Record) {
        self.sim.world.trace(format!("  {}: meets the bad {:?} {}", self.name, record.origin, record.id));
        self.life().met_bad_record = true;
        let life = self.life().clone();
        if life.is_skipping && !life.is_preview {
            self.sim.state().model.skipped.insert((record.id, record.origin));
        }
    }

    pub(super) fn is_copy(&self) -> bool {
        self.name.starts_with("copy")
    }

    pub(super) fn freeze(&self, duration_ms: u64) {
        let mut life = self.life();
        life.frozen_until_ms = self.sim.world.now_ms() + duration_ms;
        life.met_fault = true;
    }

    pub(super) fn wake(&self) {
        if self.frozen_for_ms() > 0 && !self.life().is_dead {
            self.sim.log(format!("{} wakes", self.name));
            self.sim.disturb(0);
            self.life().frozen_until_ms = 0;
            self.woken.notify_waiters();
        }
    }

    pub(super) fn frozen_for_ms(&self) -> u64 {
        self.life().frozen_until_ms.saturating_sub(self.sim.world.now_ms())
    }

    pub(super) async fn until_running(&self) {
        while self.frozen_for_ms() > 0 {
            let _ = timeout(Duration::from_millis(self.frozen_for_ms()), self.woken.notified()).await;
        }
        if self.life().is_dead {
            pending::<()>().await;
        }
    }

    /// Polls the process's main task only while it is not frozen. Background tasks stop at their next I/O.
    pub(super) async fn run<T>(self, mut main: BoxFuture<'static, T>) -> T {
        loop {
            self.until_running().await;
            let until_frozen = poll_fn(|context| match self.frozen_for_ms() {
                0 => main.as_mut().poll(context).map(Some),
                _ => Poll::Ready(None),
            });
            if let Some(result) = until_frozen.await {
                self.life().is_dead = true;
                return result;
            }
        }
    }

    async fn before_write(&self, label: &str) {
        race::before_write(self, label);
        self.until_running().await;
    }

    async fn travel(&self) {
        sleep_ms(1 + self.sim.world.random_below(self.sim.max_latency_ms)).await;
        self.until_running().await;
    }

    pub(super) fn fault(&self, what: &str) -> Cause {
        self.sim.disturb(0);
        self.life().met_fault = true;
        self.sim.world.trace(format!("  {}: {what}", self.name));
        Cause::temporary(what)
    }

    /// After an error, `handle` may or may not have run.
    pub(super) async fn request<T>(&self, server: Server, handle: impl Future<Output = T>) -> Result<T, Cause> {
        self.travel().await;
        let is_cut_off = self.life().cut_off_until_ms > self.sim.world.now_ms();
        if is_cut_off || self.sim.is_down(server) || self.sim.strikes(Choice::LostResponse, 240) {
            return Err(self.fault("the request was lost"));
        }
        let response = handle.await;
        if matches!(server, Server::Database | Server::Coordinator) {
            self.sim.requests.send_modify(|count| *count += 1);
        }
        if self.sim.strikes(Choice::LateResponse, 100) {
            self.fault("the response is late");
            let delay = self.sim.pick(&[100, 300, 1000, 3000]);
            self.sim.disturb(delay);
            sleep_ms(delay).await;
        }
        self.travel().await;
        if self.sim.strikes(Choice::LostResponse, 120) {
            return Err(self.fault("the response was lost"));
        }
        Ok(response)
    }

    pub(super) async fn read<T>(&self, query: impl FnOnce(&Database) -> T) -> Result<T, SinkError> {
        let handle = async { query(&self.sim.state().database) };
        self.request(Server::Database, handle).await.map_err(SinkError::indeterminate)
    }

    pub(super) async fn write<T>(&self, label: &str, change: impl FnOnce(&mut Database) -> T) -> Result<T, SinkError> {
        let handle = async {
            self.before_write(label).await;
            self.apply(label, change)
        };
        self.request(Server::Database, handle).await.map_err(SinkError::indeterminate)
    }

    /// Handles a write that has arrived, even if its process has died since.
    pub(super) fn apply<T>(&self, label: &str, change: impl FnOnce(&mut Database) -> T) -> T {
        let mut state = self.sim.state();
        let rows_before = state.database.rows.len();
        let letters_before = state.database.letters.len();
        let result = change(&mut state.database);
        let rows: Vec<_> = state.database.rows[rows_before..].iter().map(|row| row.id).collect();
        let letters = state.database.letters.len() - letters_before;
        if state.lost_writes_at >= Some(self.started_ms) {
            let State { database, model, may_have_diverged, .. } = &mut *state;
            *may_have_diverged = true;
            // Letters that follow their commit's rows in the new primary are no orphans.
            if database.rows.len() == database.rows_at_failover {
                model
                    .orphans
                    .extend(database.letters[letters_before..].iter().map(|letter| letter_subject(&letter.content)));
            }
        }
        if !rows.is_empty() {
            state.writer.clone_from(&self.name);
        }
        let must_not_publish = self.is_copy() && state.pauses.forbids_output;
        drop(state);
        if rows.is_empty() && letters == 0 {
            self.note_write(label);
        } else {
            self.note_write(&format!("{label}, with {letters} letters and rows {rows:?}"));
            if must_not_publish {
                self.sim.world.record_violation(format!("{} has written output during a pause", self.name));
            }
        }
        result
    }

    fn note_write(&self, label: &str) {
        self.sim.world.trace(format!("  {}: {label}", self.name));
        self.sim.state().last_writes.insert(self.name.clone(), self.sim.world.now_ms());
    }

    pub(super) async fn set(&self, name: String, value: Option<Vec<u8>>) -> Result<(), SinkError> {
        let label = format!("{} {name}", if value.is_some() { "put" } else { "delete" });
        self.write(&label, |database| database.set(name, value)).await
    }
}

#[async_trait]
impl HttpTransport for Link {
    async fn execute(&self, request: reqwest::Request) -> Result<reqwest::Response, Cause> {
        let mut router = self.sim.coordinator.clone().expect("a coordinator");
        let mut request = http::Request::try_from(request).map_err(Cause::new)?;
        *request.uri_mut() = request.uri().path_and_query().expect("a path").clone().into();
        request.headers_mut().insert(http::header::HOST, http::HeaderValue::from_static("coordinator"));
        let handle = async {
            if request.method() != http::Method::GET {
                self.before_write(request.uri().path()).await;
                self.note_write(request.uri().path());
            }
            let Ok(response) = router.call(request.map(Body::new)).await;
            let (parts, body) = response.into_parts();
            http::Response::from_parts(parts, to_bytes(body, usize::MAX).await.expect("a body")).into()
        };
        self.request(Server::Coordinator, handle).await
    }
}

/// The database's objects below a prefix.
pub(super) struct Objects {
    pub(super) link: Link,
    pub(super) prefix: String,
}

impl Objects {
    pub(super) fn name(&self, key: &str) -> String {
        format!("{}{key}", self.prefix)
    }
}

#[async_trait]
impl StateStore for Objects {
    async fn put(&self, name: &str, bytes: Vec<u8>) -> Result<(), Cause> {
        self.link.set(self.name(name), Some(bytes)).await.map_err(Cause::temporary)
    }

    async fn get(&self, name: &str) -> Result<Option<Vec<u8>>, Cause> {
        self.link.read(|database| database.get(&self.name(name))).await.map_err(Cause::temporary)
    }

    async fn list(&self) -> Result<Vec<String>, Cause> {
        self.link.read(|database| database.list(&self.prefix)).await.map_err(Cause::temporary)
    }

    async fn delete(&self, name: &str) -> Result<(), Cause> {
        self.link.set(self.name(name), None).await.map_err(Cause::temporary)
    }
}
