//! The settings of a sink, and the state that its writers and committers share.

use std::{
    collections::BTreeMap,
    path::{Path, PathBuf},
    sync::{
        Arc, Once,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use ratified_runtime::{ClientName, author::Place};

use super::{
    admin::tombstone_retention,
    backlog::Backlogs,
    claim_log::ClaimLogs,
    limits::Throughput,
    markers::{BegunHere, Owner},
    read_back::ReadBack,
    readers::Readers,
    routing::Layout,
    slots::AllSlots,
};
use crate::{connection::Brokers, mutex::Mutex};

/// Where rows wait for the decision, unless a job commits directly. See
/// [`KafkaSinkBuilder::staging`](crate::KafkaSinkBuilder::staging).
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub enum Staging {
    /// In the topic `<prefix>.staging`. The job can restart on any host; rows cross the network three times.
    #[default]
    Topic,
    /// In files under a directory. The job must restart on the same volume; rows cross the network once.
    Directory(PathBuf),
}

/// A step of the sink, for crash tests. `Show` and `Shown` surround the publishing of rows. A direct writer passes the
/// steps too, and `Show` precedes its first record.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
#[non_exhaustive]
pub enum KafkaStep {
    /// Before the begin note is written.
    Begin,
    /// Rows are about to be staged.
    Stage,
    /// Before staged rows are flushed.
    Prepare,
    /// Staged rows are durable.
    Prepared,
    /// Before the publishing Kafka transaction begins.
    Show,
    /// Before the Kafka transaction commits.
    End,
    /// The rows are published.
    Shown,
    /// Before an abort.
    Abort,
    /// After an abort.
    Aborted,
    /// Other committers of a client are about to be fenced.
    Fence,
}

type StepHook = Arc<dyn Fn(KafkaStep) + Send + Sync>;

pub(super) struct Settings {
    pub(super) brokers: Brokers,
    /// The output topics.
    pub(super) topics: Vec<String>,
    /// `None` unless the program has called [`KafkaSinkBuilder::staging`](crate::KafkaSinkBuilder::staging).
    pub(super) staging: Option<Staging>,
    /// The sink's name, which is part of each owner.
    pub(super) name: Arc<str>,
    pub(super) prefix: Arc<str>,
    pub(super) max_transaction_bytes: u64,
    pub(super) transaction_timeout: Duration,
    /// The retention that the staging topic must have.
    pub(super) min_retention: Duration,
    /// The measured speed of publishing staged rows.
    pub(super) throughput: Throughput,
    /// The staged transactions that this process has begun, and has neither tried to publish nor aborted.
    pub(super) begun_here: BegunHere,
    /// The commits whose rows this process has read back from the output topics.
    pub(super) read_back: ReadBack,
    pub(super) ends: Ends,
    /// The shortest interval between two deletions of finished rows from one staging partition.
    pub(super) sweep_every: Duration,
    pub(super) strict_timestamps: bool,
    pub(super) replication_warning: Once,
    /// Whether the marker topic was last seen to exist.
    pub(super) has_marker_topic: AtomicBool,
    /// Whether the last check of the cluster has included the staging topic.
    pub(super) has_staging_topic: AtomicBool,
    /// The claims that were read from each marker partition.
    pub(super) claim_logs: ClaimLogs,
    /// The reusable keys of the marker topic that hold each owner's commit records.
    pub(super) slots: AllSlots,
    /// The markers that were read ahead from a long or slow partition. New committers continue from them.
    pub(super) backlogs: Backlogs,
    pub(super) readers: Arc<Readers>,
    /// Whether the sink takes a job's dead letters. Users may recreate such a topic, so that is no loss.
    pub(super) is_dead_letters: bool,
    /// The output topics and the brokers' limit, as of the last check of the cluster. `None` before the first.
    pub(crate) layout: Mutex<Option<Arc<Layout>>>,
    pub(crate) step_hook: Option<StepHook>,
}

impl Settings {
    /// Records whether the marker topic exists. Consumers that knew a deleted one are replaced.
    pub(super) fn saw_marker_topic(&self, exists: bool) {
        let existed = self.has_marker_topic.swap(exists, Ordering::Relaxed);
        if existed && !exists {
            self.readers.clear();
        }
    }

    pub(super) fn step(&self, step: KafkaStep) {
        if let Some(hook) = &self.step_hook {
            hook(step);
        }
    }

    pub(super) fn markers(&self) -> String {
        format!("{}.markers", self.prefix)
    }

    /// How long a read of the markers waits for an open Kafka transaction. The brokers abort it within this time.
    pub(super) fn marker_timeout(&self) -> Duration {
        self.transaction_timeout.saturating_add(self.brokers.call_timeout())
    }

    /// Fetches the `delete.retention.ms` of the marker topic. Blocks.
    pub(super) fn marker_retention(&self) -> Option<Duration> {
        let runtime = tokio::runtime::Handle::try_current().ok()?;
        runtime.block_on(tombstone_retention(&self.brokers, &self.markers())).ok()?
    }

    pub(super) fn staging_topic(&self) -> String {
        format!("{}.staging", self.prefix)
    }

    pub(super) fn place(&self) -> Place {
        self.brokers.place(&format!("the sink {:?} of {:?}", self.name, self.prefix))
    }

    pub(super) fn owner(&self, client: &ClientName) -> Owner {
        Owner::new(client, &self.name)
    }

    pub(super) fn transactional_id(&self, owner: &Owner) -> String {
        format!("{}.{owner}", self.prefix)
    }

    pub(super) fn directory(&self) -> Option<&Path> {
        match &self.staging {
            None | Some(Staging::Topic) => None,
            Some(Staging::Directory(root)) => Some(root),
        }
    }

    pub(super) fn layout(&self) -> Option<Arc<Layout>> {
        self.layout.lock().clone()
    }

    pub(super) fn keep_layout(&self, layout: Layout) -> Arc<Layout> {
        // The staging topic may have been recreated, which invalidates its known end offsets.
        self.ends.forget();
        let layout = Arc::new(layout);
        *self.layout.lock() = Some(layout.clone());
        layout
    }
}

/// The highest end offset that this process has seen in each staging partition. Rows that it stages later have at least
/// that offset.
#[derive(Debug, Default)]
pub(super) struct Ends(Mutex<BTreeMap<i32, i64>>);

impl Ends {
    pub(super) fn of(&self, partition: i32) -> Option<i64> {
        self.0.lock().get(&partition).copied()
    }

    pub(super) fn seen(&self, partition: i32, end: i64) {
        self.0.lock().entry(partition).and_modify(|known| *known = end.max(*known)).or_insert(end);
    }

    pub(super) fn forget(&self) {
        self.0.lock().clear();
    }
}
