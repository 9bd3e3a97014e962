//! Shared test fixtures. [`World`] holds an in-process coordinator, an in-memory sink and a pending store.
#![allow(dead_code, reason = "each test file uses its part")]

#[cfg(feature = "testkit")]
pub(crate) mod contract;
pub(crate) mod database;
pub(crate) mod descriptors;
pub(crate) mod numbers;
pub(crate) mod plan;
pub(crate) mod sink;
pub(crate) mod site;

use std::{
    net::SocketAddr,
    path::Path,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};

use ratified::{
    ApiOptions, CheckpointId, ClientName, CoordinatorApi, EngineSink, EngineSinkBuilder, JobSinkBuilder, RuntimeError,
    SinkName, Snapshot, TxnQuery, TxnState, Worker,
    engine::SinkBuilder,
    job::{JobBuilder, JobError, JobReport, JobSource, Pipeline, RetryPolicy, RunError, Summary},
    protocol::{BeginRequest, ClientQuery, CommitRequest, PrepareRequest, Txn},
    spi::{MemoryStore, PendingStore, RetryDelays},
    testkit::NetworkFault,
};
use ratified_coordinator::{Config, Coordinator, Handle};
use ratified_protocol::ParticipantSet;
use sink::TestSink;
use tempfile::TempDir;

/// The faults that a client notices at once.
pub(crate) const QUICK_FAULTS: [NetworkFault; 7] = [
    NetworkFault::LoseRequest,
    NetworkFault::LoseResponse,
    NetworkFault::TruncateResponse,
    NetworkFault::ReplaceResponse("<html>Please log in</html>"),
    NetworkFault::ReplaceResponse(""),
    NetworkFault::DeliverTwice,
    NetworkFault::GatewayError(502),
];

/// A coordinator that can be restarted at the same address, with the sink and the pending store of one job.
pub(crate) struct World {
    pub(crate) coordinator: Option<Handle>,
    pub(crate) config: Config,
    pub(crate) sink: TestSink,
    pub(crate) pending: MemoryStore,
    pub(crate) dir: TempDir,
}

impl World {
    pub(crate) async fn start() -> Self {
        Self::with(|_| {}).await
    }

    pub(crate) async fn with(change: impl FnOnce(&mut Config)) -> Self {
        let dir = tempfile::tempdir().unwrap();
        let mut config = Config::local(dir.path().join("data"));
        change(&mut config);
        let coordinator = Coordinator::start(config.clone()).await.unwrap();
        config.listen = coordinator.local_addr();
        Self { coordinator: Some(coordinator), config, sink: TestSink::default(), pending: MemoryStore::new(), dir }
    }

    pub(crate) fn addr(&self) -> SocketAddr {
        self.config.listen
    }

    pub(crate) fn api(&self) -> CoordinatorApi {
        api_at(self.addr())
    }

    pub(crate) async fn stop_coordinator(&mut self) {
        self.coordinator.take().unwrap().shutdown().await.unwrap();
    }

    pub(crate) async fn start_coordinator(&mut self) {
        self.coordinator = Some(Coordinator::start(self.config.clone()).await.unwrap());
    }

    pub(crate) fn builder(&self) -> EngineSinkBuilder<TestSink> {
        self.builder_at(self.api())
    }

    pub(crate) fn builder_at(&self, api: CoordinatorApi) -> EngineSinkBuilder<TestSink> {
        self.any_builder_at(api)
    }

    fn any_builder_at<D: Default>(&self, api: CoordinatorApi) -> SinkBuilder<TestSink, D> {
        SinkBuilder::new(self.sink.clone(), api)
            .pending(self.pending.clone())
            .open_deadline(Duration::from_secs(20))
            .batch_records(1)
    }

    /// Returns a builder for a job that takes its own checkpoints.
    pub(crate) fn job_builder(&self) -> JobSinkBuilder<TestSink> {
        self.job_builder_at(self.api())
    }

    pub(crate) fn job_builder_at(&self, api: CoordinatorApi) -> JobSinkBuilder<TestSink> {
        self.any_builder_at(api)
    }

    /// Returns a job that writes one record per call to this world's sink, and does not restart.
    pub(crate) fn single_run<J: JobSource, const IS_SOURCE: bool>(
        &self,
        steps: Pipeline<J, String, IS_SOURCE>,
    ) -> JobBuilder<J, TestSink> {
        let pending = self.pending.clone();
        steps
            .sink(self.sink.clone())
            .coordinator_api(self.api())
            .sink_options(|options| options.pending(pending).open_deadline(Duration::from_secs(20)).batch_records(1))
            .retry_policy(no_restarts())
            .stop_on_signals(false)
    }

    /// Opens the only worker's sink of a job that has never run.
    pub(crate) async fn first(&self) -> EngineSink<TestSink> {
        self.builder().first_start(true).open(name(), None, []).await.unwrap()
    }

    /// Opens the only worker's sink of a restarted job.
    pub(crate) async fn restore(
        &self,
        checkpoint: u64,
        snapshot: Snapshot,
    ) -> Result<EngineSink<TestSink>, RuntimeError> {
        self.builder().open(name(), Some(CheckpointId::new(checkpoint)), [snapshot]).await
    }

    /// Returns the state of each transaction that the client has begun in the sink, oldest first.
    pub(crate) async fn states(&self, client: &ClientName) -> Vec<TxnState> {
        let mut states = Vec::new();
        for id in self.sink.ids(client) {
            states.push(self.api().get(client, id, None).await.unwrap().state.known().unwrap());
        }
        states
    }

    pub(crate) async fn client_store_id(&self) -> Option<ratified_runtime::spi::StoreIdentity> {
        let api = self.api();
        api.version().await.unwrap();
        api.known_store()
    }

    /// Returns the transactions that are not in a terminal state.
    pub(crate) async fn unfinished(&self) -> Vec<Txn> {
        self.api().txns(&Default::default()).await.unwrap().items
    }
}

pub(crate) fn api_at(addr: SocketAddr) -> CoordinatorApi {
    let delays = RetryDelays { first: Duration::from_millis(2), longest: Duration::from_millis(20) };
    let options = ApiOptions::default().delays(delays).request_timeout(Duration::from_secs(5));
    CoordinatorApi::with_options(&format!("http://{addr}"), options).unwrap()
}

pub(crate) fn no_restarts() -> RetryPolicy {
    RetryPolicy::default().max_restarts_without_progress(0)
}

/// Returns the report of a run's last attempt, for a source whose position is a number.
pub(crate) fn report_of(summary: Summary) -> JobReport<u64> {
    summary.last_attempt().unwrap().clone()
}

/// Returns the error of a run's last attempt.
pub(crate) fn last_error(error: RunError) -> JobError {
    match error.job_error().unwrap_or_else(|| panic!("the job has not started: {error}")) {
        JobError::RestartsExhausted { last, .. } => JobError::clone(last),
        other => other.clone(),
    }
}

pub(crate) fn name() -> SinkName {
    "job.sink".parse().unwrap()
}

pub(crate) fn client(slot: u32) -> ClientName {
    format!("job.sink.{slot}").parse().unwrap()
}

pub(crate) fn worker(index: u32, parallelism: u32) -> Worker {
    Worker::new(index, parallelism).unwrap()
}

pub(crate) fn checkpoint(id: u64) -> ratified::Barrier {
    ratified::Barrier::checkpoint(CheckpointId::new(id))
}

pub(crate) fn completed(id: u64) -> CheckpointId {
    CheckpointId::new(id)
}

/// Returns the id that an error about lost output suggests for `accept_loss_through`.
pub(crate) fn suggested_id(error: &str) -> ratified::TxnId {
    let (_, rest) = error.split_once("accept_loss_through to ").unwrap_or_else(|| panic!("no id in: {error}"));
    rest.split(',').next().unwrap().parse().unwrap()
}

/// Copies a directory, as a backup would.
pub(crate) fn copy_dir(from: &Path, to: &Path) {
    std::fs::create_dir_all(to).unwrap();
    for entry in std::fs::read_dir(from).unwrap() {
        let entry = entry.unwrap();
        let target = to.join(entry.file_name());
        if entry.file_type().unwrap().is_dir() {
            copy_dir(&entry.path(), &target);
        } else {
            std::fs::copy(entry.path(), target).unwrap();
        }
    }
}

/// Opens the pending log of one client, so that a test can read or add entries.
pub(crate) async fn log_of(
    store: &impl PendingStore,
    client: &ClientName,
) -> std::sync::Arc<dyn ratified::spi::PendingLog> {
    store.open(client).await.unwrap()
}

/// Returns a world in which checkpoint 1 is committed and a transaction of checkpoint 2 is prepared, and the snapshot
/// of checkpoint 2.
pub(crate) async fn one_committed_one_prepared() -> (World, Snapshot) {
    one_committed_one_prepared_with(|_| {}).await
}

/// Like [`one_committed_one_prepared`], with a changed coordinator configuration.
pub(crate) async fn one_committed_one_prepared_with(change: impl FnOnce(&mut Config)) -> (World, Snapshot) {
    let world = World::with(change).await;
    let mut runtime = world.first().await;
    runtime.write("1".into()).await.unwrap();
    runtime.pre_commit(checkpoint(1)).await.unwrap();
    runtime.checkpoint_completed(completed(1)).unwrap();
    runtime.flush_commits().await.unwrap();
    runtime.write("2".into()).await.unwrap();
    let snapshot = runtime.pre_commit(checkpoint(2)).await.unwrap();
    drop(runtime);
    (world, snapshot)
}

/// Returns the reason that tests give for an operator action.
pub(crate) fn reason() -> ratified::protocol::ShortText {
    ratified::protocol::ShortText::try_from("test".to_owned()).unwrap()
}

/// Simulates a competing process. Each time the sink fences the client, the competitor commits the PREPARED transaction
/// and prepares another one. `rounds` counts how often that has happened.
pub(crate) fn compete_on_every_fence(world: &World, client: ClientName, rounds: Arc<AtomicU64>) {
    fence_and_prepare(world.sink.clone(), world.api(), client, rounds);
}

fn fence_and_prepare(sink: TestSink, coordinator: CoordinatorApi, client: ClientName, rounds: Arc<AtomicU64>) {
    sink.clone().on_fence(move || {
        let sink = sink.clone();
        let coordinator = coordinator.clone();
        let client = client.clone();
        let rounds = rounds.clone();
        Box::pin(async move {
            let round = rounds.fetch_add(1, Ordering::Relaxed);
            assert!(round < 20, "it is looked at without an end");
            let query =
                TxnQuery { client: Some(client.clone()), state: Some(TxnState::Prepared), ..Default::default() };
            let prepared = coordinator.txns(&query).await.unwrap().items.remove(0);
            coordinator.commit(&client, prepared.txn_id, &CommitRequest::default(), None).await.unwrap();
            let id = format!("fff0f2c4-7a61-7c3e-9d0a-{round:012x}").parse().unwrap();
            sink.plant(&client, id);
            let query = ClientQuery { prefix: Some(client.to_string()), ..Default::default() };
            let epoch = Some(coordinator.clients(&query).await.unwrap().items[0].epoch);
            let participants = ParticipantSet::try_from(vec![(&client).into()]).unwrap();
            let begin = BeginRequest { epoch, participants, ..Default::default() };
            coordinator.begin(&client, id, &begin).await.unwrap();
            let checkpoint_id = prepared.checkpoint_id;
            let payload = prepared.payload;
            let prepare = PrepareRequest { epoch, checkpoint_id, payload, ..PrepareRequest::default() };
            coordinator.prepare(&client, id, &prepare).await.unwrap();
            fence_and_prepare(sink, coordinator, client, rounds);
        })
    });
}
