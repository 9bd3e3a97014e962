//! Tests transactions whose participants run in separate processes.
//!
//! The test owns each transaction and decides it. A participant joins it, stages rows in a file sink, and applies the
//! decision. Even if a participant or the coordinator is killed at any step, all participants must apply the same
//! outcome. tests/src/participant.rs describes the commands and the output of a participant's process.

#![allow(clippy::unwrap_used, clippy::panic, reason = "a failure here is a failed test")]

use std::{fs::File, process::Stdio, time::Duration};

use ratified::{
    ApiOptions, ClientName, CoordinatorApi, Epoch, Outcome, TxnId, TxnState,
    protocol::{BeginRequest, CommitRequest, ParticipantName},
    spi::RetryDelays,
};
use ratified_crash::{
    check::check_exactly_once,
    job::{Api, JobSpec},
};
use ratified_protocol::{EpochRequest, Incarnation, OpenRequest, RetireRequest};
use ratified_tests::{
    config::Config,
    poll,
    process::Ratifyd,
    proxy::{FaultProxy, pass},
};
use tempfile::TempDir;
use tokio::{
    io::{AsyncBufReadExt, AsyncWriteExt, BufReader, Lines},
    process::{Child, ChildStdout, Command},
    time::timeout,
};
use uuid::Uuid;

const ROWS: u64 = 10;

/// A coordinator, a proxy that gives it a stable address, and the client that owns the transactions.
struct Harness {
    ratifyd: Ratifyd,
    proxy: FaultProxy,
    dir: TempDir,
    owner: CoordinatorApi,
    client: ClientName,
    epoch: Epoch,
}

impl Harness {
    async fn new() -> Self {
        let ratifyd = Ratifyd::start(Config::new()).await;
        let proxy = FaultProxy::start(ratifyd.address(), pass());
        let delays = RetryDelays { first: Duration::from_millis(2), longest: Duration::from_millis(50) };
        let owner = CoordinatorApi::with_options(&proxy.url(), ApiOptions::default().delays(delays)).unwrap();
        let mut harness = Self {
            ratifyd,
            proxy,
            dir: tempfile::tempdir().unwrap(),
            owner,
            client: "owner".parse().unwrap(),
            epoch: Epoch::FIRST,
        };
        harness.open_owner().await;
        harness
    }

    /// Opens the client as a new owner, which fences the previous epoch.
    async fn open_owner(&mut self) {
        let request = OpenRequest {
            incarnation: Incarnation::new(Uuid::new_v4()),
            owner: None,
            create: true,
            generation: None,
            if_epoch: None,
        };
        self.epoch = self.owner.open(&self.client, &request).await.unwrap().epoch;
    }

    async fn begin(&self) -> TxnId {
        let id = TxnId::try_from(Uuid::now_v7()).unwrap();
        let request = BeginRequest { epoch: Some(self.epoch), ..BeginRequest::default() };
        self.owner.begin(&self.client, id, &request).await.unwrap();
        id
    }

    async fn decide(&self, id: TxnId, outcome: Outcome) {
        let epoch = Some(self.epoch);
        match outcome {
            Outcome::Committed => {
                let request = CommitRequest { epoch, ..CommitRequest::default() };
                drop(self.owner.commit(&self.client, id, &request, None).await.unwrap());
            }
            Outcome::Aborted => {
                drop(self.owner.abort(&self.client, id, &EpochRequest { epoch }, None).await.unwrap());
            }
        }
    }

    async fn until_ended(&self, id: TxnId) -> TxnState {
        let wait = Some(Duration::from_secs(20));
        self.owner.get(&self.client, id, wait).await.unwrap().state.known().unwrap()
    }

    /// Starts a participant. If `dies_at` names a kill point, the process kills itself there.
    fn start(&self, scenario: &str, name: &str, dies_at: Option<&str>) -> ParticipantProcess {
        let program = env!("CARGO_BIN_EXE_job");
        let name = format!("{scenario}.{name}");
        let spec = JobSpec::new(program, Api::Plain, self.proxy.url(), self.dir.path(), &name);
        ParticipantProcess::start(&JobSpec { hold: dies_at.map(|point| (point.to_owned(), 1)), ..spec })
    }
}

/// A participant's process.
struct ParticipantProcess {
    child: Child,
    lines: Lines<BufReader<ChildStdout>>,
    dir: std::path::PathBuf,
}

impl ParticipantProcess {
    fn start(spec: &JobSpec) -> Self {
        let dir = &spec.dir;
        std::fs::create_dir_all(dir).unwrap();
        let log = File::options().create(true).append(true).open(dir.join("log")).unwrap();
        let mut command = Command::new(&spec.program);
        command.args(["participant", &serde_json::to_string(spec).unwrap()]);
        command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(log).kill_on_drop(true);
        let mut child = command.spawn().unwrap();
        let lines = BufReader::new(child.stdout.take().unwrap()).lines();
        Self { child, lines, dir: dir.to_owned() }
    }

    /// Returns the next line of output, or `None` if the process has exited.
    async fn read_line(&mut self) -> Option<String> {
        timeout(poll::WAIT_TIMEOUT, self.lines.next_line()).await.unwrap().unwrap()
    }

    async fn expect_line(&mut self, line: &str) {
        assert_eq!(self.read_line().await.as_deref(), Some(line), "{}", self.log());
    }

    async fn send_line(&mut self, line: &str) {
        // The process may already have killed itself.
        let _ = self.child.stdin.as_mut().unwrap().write_all(format!("{line}\n").as_bytes()).await;
    }

    async fn join(&mut self, harness: &Harness, id: TxnId) {
        self.send_line(&format!("join {} {id} {} 0 {ROWS}", harness.client, harness.epoch)).await;
    }

    /// Asserts that the process exits without more output. `killed` is whether a signal must have ended it.
    async fn expect_exit(&mut self, killed: bool) {
        assert_eq!(self.read_line().await, None);
        let status = self.child.wait().await.unwrap();
        assert_eq!(status.code().is_none(), killed, "{status}: {}", self.log());
    }

    fn log(&self) -> String {
        std::fs::read_to_string(self.dir.join("log")).unwrap()
    }

    fn check(&self, outcome: Outcome, context: &str) {
        let rows = if outcome == Outcome::Committed { ROWS } else { 0 };
        check_exactly_once(&self.dir.join("out"), rows).unwrap_or_else(|message| panic!("{context}: {message}"));
    }
}

/// Whether the coordinator also crashes while the participant is down.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Meanwhile {
    Nothing,
    CoordinatorCrashes,
}

/// Runs a transaction with two participants. The first dies at `point` and restarts after the decision. Both must apply
/// the same outcome.
async fn kill_participant_at(harness: &mut Harness, point: &str, planned: Outcome, meanwhile: Meanwhile) {
    let scenario = format!("{point}-{planned:?}-{meanwhile:?}");
    let mut second = harness.start(&scenario, "second", None);
    second.expect_line("open 0 0").await;
    let mut first = harness.start(&scenario, "first", Some(point));
    first.expect_line("open 0 0").await;
    let id = harness.begin().await;
    first.join(harness, id).await;
    second.join(harness, id).await;
    second.expect_line(&format!("flushed {id}")).await;
    // The owner may commit only if every participant has confirmed its flush.
    let has_flushed = first.read_line().await == Some(format!("flushed {id}"));
    let outcome = if has_flushed { planned } else { Outcome::Aborted };
    if meanwhile == Meanwhile::CoordinatorCrashes && !has_flushed {
        harness.ratifyd.crash().await;
    }
    harness.decide(id, outcome).await;
    first.expect_exit(true).await;
    if meanwhile == Meanwhile::CoordinatorCrashes {
        harness.ratifyd.crash().await;
    }
    let mut first = harness.start(&scenario, "first", None);
    assert!(first.read_line().await.is_some_and(|line| line.starts_with("open ")), "{scenario}: {}", first.log());
    let expected = if outcome == Outcome::Committed { TxnState::Committed } else { TxnState::Aborted };
    assert_eq!(harness.until_ended(id).await, expected, "{scenario}: {}", first.log());
    for participant in [&mut first, &mut second] {
        participant.send_line("idle").await;
        participant.expect_line("idle").await;
        participant.check(outcome, &scenario);
    }
}

/// The kill points before a participant confirms its flush to the owner.
const POINTS_UNTIL_FLUSH: [&str; 5] = ["noted", "joined", "out.Write", "out.SyncFile", "flushed"];

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn participant_killed_before_confirming_its_flush_aborts_the_transaction_for_all() {
    let mut harness = Harness::new().await;
    for meanwhile in [Meanwhile::Nothing, Meanwhile::CoordinatorCrashes] {
        for point in POINTS_UNTIL_FLUSH {
            kill_participant_at(&mut harness, point, Outcome::Committed, meanwhile).await;
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn participant_killed_while_applying_a_commit_applies_it_once_after_restart() {
    let mut harness = Harness::new().await;
    for meanwhile in [Meanwhile::Nothing, Meanwhile::CoordinatorCrashes] {
        for point in ["decided", "out.Rename.0", "out.Rename.1", "applied", "acknowledged"] {
            kill_participant_at(&mut harness, point, Outcome::Committed, meanwhile).await;
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn participant_killed_while_applying_an_abort_leaves_no_data_after_restart() {
    let mut harness = Harness::new().await;
    for meanwhile in [Meanwhile::Nothing, Meanwhile::CoordinatorCrashes] {
        for point in ["decided", "out.Remove", "applied", "acknowledged"] {
            kill_participant_at(&mut harness, point, Outcome::Aborted, meanwhile).await;
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn waiting_participant_survives_coordinator_restarts() {
    let mut harness = Harness::new().await;
    let mut participant = harness.start("waits", "p", None);
    participant.expect_line("open 0 0").await;
    let id = harness.begin().await;
    participant.join(&harness, id).await;
    participant.expect_line(&format!("flushed {id}")).await;
    for _ in 0..2 {
        harness.ratifyd.crash().await;
    }
    harness.decide(id, Outcome::Committed).await;
    assert_eq!(harness.until_ended(id).await, TxnState::Committed);
    participant.send_line("idle").await;
    participant.expect_line("idle").await;
    participant.check(Outcome::Committed, "after two restarts");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn new_owner_aborts_the_open_transaction_and_the_old_epoch_cannot_join() {
    let mut harness = Harness::new().await;
    let mut participant = harness.start("successor", "p", None);
    participant.expect_line("open 0 0").await;
    let id = harness.begin().await;
    participant.join(&harness, id).await;
    participant.expect_line(&format!("flushed {id}")).await;
    let old = harness.epoch;
    harness.open_owner().await;
    assert_eq!(harness.until_ended(id).await, TxnState::Aborted);
    let next = harness.begin().await;
    participant.send_line(&format!("join {} {next} {old} 0 {ROWS}", harness.client)).await;
    let rejection = participant.read_line().await.unwrap();
    assert!(rejection.starts_with("refused the epoch given for client owner is not current"), "{rejection}");
    participant.join(&harness, next).await;
    participant.expect_line(&format!("flushed {next}")).await;
    harness.decide(next, Outcome::Committed).await;
    participant.send_line("idle").await;
    participant.expect_line("idle").await;
    participant.check(Outcome::Committed, "after the old epoch was rejected");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn participant_cannot_join_a_decided_transaction() {
    let harness = Harness::new().await;
    let mut participant = harness.start("late", "p", None);
    participant.expect_line("open 0 0").await;
    let id = harness.begin().await;
    harness.decide(id, Outcome::Committed).await;
    participant.join(&harness, id).await;
    let rejection = participant.read_line().await.unwrap();
    assert!(rejection.starts_with(&format!("refused cannot join transaction {id} of owner")), "{rejection}");
    participant.send_line("idle").await;
    participant.expect_line("idle").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn retired_participant_exits_with_an_error_and_cannot_join() {
    let harness = Harness::new().await;
    let mut participant = harness.start("retired", "p", None);
    participant.expect_line("open 0 0").await;
    let id = harness.begin().await;
    participant.join(&harness, id).await;
    participant.expect_line(&format!("flushed {id}")).await;
    let name: ParticipantName = "retired.p".parse().unwrap();
    harness.owner.retire(&name, &RetireRequest::new("test".to_owned().try_into().unwrap())).await.unwrap();
    participant.expect_exit(false).await;
    let message = "job: retired.p is retired and may have missed decisions";
    assert!(participant.log().contains(message), "{}", participant.log());
    // After a restart, the participant still applies a decision that was made while it was retired.
    harness.decide(id, Outcome::Committed).await;
    let mut participant = harness.start("retired", "p", None);
    participant.expect_line("open 1 0").await;
    participant.check(Outcome::Committed, "decided without it");
    let next = harness.begin().await;
    participant.join(&harness, next).await;
    let message = message.strip_prefix("job: ").unwrap();
    let expected = format!("refused {message}; check its staged data, then run `ratify reinstate`");
    assert_eq!(participant.read_line().await.unwrap(), expected);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn participant_that_lost_committed_data_exits_and_names_the_transaction() {
    let harness = Harness::new().await;
    let mut participant = harness.start("lost", "p", None);
    participant.expect_line("open 0 0").await;
    let id = harness.begin().await;
    participant.join(&harness, id).await;
    participant.expect_line(&format!("flushed {id}")).await;
    participant.child.kill().await.unwrap();
    std::fs::remove_dir_all(participant.dir.join("pending")).unwrap();
    harness.decide(id, Outcome::Committed).await;
    let mut participant = harness.start("lost", "p", None);
    participant.expect_line("open 0 0").await;
    participant.expect_exit(false).await;
    let message = format!("{id} of owner is committed, but lost.p has no flushed data for it");
    assert!(participant.log().contains(&message), "{}", participant.log());
    let txn = harness.owner.get(&harness.client, id, None).await.unwrap();
    assert_eq!(txn.state, TxnState::Committing, "the lost commit must stay unacknowledged");
}
