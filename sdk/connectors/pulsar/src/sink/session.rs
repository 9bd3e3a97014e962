//! What a sink keeps between transactions: its connections, the output's producers, and each client's marker topic.

use std::{
    collections::HashMap,
    sync::{
        Arc, Mutex, Once, Weak,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
    time::Duration,
};

use ratified_runtime::author::traced;
use tokio::sync::OnceCell;

use super::{
    Settings,
    batches::Batch,
    buffers::Buffers,
    identity::Identity,
    markers::{self, MarkerLog},
    orphans::Orphans,
    output::Output,
};
use crate::{
    Pulsar,
    error::{Error, Result},
    lock::lock,
    topic::Topic,
    wire::{Client, Coordinators, TxnId},
};

const DISCOVERY_INTERVAL: Duration = Duration::from_secs(10);

type LogSlot = Arc<tokio::sync::Mutex<Option<MarkerLog>>>;
/// Each batch of a transaction, with its partition.
pub(super) type SentBatches = Arc<Vec<(usize, Batch)>>;

pub(super) struct Session {
    pub(super) client: Arc<Client>,
    pub(super) coordinators: Arc<Coordinators>,
    pub(super) buffers: Arc<Buffers>, // Reads the partitions' transaction buffers, which confirm a commit.
    /// For each marker topic, the last commit until it is confirmed. If Pulsar drops it, a repair needs its batches.
    pub(super) unconfirmed: Mutex<HashMap<Topic, (TxnId, SentBatches)>>,
    is_checked: OnceCell<()>,        // The output topic exists, and transactions are enabled.
    is_access_checked: OnceCell<()>, // The admin API can confirm commits, or the program allows unconfirmed ones.
    logs: Mutex<HashMap<String, LogSlot>>,
    /// The output's identity in each key's marker, when that was last read.
    pub(super) identities: Mutex<HashMap<String, Identity>>,
    idle: Mutex<Option<Output>>, // The output's producers between transactions.
    /// A topic that was unloaded reports no subscription types until its consumers return.
    has_key_shared: AtomicBool,
    keeper: Once,
    warning: Once,
    /// This sink's open transactions, which `settle` must not abort as those of a dead writer.
    pub(super) open: Mutex<Vec<TxnId>>,
}

#[derive(PartialEq, Eq)]
pub(super) enum IfMissing {
    Create,
    Skip,
}

/// A marker log that is returned to its slot only after a complete, successful call.
pub(super) struct Lease {
    slot: tokio::sync::OwnedMutexGuard<Option<MarkerLog>>,
    pub(super) log: MarkerLog,
}

impl Lease {
    pub(super) fn release<T>(mut self, result: Result<T>) -> Result<T> {
        *self.slot = result.is_ok().then_some(self.log);
        result
    }
}

impl Session {
    pub(super) fn new(pulsar: &Pulsar, output: &Topic) -> Arc<Self> {
        let client = Client::new(pulsar);
        client.admin.set_optional(true);
        Arc::new(Self {
            coordinators: Arc::new(Coordinators::new(client.clone(), output)),
            buffers: Arc::new(Buffers::new(client.clone(), output)),
            client,
            unconfirmed: Mutex::default(),
            is_checked: OnceCell::new(),
            is_access_checked: OnceCell::new(),
            logs: Mutex::default(),
            identities: Mutex::default(),
            idle: Mutex::default(),
            has_key_shared: AtomicBool::new(false),
            keeper: Once::new(),
            warning: Once::new(),
            open: Mutex::default(),
        })
    }

    /// Takes the marker topic of the client `key` for one call. `None` if it is missing and skipped.
    pub(super) async fn lease(&self, settings: &Settings, key: &str, if_missing: IfMissing) -> Result<Option<Lease>> {
        let Self { client, coordinators, .. } = self;
        let check = async || client.partitions(&settings.topic).await.and(coordinators.own().await).map(drop);
        self.is_checked.get_or_try_init(check).await?;
        let slot = lock(&self.logs).entry(key.to_owned()).or_default().clone();
        let mut slot = slot.lock_owned().await;
        if let Some(log) = slot.take().filter(MarkerLog::is_open) {
            return Ok(Some(Lease { slot, log }));
        }
        let whole = markers::topic_of(&settings.topic, &settings.marker_namespace, key);
        let count = match client.partition_count(&whole).await? {
            Some(count) => count,
            None if if_missing == IfMissing::Create => markers::create(client, &whole).await?,
            None => return Ok(None),
        };
        if !client.pulsar.trusts_settings && !markers::check_settings(client, &whole).await? {
            self.warning.call_once(|| {
                tracing::warn!(
                    "cannot check that the marker topic {whole} has no message TTL, backlog quota or subscription \
                     expiry, which would stop the job; make the role an admin of the tenant, or check that yourself \
                     and set Pulsar::trust_settings(true)"
                );
            });
        }
        // A broker that creates topics on demand may give them partitions.
        let topic = whole.partitions(count.min(1)).pop().unwrap_or(whole);
        // An *orphan* is a transaction that its coordinator has forgotten, and that a partition still has open.
        let orphans = Orphans {
            coordinators: coordinators.clone(),
            buffers: self.buffers.clone(),
            accepted: settings.accepted.clone(),
        };
        Ok(Some(Lease { slot, log: MarkerLog::open(client, orphans, &topic).await? }))
    }

    pub(super) async fn existing_lease(&self, settings: &Settings, key: &str, if_missing: IfMissing) -> Result<Lease> {
        let lease = self.lease(settings, key, if_missing).await?;
        lease.ok_or_else(|| Error::Unavailable(format!("the marker topic of {key} was deleted")))
    }

    pub(super) async fn output(&self, settings: &Settings) -> Result<Output> {
        let mut output = lock(&self.idle).take().filter(Output::is_open).unwrap_or_else(Output::new);
        if !output.is_open() || output.listed_at.elapsed() >= DISCOVERY_INTERVAL {
            output.discover(&self.client, settings).await?;
        }
        self.is_access_checked.get_or_try_init(|| self.buffers.check_access(settings.allows_unconfirmed)).await?;
        output.has_key_shared |= self.has_key_shared.fetch_or(output.has_key_shared, Relaxed);
        Ok(output)
    }

    /// Keeps producers for the next transaction.
    pub(super) fn keep(self: &Arc<Self>, settings: &Settings, mut output: Output) {
        output.reset();
        *lock(&self.idle) = Some(output);
        self.keeper.call_once(|| drop(tokio::spawn(traced(keep_open(Arc::downgrade(self), settings.clone())))));
    }
}

/// Reopens the idle producers after their topic has moved. By default, a broker deletes a topic that has neither
/// producers nor subscriptions for a minute. Also watches for output that consumers cannot read.
async fn keep_open(session: Weak<Session>, settings: Settings) {
    loop {
        tokio::time::sleep(DISCOVERY_INTERVAL).await;
        let Some(session) = session.upgrade() else { return };
        let is_closed = || lock(&session.idle).as_ref().is_some_and(|output| !output.is_open());
        let mut output = Output::new();
        if is_closed() && output.discover(&session.client, &settings).await.is_ok() && is_closed() {
            *lock(&session.idle) = Some(output);
        }
        session.client.admin.probe().await;
        session.buffers.report_held_back().await;
    }
}
