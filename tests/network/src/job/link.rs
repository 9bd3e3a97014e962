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
use ratified_runtime::{
    Cause, SinkError,
    spi::{Point, transport::HttpTransport},
};
use tokio::{sync::Notify, time::timeout};
use tower_service::Service as _;

use super::{
    choices::Choice,
    database::Database,
    failover,
    input::{Origin, Record, letter_subject},
    losses::Losses,
    race,
    simulation::{Sim, State, sleep_ms},
    situations::Situation,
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
    /// It has died by itself, in the middle of a write.
    pub(super) has_crashed: bool,
    pub(super) is_skipping: bool,
    pub(super) is_renamed: bool,
    /// `reset` publishes the pending commits whatever the destination has lost.
    pub(super) is_resetting: bool,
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
    /// The database's count of failovers when the process began to check its present commit.
    checked_failovers: u64,
    /// That count when it last published rows.
    rows_published_at: u64,
    /// It is between the decision of a commit and its acknowledgement.
    pub(super) is_publishing: bool,
    has_finished_commit: bool,
    /// The commit that it is publishing has arrived without its predecessor.
    has_published_after_gap: bool,
    /// It has listed the records since its last decision.
    pub(super) has_listed: bool,
    /// It has written a commit record with a separate call since its last commit was published.
    pub(super) has_put_commit_record: bool,
}

/// Whether an object is a heartbeat or a flag, rather than a record of the job's commits.
pub(super) fn is_about_copies(name: &str) -> bool {
    name.contains(".standby")
}

impl Link {
    pub(super) fn new(sim: &Sim, role: &str) -> Self {
        let mut state = sim.state();
        state.processes += 1;
        let name = format!("{role}-{}", state.processes);
        let life = Arc::new(Mutex::new(Life { checked_failovers: state.database.failovers, ..Life::default() }));
        Self { sim: sim.clone(), name, started_ms: sim.world.now_ms(), life, woken: Arc::default() }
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

    /// Follows the steps of the process's commits.
    pub(super) fn note_point(&self, point: Point) {
        let failovers = self.sim.state().database.failovers;
        let mut life = self.life();
        match point {
            // A direct commit has made its checks. Its other parts are published after its decision.
            Point::Prepared => {
                life.checked_failovers = failovers;
                if life.has_put_commit_record {
                    drop(life);
                    self.sim.reach(Situation::AnnouncedCommit);
                }
            }
            Point::Decided => {
                // Publishing a staged commit begins with its checks.
                if self.sim.is_staged() || self.sim.has(Choice::WriteAhead) {
                    life.checked_failovers = failovers;
                }
                life.is_publishing = true;
                life.has_published_after_gap = false;
                life.has_listed = false;
            }
            Point::Applied if life.has_published_after_gap => {
                self.sim
                    .world
                    .record_violation(format!("{} has completed a commit that lacks its predecessor", self.name));
            }
            Point::Acked => {
                life.is_publishing = false;
                life.has_finished_commit = true;
                life.has_put_commit_record = false;
            }
            _ => {}
        }
    }

    /// Ends the process at once. This never returns.
    pub(super) async fn crash(&self) {
        self.sim.log(format!("{} crashes", self.name));
        self.sim.disturb(0);
        self.life().is_dead = true;
        self.life().has_crashed = true;
        self.woken.notify_waiters();
        pending().await
    }

    pub(super) async fn crashed(&self) {
        while !self.life().has_crashed {
            self.woken.notified().await;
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
        failover::before_request(self, Some(label));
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
        let handle = async {
            failover::before_request(self, None);
            query(&self.sim.state().database)
        };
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
        let output_before = state.database.output_count();
        let writes_before = state.database.writes;
        let result = change(&mut state.database);
        if state.database.writes == writes_before {
            self.sim.world.trace(format!("  {}: {label}, without effect", self.name));
            return result;
        }
        let rows: Vec<_> = state.database.rows[rows_before..].iter().map(|row| row.id).collect();
        let letters = state.database.letters.len() - letters_before;
        if state.lost_writes_at >= Some(self.started_ms) {
            let State { database, model, may_have_diverged, .. } = &mut *state;
            *may_have_diverged = true;
            // Letters that follow their commit's rows in the new primary are no orphans, nor are those that join them.
            if database.rows.len() == database.rows_at_failover && !self.sim.has(Choice::JoinedLetters) {
                model
                    .orphans
                    .extend(database.letters[letters_before..].iter().map(|letter| letter_subject(&letter.content)));
            }
        }
        let is_unchecked = self.life().checked_failovers < state.database.failovers;
        let is_of_commit = state.database.output_count() > output_before
            || label.contains("/commit_")
            || label.contains("/done_")
            || (self.life().is_publishing && label.contains("output/marker/") && !is_about_copies(label));
        if state.lost_writes_at >= Some(self.started_ms) {
            if is_unchecked && is_of_commit {
                state.losses.note_unchecked_write();
            }
        } else if self.is_copy() && self.life().has_finished_commit && !rows.is_empty() {
            // A new process has found the destination intact, and has continued.
            state.losses = Losses::default();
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
        if !rows.is_empty() {
            failover::note_rows(&self.sim);
            self.check_predecessor(rows_before, is_unchecked);
        }
        result
    }

    /// Guarantee 10, for the rows after the first `rows_before`. Only a failover between a commit's checks and its
    /// publication may leave it without its predecessor. The process must then notice that before it completes the
    /// commit.
    fn check_predecessor(&self, rows_before: usize, is_unchecked: bool) {
        let state = self.sim.state();
        let first = state.database.rows[rows_before];
        if state.lost_writes_at.is_none() || first.origin == Origin::Redrive || self.life().is_resetting {
            return;
        }
        let missing = state.model.first_missing(&state.database, first.id);
        let may_lack_it = is_unchecked && self.life().rows_published_at < state.database.failovers;
        self.life().rows_published_at = state.database.failovers;
        drop(state);
        let Some(missing) = missing else { return };
        if may_lack_it {
            self.life().has_published_after_gap = true;
            self.sim.reach(Situation::PublishedAfterGap);
        } else {
            let fact = format!("{} has published input {} although {missing} is missing", self.name, first.id);
            self.sim.world.record_violation(fact);
        }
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
