//! Runs a writer while the broker drops the end of its second checkpoint.

use std::{
    fs::{self, File},
    sync::{Arc, Mutex},
    time::Duration,
};

use async_trait::async_trait;
use magnetar_proto::pb::{BaseCommand, TxnAction};
use ratified::{
    Barrier, CheckpointId, CoordinatorApi, Credential, EngineSinkBuilder, Snapshot,
    embedded::{Config, Coordinator, Handle},
    job::{Command, CommandOptions, Read, Relocate, Relocation, SeekTarget, Source},
    prelude::*,
    pulsar::Compression,
};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use tempfile::{TempDir, tempdir};
use tokio::{runtime::Runtime, sync::Notify};

use crate::{Broker, connect, proxy::relay};

const CHECKPOINT: u64 = 40;
const ROWS: u64 = 3 * CHECKPOINT;

#[derive(Debug, Clone, Copy)]
pub(super) enum Api {
    Job { has_disk: bool },
    Loop { has_disk: bool },
    Engine,
}

#[derive(Debug, Clone, Copy, Default)]
pub(super) struct Fault {
    /// Parts of the names of the topics that miss the end.
    pub(super) on: &'static [&'static str],
    /// The number of repairs whose end those topics also miss.
    pub(super) repairs: usize,
    /// The writer dies instead of receiving the last such response.
    pub(super) kills: bool,
    /// The coordinator aborts instead, as after a timeout.
    pub(super) aborts: bool,
}

#[derive(Debug, Clone, Serialize, Deserialize)]
struct Row {
    id: u64,
}

fn key(id: u64) -> String {
    format!("ключ {}", id % 7)
}

/// The job's input, with a `seek` to any position.
struct Seekable(MemorySource<u64>);

#[async_trait]
impl Source for Seekable {
    type Record = u64;
    type Position = u64;

    async fn seek(&mut self, position: Option<&u64>) -> Result<(), Cause> {
        self.0.seek(position).await
    }

    async fn read(&mut self, max_records: usize) -> Result<Read<u64>, Cause> {
        self.0.read(max_records).await
    }

    fn position(&self) -> u64 {
        self.0.position()
    }

    async fn relocate(&mut self, request: &Relocate, _: Option<&u64>) -> Result<Option<Relocation<u64>>, Cause> {
        let Relocate::At(position) = request else { return Ok(None) };
        Ok(Some(Relocation::back(position.parse::<u64>().unwrap(), "repeats input")))
    }
}

#[derive(Default)]
struct Seen {
    added: Vec<String>,
    commits: usize,
    fatal_request: Option<u64>,
    is_dead: bool,
}

pub(super) struct Rig {
    pub(super) broker: Arc<Broker>,
    pub(super) topic: String,
    pub(super) admin_url: String,
    pub(super) token: Option<String>,
    pub(super) marker_namespace: Option<String>,
    pub(super) accepted: Option<String>,
    api: Api,
    checkpoint: Mutex<(u64, Option<Vec<u8>>)>,
    coordinator: Option<(Handle, Runtime)>,
    dir: TempDir,
}

impl Rig {
    pub(super) fn new(broker: &Arc<Broker>, api: Api) -> Self {
        let dir = tempdir().unwrap();
        let coordinator = matches!(api, Api::Engine).then(|| {
            let runtime = Runtime::new().unwrap();
            (runtime.block_on(Coordinator::start(Config::local(dir.path().join("ratifyd")))).unwrap(), runtime)
        });
        let topic = broker.create_topic(2);
        Self {
            broker: broker.clone(),
            topic,
            admin_url: broker.admin_url(),
            token: None,
            marker_namespace: None,
            accepted: None,
            api,
            checkpoint: Mutex::default(),
            coordinator,
            dir,
        }
    }

    pub(super) fn partition(&self, index: usize) -> String {
        format!("{}-partition-{index}", self.topic)
    }

    pub(super) fn dropped_ends(&self) -> u64 {
        self.broker.dropped_ends(&format!("{}-", self.topic.rsplit('/').next().unwrap()))
    }

    /// The log of the last run.
    pub(super) fn log(&self) -> String {
        fs::read_to_string(self.dir.path().join("log")).unwrap()
    }

    /// Runs to the end of the input, or to the kill. A killed writer loses its connections, tasks and memory.
    pub(super) fn run(&self, fault: Fault) -> Result<(), BoxError> {
        let death = Arc::new(Notify::new());
        let proxy = relay(&self.broker, self.rule(fault, death.clone()));
        let mut pulsar = Pulsar::new(&format!("pulsar://{proxy}"), &self.admin_url)?;
        if let Some(token) = &self.token {
            pulsar = pulsar.credential(Credential::token(token));
        }
        let log = Arc::new(File::create(self.dir.path().join("log"))?);
        let _logging = tracing::subscriber::set_default(tracing_subscriber::fmt().with_writer(log).finish());
        tokio::runtime::Builder::new_current_thread().enable_all().build()?.block_on(async {
            tokio::select! {
                biased;
                () = death.notified() => Ok(()),
                written = Box::pin(self.write(self.sink(&pulsar)?)) => written,
            }
        })
    }

    /// Runs `seek` on a job with a disk.
    pub(super) fn seek(&self, position: u64) {
        let command = Command::Seek(SeekTarget::At(position.to_string()));
        Runtime::new().unwrap().block_on(async {
            let source = CustomSource::new(Seekable(MemorySource::new(0..ROWS)));
            let sink = self.sink(&connect(&self.broker)).unwrap();
            let job = Job::named("writer").source(source).map(|id| Row { id }).sink(sink);
            job.state_dir(self.dir.path().join("state")).execute(command, CommandOptions::default()).await.unwrap();
        });
    }

    fn rule(&self, fault: Fault, death: Arc<Notify>) -> impl Fn(&mut BaseCommand) -> bool + use<> {
        // The proxy's threads outlive the test, and must not keep its broker running.
        let broker = Arc::downgrade(&self.broker);
        let seen = Mutex::new(Seen::default());
        move |command| {
            let mut seen = seen.lock().unwrap();
            if command.end_txn_response.as_ref().is_some_and(|end| Some(end.request_id) == seen.fatal_request) {
                seen.is_dead = true;
                death.notify_one();
            }
            seen.added.extend(command.add_partition_to_txn.iter().flat_map(|add| add.partitions.clone()));
            let Some(end) = command.end_txn.as_mut().filter(|_| !seen.is_dead) else { return !seen.is_dead };
            let added = std::mem::take(&mut seen.added);
            if end.txn_action() != TxnAction::Commit || added.len() < 2 {
                return true;
            }
            seen.commits += 1;
            if (2..=2 + fault.repairs).contains(&seen.commits) {
                for topic in added.iter().filter(|topic| fault.on.iter().any(|part| topic.contains(part))) {
                    broker.upgrade().unwrap().drop_next_end(topic);
                }
            }
            if fault.kills && seen.commits == 2 + fault.repairs {
                seen.fatal_request = Some(end.request_id);
                end.set_txn_action(if fault.aborts { TxnAction::Abort } else { TxnAction::Commit });
            }
            true
        }
    }

    fn sink(&self, pulsar: &Pulsar) -> Result<PulsarSink<Row>, Cause> {
        let mut sink = PulsarSink::json(pulsar, &self.topic)?
            .key(|row: &Row| key(row.id))
            .properties(|row| [("id", row.id.to_string())])
            .event_time(|row| row.id + 1)
            .deliver_at(|row| row.id.is_multiple_of(5).then_some(row.id + 1000))
            .compression(Compression::Lz4);
        if let Some(namespace) = &self.marker_namespace {
            sink = sink.marker_namespace(namespace)?;
        }
        match &self.accepted {
            Some(txn) => sink.accept_commit(txn),
            None => Ok(sink),
        }
    }

    async fn write(&self, sink: PulsarSink<Row>) -> Result<(), BoxError> {
        let state = self.dir.path().join("state");
        match self.api {
            Api::Job { has_disk } => {
                let job = Job::named("writer").source(MemorySource::new(0..ROWS)).map(|id| Row { id }).sink(sink);
                let job = job.checkpoint_records(CHECKPOINT).checkpoint_interval(Duration::from_secs(60));
                if has_disk { job.state_dir(state) } else { job.state_in_destination() }.run().await?;
            }
            Api::Loop { has_disk } => {
                let sink = JobSink::named("writer", sink);
                let mut sink =
                    if has_disk { sink.state_dir(state) } else { sink.state_in_destination() }.open().await?;
                for id in sink.committed_position()?.unwrap_or(0)..ROWS {
                    sink.write(Row { id }).await?;
                    if (id + 1).is_multiple_of(CHECKPOINT) {
                        sink.commit_position(&(id + 1)).await?;
                    }
                }
                sink.close().await?;
            }
            Api::Engine => self.write_checkpoints(sink.write_ahead(Spool::directory(state))).await?,
        }
        Ok(())
    }

    async fn write_checkpoints(&self, sink: Direct<PulsarSink<Row>>) -> Result<(), BoxError> {
        let api = CoordinatorApi::new(&self.coordinator.as_ref().unwrap().0.base_url())?;
        let (last, snapshot) = self.checkpoint.lock().unwrap().clone();
        let snapshot = snapshot.as_deref().map(Snapshot::from_bytes).transpose()?;
        let builder = EngineSinkBuilder::new(sink, api).first_start(last == 0);
        let mut sink = builder.open("writer".parse()?, Some(CheckpointId::new(last)), snapshot).await?;
        for number in last + 1..=ROWS / CHECKPOINT {
            for id in (number - 1) * CHECKPOINT..number * CHECKPOINT {
                sink.write(Row { id }).await?;
            }
            let snapshot = sink.pre_commit(Barrier::checkpoint(CheckpointId::new(number))).await?;
            *self.checkpoint.lock().unwrap() = (number, Some(snapshot.to_bytes()));
            sink.checkpoint_completed(CheckpointId::new(number))?;
        }
        Ok(sink.close().await?)
    }

    /// Requires each row from `first` on exactly once, unchanged and in the order of its key.
    pub(super) fn assert_rows_from(&self, first: u64) {
        let messages = self.broker.call(&json!({"command": "read", "topic": self.topic, "decode": true}));
        let mut messages: Vec<Value> = serde_json::from_value(messages).unwrap();
        messages.retain(|message| message["key"] != "other");
        messages.sort_by_key(|message| message["key"].to_string());
        let mut expected = Vec::from_iter(first..ROWS);
        expected.sort_by_key(|id| key(*id));
        let id = |message: &Value| serde_json::from_str::<Row>(message["value"].as_str().unwrap()).unwrap().id;
        assert_eq!(Vec::from_iter(messages.iter().map(id)), expected, "{:?}\n{}", self.api, self.log());
        for (message, id) in messages.iter().zip(expected) {
            assert_eq!(message["key"], key(id));
            assert_eq!(message["properties"], json!({"id": id.to_string()}));
            assert_eq!(message["event_time"], id + 1);
            assert_eq!(message["deliver_at"], if id.is_multiple_of(5) { id + 1000 } else { 0 });
        }
    }

    /// Injects a fault, restarts a killed writer, and requires exact output.
    pub(super) fn survives(&self, fault: Fault) {
        eprintln!("{:?}, {fault:?}", self.api);
        self.run(fault).unwrap();
        assert_eq!(self.dropped_ends(), (fault.on.len() * (1 + fault.repairs)) as u64);
        if fault.kills {
            self.run(Fault::default()).unwrap();
        }
        self.assert_rows_from(0);
    }
}
