//! The sink's transactions.

use std::{
    collections::HashMap,
    fmt,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
    time::Duration,
};

use async_trait::async_trait;
use ratified_runtime::{
    Capabilities, CheckpointHint, SinkError,
    direct::{DirectSink, Marker},
};
use tokio::{sync::OnceCell, time::Instant};

use super::{
    PulsarSink,
    markers::{self, MarkerLog},
    output::{Output, Sending},
};
use crate::{
    Pulsar,
    error::{Error, Result},
    message::EntryId,
    topic::Topic,
    wire::{Client, Coordinators, TxnId},
};

const DISCOVERY_INTERVAL: Duration = Duration::from_secs(10);
/// The interval under a backlog. Consumers see nothing of a transaction until it commits.
const CHECKPOINT_INTERVAL: Duration = Duration::from_secs(1);
/// A job checkpoints when a transaction has used this part of its timeout. The rest is for the commit.
const TIMEOUT_DIVISOR: u32 = 3;

type LogSlot = Arc<tokio::sync::Mutex<Option<MarkerLog>>>;

/// The connections of one sink.
pub(super) struct Session {
    client: Arc<Client>,
    coordinators: Arc<Coordinators>,
    is_checked: OnceCell<()>,
    logs: Mutex<HashMap<String, LogSlot>>,
    idle: Mutex<Option<Output>>,
    open: Mutex<Vec<TxnId>>,
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

async fn has_output(client: Arc<Client>, topic: Topic) -> Result<bool, SinkError> {
    for partition in client.partitions(&topic).await? {
        if client.admin.may_have_messages(&partition).await? {
            return Ok(true);
        }
    }
    Ok(false)
}

impl Session {
    pub(super) fn new(pulsar: &Pulsar, output: &Topic) -> Arc<Self> {
        let (client, (is_checked, logs, idle, open)) = (Client::new(pulsar), Default::default());
        Arc::new(Self {
            coordinators: Arc::new(Coordinators::new(client.clone(), output)),
            client,
            is_checked,
            logs,
            idle,
            open,
        })
    }
}

/// An open transaction of a [`PulsarSink`]. Dropping it aborts it.
pub struct PulsarTransaction {
    registration: Registration,
    intent: EntryId,
    /// `None` until the first row.
    output: Option<Output>,
    begun_at: Instant,
}

struct Registration {
    session: Arc<Session>,
    id: TxnId,
    is_committed: bool,
}

impl Drop for Registration {
    fn drop(&mut self) {
        lock(&self.session.open).retain(|id| *id != self.id);
        // If this abort is lost, the next commit repeats it.
        if let (false, Ok(runtime)) = (self.is_committed, tokio::runtime::Handle::try_current()) {
            let (coordinators, id) = (self.session.coordinators.clone(), self.id);
            runtime.spawn(async move { coordinators.abort(id).await });
        }
    }
}

impl fmt::Debug for PulsarTransaction {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("PulsarTransaction").field(&self.registration.id).finish()
    }
}

/// A marker log that is returned to its slot only after a complete, successful call.
struct Lease {
    slot: tokio::sync::OwnedMutexGuard<Option<MarkerLog>>,
    log: MarkerLog,
    topic: Topic,
}

impl Lease {
    fn release<T>(mut self, result: Result<T>) -> Result<T> {
        *self.slot = result.is_ok().then_some(self.log);
        result.map_err(|error| error.during(format!("cannot use the marker topic {}", self.topic)))
    }
}

impl<R> PulsarSink<R> {
    /// `None` if the marker topic does not exist and is not to be created.
    async fn lease(&self, key: &str, creates: bool) -> Result<Option<Lease>> {
        let Session { client, coordinators, is_checked, logs, .. } = &*self.session;
        let check = async || client.partitions(&self.settings.topic).await.and(coordinators.own().await).map(drop);
        is_checked.get_or_try_init(check).await?;
        let topic = markers::topic_of(&self.settings.topic, &self.settings.marker_namespace, key);
        let slot = lock(logs).entry(key.to_owned()).or_default().clone();
        let mut slot = slot.lock_owned().await;
        if let Some(log) = slot.take().filter(MarkerLog::is_open) {
            return Ok(Some(Lease { slot, log, topic }));
        }
        match client.partition_count(&topic).await? {
            None if creates => markers::create(client, &topic).await?,
            None => return Ok(None),
            Some(0) => {}
            Some(_) => {
                return Err(Error::Permanent(format!(
                    "the marker topic {topic} has partitions; delete it, or create it without"
                )));
            }
        }
        if !client.pulsar.trusts_settings {
            markers::check_settings(client, &topic).await?;
        }
        Ok(Some(Lease { slot, log: MarkerLog::open(client, coordinators.clone(), &topic).await?, topic }))
    }

    async fn existing_lease(&self, key: &str, creates: bool) -> Result<Lease> {
        self.lease(key, creates)
            .await?
            .ok_or_else(|| Error::Unavailable(format!("the marker topic of {key} was deleted")))
    }

    async fn output(&self) -> Result<Output> {
        let mut output = lock(&self.session.idle).take().filter(Output::is_open).unwrap_or_else(Output::new);
        if !output.is_open() || output.listed_at.elapsed() >= DISCOVERY_INTERVAL {
            output.discover(&self.session.client, &self.settings.topic).await?;
        }
        Ok(output)
    }

    fn sending(&self, transaction: &PulsarTransaction) -> Sending<'_> {
        Sending { settings: &self.settings, coordinators: &self.session.coordinators, txn: transaction.registration.id }
    }

    fn explain(&self, begun_at: Instant, error: Error) -> SinkError {
        let timeout = self.settings.transaction_timeout;
        if begun_at.elapsed() < timeout || !error.is_temporary() {
            return error.into();
        }
        SinkError::indeterminate(format!(
            "{error}. It was open for over {timeout:?}; raise transaction_timeout, or checkpoint more often"
        ))
    }
}

#[async_trait]
impl<R: Send + Sync + 'static> DirectSink for PulsarSink<R> {
    type Record = R;
    type Transaction = PulsarTransaction;

    fn destination(&self) -> String {
        format!("topic {} at {}", self.settings.topic, self.session.client.pulsar.hosts.join(","))
    }

    fn capabilities(&self) -> Capabilities {
        let hint = CheckpointHint::default().interval(CHECKPOINT_INTERVAL).prompt(true);
        let (client, topic) = (self.session.client.clone(), self.settings.topic.clone());
        // Opening the producers checks the permission to write.
        let check = move |_| {
            let (client, topic) = (client.clone(), topic.clone());
            async move { Ok(Output::new().discover(&client, &topic).await?) }
        };
        let session = self.session.clone();
        let topic = self.settings.topic.clone();
        Capabilities::default()
            .has_output(move || has_output(session.client.clone(), topic.clone()))
            .checkpoint_hint(hint.max_interval(self.settings.transaction_timeout / TIMEOUT_DIVISOR))
            .target(self.settings.topic.to_string())
            .start_check(check)
    }

    fn is_full(&self, transaction: &PulsarTransaction) -> bool {
        transaction.begun_at.elapsed() >= self.settings.transaction_timeout / TIMEOUT_DIVISOR
    }

    async fn begin(&self, key: &str) -> Result<PulsarTransaction, SinkError> {
        let (mut lease, session, begun_at) =
            (self.existing_lease(key, true).await?, self.session.clone(), Instant::now());
        let id = session.coordinators.begin(self.settings.transaction_timeout).await?;
        lock(&session.open).push(id);
        let registration = Registration { session, id, is_committed: false };
        let added = self.session.coordinators.add_partitions(id, vec![lease.topic.to_string()]);
        let announced = tokio::try_join!(lease.log.announce(id).wait(), added);
        Ok(PulsarTransaction { registration, intent: lease.release(announced)?.0, output: None, begun_at })
    }

    async fn write(&self, transaction: &mut PulsarTransaction, records: &[R]) -> Result<(), SinkError> {
        let (sending, begun_at, mut value) = (self.sending(transaction), transaction.begun_at, Vec::new());
        let output = match &mut transaction.output {
            Some(output) => output,
            none => none.insert(self.output().await?),
        };
        for (index, record) in records.iter().enumerate() {
            value.clear();
            let mut metadata =
                self.encode(record, &mut value).map_err(|cause| SinkError::invalid_record(cause).at_record(index))?;
            while let Some(full) =
                output.push(&self.settings, &mut metadata, &value).map_err(|error| error.at_record(index))?
            {
                output.send(full, sending).await.map_err(|error| self.explain(begun_at, error))?;
            }
        }
        Ok(())
    }

    async fn flush(&self, transaction: &mut PulsarTransaction) -> Result<(), SinkError> {
        let (sending, begun_at) = (self.sending(transaction), transaction.begun_at);
        let Some(output) = &mut transaction.output else { return Ok(()) };
        output.flush(sending).await.map_err(|error| self.explain(begun_at, error))
    }

    async fn commit(&self, mut transaction: PulsarTransaction, marker: Marker<'_>) -> Result<(), SinkError> {
        self.flush(&mut transaction).await?;
        let PulsarTransaction { mut registration, intent, output, begun_at } = transaction;
        let mut lease = self.existing_lease(marker.key, false).await?;
        let is_allowed = match lease.log.compare_and_set(registration.id, intent, marker).await {
            Ok(is_allowed) => is_allowed,
            failed => return lease.release(failed).map(drop).map_err(|error| self.explain(begun_at, error)),
        };
        if !is_allowed {
            // Its marker blocks the topic's readers until then.
            let aborted = self.session.coordinators.abort(registration.id).await;
            return Err(lease.release(aborted).map_or_else(Into::into, |()| marker.conflict()));
        }
        self.session.coordinators.commit(registration.id).await.map_err(|error| self.explain(begun_at, error))?;
        registration.is_committed = true;
        lease.log.trim_before(intent);
        if let Some(mut output) = output {
            output.reset();
            *lock(&self.session.idle) = Some(output);
        }
        Ok(lease.release(Ok(()))?)
    }

    async fn marker(&self, key: &str) -> Result<Option<String>, SinkError> {
        let Some(mut lease) = self.lease(key, false).await? else { return Ok(None) };
        let own = lock(&self.session.open).clone();
        let value = lease.log.read(&own).await;
        Ok(lease.release(value)?)
    }

    async fn evict(&self, key: &str) -> Result<(), SinkError> {
        let Some(mut lease) = self.lease(key, false).await? else { return Ok(()) };
        let evicted = lease.log.evict().await;
        Ok(lease.release(evicted)?)
    }
}
