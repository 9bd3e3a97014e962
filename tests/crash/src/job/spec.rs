//! The description of a job, which the parent passes to the child as JSON.

use std::{
    path::{Path, PathBuf},
    time::Duration,
};

use serde::{Deserialize, Serialize};

use crate::{Lost, Sabotage};

/// The job's output.
pub const OUT: &str = "out";
/// The second member of a composite sink. It always writes files.
pub const COPY: &str = "copy";
/// The dead-letter sink.
pub const LETTERS: &str = "letters";
/// The topic that a relay reads.
pub const INPUT: &str = "input";
/// The member of a relay's sink that writes to PostgreSQL.
pub const TABLE: &str = "table";

/// The API that drives the sink.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Api {
    /// `Job::named` with a dead-letter sink. After a rejection, the job reads its input again.
    Named,
    /// The same with a stateful step. After a rejection, the job uses its replay buffer.
    Stateful,
    /// `Job::named` without dead letters, direct commits or restarts.
    Plain,
    /// `JobSink::named` in the program's own loop.
    Loop,
    /// `EngineSink` under an engine that declines some checkpoints and loses some notifications.
    Engine,
    /// Half messages from an instance that keeps its name.
    Half,
    /// Half messages from instances with new names, which take over their predecessors' messages.
    HalfTakeover,
}

impl Api {
    /// Whether the API can turn a bad input into a dead letter.
    pub fn has_dead_letters(self) -> bool {
        matches!(self, Self::Named | Self::Stateful)
    }
}

/// The sink of the output and of the dead letters.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Connector {
    /// The file sink.
    Files,
    /// The object store sink in a local directory.
    LocalObjects,
    /// The object store sink at an S3 endpoint.
    S3(String),
    /// The PostgreSQL sink at a URL.
    Postgres(String, PostgresMode),
    /// The mirror sink, fed by change capture. Its dead letters go to the target database.
    Mirror {
        /// The source database's URL.
        source: String,
        /// The target database's URL.
        target: String,
    },
    /// The SQLite example, a one-trait sink with a write-ahead spool.
    Sqlite,
    /// `SqlSink` at a URL, in which the job's name replaces `SCHEMA`. Each row is also a
    /// [`Transfer`](super::Transfer). The last field names the driver.
    Sqlx(String, SqlDialect, String),
    /// A local Delta table.
    Delta,
    /// An Iceberg table in the REST catalog at a URL.
    Iceberg(String),
    /// The Kafka sink.
    Kafka {
        /// The bootstrap servers.
        brokers: String,
        /// How the sink writes.
        mode: KafkaMode,
    },
    /// The Pulsar sink, with a write-ahead spool.
    Pulsar {
        /// The service URL.
        url: String,
        /// The URL of the admin API.
        admin_url: String,
        /// The namespace of the topics.
        namespace: String,
    },
    /// Parquet in a local directory, fed by Arrow batches of `in.csv`. Its dead letters go to files.
    Batches,
    /// Files, fed by the objects below `lake/NAME/in` at an S3 endpoint.
    FromBucket(String),
    /// A topic in a local log.
    LocalTopic,
    /// A topic in NATS at a URL.
    Nats(String),
}

/// How the Kafka sink writes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum KafkaMode {
    /// The default, with which `Job::named` commits directly.
    Direct,
    /// Staged in a topic.
    Topic,
    /// Staged in a directory.
    Files,
}

/// How the PostgreSQL sink writes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum PostgresMode {
    /// Appends, staged in prepared transactions.
    Prepared,
    /// Appends, staged in the ledger.
    Ledger,
    /// Upserts, staged in prepared transactions.
    Keyed,
    /// Appends with the default settings, with which `Job::named` commits directly.
    Direct,
    /// Upserts with the default settings.
    DirectKeyed,
}

/// The database of a `SqlSink`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum SqlDialect {
    /// PostgreSQL.
    Postgres,
    /// MySQL or MariaDB.
    MySql,
}

/// A job with another source or sink than usual. It needs the feature `drills`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Variant {
    /// Reads the connector's topic [`INPUT`], and writes each row to both [`OUT`] and [`TABLE`].
    Relay {
        /// The URL of the database with the table and the dead letters.
        database: String,
    },
    /// Copies the Kafka topic [`INPUT`] to [`OUT`] in small batches, until it gets SIGTERM.
    Live {
        /// Whether the source is a `KafkaGroup`.
        is_group: bool,
        /// The value of `client.rack`.
        rack: Option<String>,
    },
    /// Captures pgbench's tables into a mirror and a change log.
    Capture {
        /// Whether the job stops after some commits, rather than when it has caught up.
        follows: bool,
    },
    /// Appends to a lake table with lost responses, late requests and a racing committer.
    Lake {
        /// The location of a Delta table, or the name of an Iceberg table.
        table: String,
        /// The settings of the storage or catalog client.
        properties: Vec<(String, String)>,
        /// The seed of the faults.
        seed: u64,
    },
}

/// One of the copies of a `Job::named` with `standby(true)`. It waits for more input until it is stopped.
#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
pub struct Replica {
    /// Gives the copy its own log and working directory.
    pub number: usize,
    /// The standby timeout.
    pub timeout: Duration,
}

/// A job. Any field may change between two of its processes.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct JobSpec {
    /// A program that passes the argument after `job` to [`main`](super::main).
    pub program: PathBuf,
    /// The API.
    pub api: Api,
    /// The sink.
    pub connector: Connector,
    /// Whether the output is a `Composite` of the connector and a [`COPY`].
    pub is_composite: bool,
    /// Whether the dead letters can join the output's transaction. Their sink then shares the output's connections,
    /// and has no kill points, because a wrapped sink always stages.
    pub joins_letters: bool,
    /// Replaces the usual source or sink.
    pub variant: Option<Variant>,
    /// The coordinator's URL.
    pub url: String,
    /// The job's name.
    pub name: String,
    /// Replaces the name in the locations of the output.
    pub alias: Option<String>,
    /// The directory of the job's state, log and local output.
    pub dir: PathBuf,
    /// The pending store. A successor on another host has its own.
    pub pending: PathBuf,
    /// The input is the numbers below this.
    pub records: u64,
    /// The numbers below this have expired.
    pub oldest: u64,
    /// An input on which the transform of `Api::Named` fails. Once it is skipped, it is a dead letter.
    pub poison: Option<u64>,
    /// The inputs per transaction.
    pub per_txn: u64,
    /// The time after which a `Job::named` ends a smaller transaction.
    pub interval: Option<Duration>,
    /// Of each so many inputs, one is unreadable and one is rejected by the sink. At least 8.
    pub bad_every: Option<u64>,
    /// The transaction timeout, if not the default.
    pub timeout_ms: Option<u64>,
    /// Whether an engine accepts data that the coordinator does not know.
    pub accepts_unknown: bool,
    /// A part whose sink is broken on purpose.
    pub sabotage: Option<(String, Sabotage)>,
    /// What every other direct commit loses.
    pub loses: Option<Lost>,
    /// The directory of an embedded coordinator, which replaces `url` and `pending`.
    pub state_dir: Option<PathBuf>,
    /// The job keeps its state in the destination. With a `state_dir` too, it moves its state from there.
    pub has_no_disk: bool,
    /// The command line of a `Job::named`, such as `run` or `accept --yes`. Without one, the job calls `run`.
    pub arguments: Option<String>,
    /// Whether `Api::Loop` calls `open_from_destination`.
    pub opens_from_destination: bool,
    /// How often `Api::Loop` or `Api::Engine` has started over under a new name.
    pub renames: u32,
    /// Whether the output's claim calls are points.
    pub traces_claims: bool,
    /// Makes the process a replica, which reads the end of its input from [`end_file`](Self::end_file).
    pub replica: Option<Replica>,
    /// See [`held_at`](Self::held_at).
    pub hold: Option<(String, u32)>,
}

impl JobSpec {
    /// A job that writes 60 valid rows to files, 10 per transaction, in its own directory below `parent`.
    pub fn new(program: &str, api: Api, url: String, parent: &Path, name: &str) -> Self {
        let dir = parent.join(name);
        Self {
            program: program.into(),
            api,
            connector: Connector::Files,
            is_composite: false,
            joins_letters: false,
            variant: None,
            url,
            name: name.to_owned(),
            alias: None,
            pending: dir.join("pending"),
            dir,
            records: 60,
            oldest: 0,
            poison: None,
            per_txn: 10,
            interval: None,
            bad_every: None,
            timeout_ms: None,
            accepts_unknown: false,
            sabotage: None,
            loses: None,
            state_dir: None,
            has_no_disk: false,
            arguments: None,
            opens_from_destination: false,
            renames: 0,
            traces_claims: false,
            replica: None,
            hold: None,
        }
    }

    /// The same job on another host, which lacks the pending store.
    #[must_use]
    pub fn on_another_host(&self) -> Self {
        Self { pending: self.pending.join("next"), ..self.clone() }
    }

    /// The same job with an embedded coordinator in a state directory of this name.
    #[must_use]
    pub fn in_state_dir(&self, name: &str) -> Self {
        Self { state_dir: Some(self.dir.join(name)), ..self.clone() }
    }

    /// A process that applies a command to the job.
    #[must_use]
    pub fn command(&self, command: &str) -> Self {
        Self { arguments: Some(format!("{command} --yes")), ..self.clone() }
    }

    /// The state directory, or else the pending store.
    pub fn state(&self) -> &Path {
        self.state_dir.as_ref().unwrap_or(&self.pending)
    }

    /// The job's directory, if a sink or the replicas' state store writes there. A job without a disk may use no other.
    pub fn durable_dir(&self) -> Option<&Path> {
        let is_remote = match &self.connector {
            Connector::Kafka { mode, .. } => *mode != KafkaMode::Files,
            Connector::S3(_)
            | Connector::Postgres(..)
            | Connector::Mirror { .. }
            | Connector::Nats(_)
            | Connector::Sqlx(..) => true,
            _ => false,
        };
        let shares_state_store = self.replica.is_some() && !self.has_no_disk;
        (!is_remote || self.is_composite || shares_state_store).then_some(&self.dir)
    }

    /// The file that replaces [`records`](Self::records) for a replica, so that the input can grow while it runs.
    pub fn end_file(&self) -> PathBuf {
        self.dir.join("end")
    }

    /// The directory of a local output.
    pub fn out(&self) -> PathBuf {
        self.dir.join(OUT)
    }

    /// The name of a part's topic, table or key prefix.
    pub fn location(&self, part: &str) -> String {
        format!("{}-{part}", self.alias.as_ref().unwrap_or(&self.name))
    }

    /// The coordinator's name for a job or an engine's worker.
    pub fn client(&self) -> String {
        format!("{}{}", self.sink_name(), if self.api == Api::Engine { ".0" } else { "" })
    }

    /// The name under which the job opens its sink.
    pub fn sink_name(&self) -> String {
        if self.renames == 0 { self.name.clone() } else { format!("{}r{}", self.name, self.renames) }
    }
}
