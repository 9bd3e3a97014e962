//! Implements `DirectSink`: writes a checkpoint's records in one Pulsar transaction, and commits it with its marker. A
//! *lease* gives one call the client's marker log, which `release` keeps only after a success. An `Output` has the
//! producers of the rows, and `Session::keep` holds them for the next transaction.

use std::{fmt, sync::Arc, time::Duration};

use async_trait::async_trait;
use futures_util::TryFutureExt as _;
use magnetar_proto::pb::schema::Type;
use ratified_runtime::{
    CheckpointHint, ErrorScope, Outcome, SinkError,
    author::Capabilities,
    direct::{DirectSink, Marker},
    spi::{CapabilitiesExt as _, DirectHooks},
};
use tokio::time::Instant;

use super::{
    PulsarSink, Settings,
    confirm::Commits,
    encoding::{Envelope, Format, Serde, TopicSchema},
    markers::MarkerLog,
    output::{IfRejected, Output, Sending},
    session::{IfMissing, Session},
};
use crate::{
    PulsarMessage,
    error::{Error, Result},
    lock::lock,
    message::EntryId,
    topic::Topic,
    wire::{Client, TxnId},
};

/// The interval under a backlog. Consumers see nothing of a transaction until it commits.
const CHECKPOINT_INTERVAL: Duration = Duration::from_secs(1);
/// A job checkpoints when a transaction has used this part of its timeout. The rest is for the commit.
const TIMEOUT_DIVISOR: u32 = 3;

/// Nothing is sent in the last fifth of a transaction's timeout.
const MARGIN_DIVISOR: u32 = 5;

async fn has_output(client: Arc<Client>, topic: Topic) -> Result<bool, SinkError> {
    for partition in client.partitions(&topic).await? {
        if client.admin.may_have_messages(&partition).await? {
            return Ok(true);
        }
    }
    Ok(false)
}

/// Opens the producers, which checks the permission to write and the schema. Returns whether that has Avro's `Json`.
async fn open_output(session: Arc<Session>, settings: Settings) -> Result<bool, SinkError> {
    let output = session.output(&settings).await?;
    let takes_json_text = output.schema.as_ref().is_some_and(|schema| schema.takes_json_text());
    session.keep(&settings, output);
    Ok(takes_json_text)
}

/// An open transaction of a [`PulsarSink`]. Dropping it aborts it.
pub struct PulsarTransaction {
    registration: Registration,
    pub(super) intent: EntryId,
    /// `None` until the first row.
    pub(super) output: Option<Output>,
    begun_at: Instant,
}

impl PulsarTransaction {
    pub(super) async fn begin(session: &Arc<Session>, settings: &Settings, log: &mut MarkerLog) -> Result<Self> {
        let begun_at = Instant::now();
        let id = session.coordinators.begin(settings.transaction_timeout).await?;
        lock(&session.open).push(id);
        let registration = Registration { session: session.clone(), id, stage: Stage::Open };
        let added = session.coordinators.add_partitions(id, vec![log.topic.to_string()]);
        let (intent, ()) = tokio::try_join!(log.announce(id).wait(), added).map_err(|error| log.failed(error))?;
        Ok(Self { registration, intent, output: None, begun_at })
    }

    pub(super) fn id(&self) -> TxnId {
        self.registration.id
    }

    pub(super) fn sending<'a>(&self, session: &'a Session, settings: &'a Settings) -> Sending<'a> {
        let timeout = settings.transaction_timeout;
        let deadline = self.begun_at + timeout - timeout / MARGIN_DIVISOR;
        Sending { settings, coordinators: &session.coordinators, txn: self.id(), deadline }
    }

    pub(super) async fn commit(mut self) -> Result<()> {
        // From here on, an error or a cancellation leaves the outcome unknown, so `Drop` must not record an abort.
        self.registration.stage = Stage::Committing;
        self.registration.session.coordinators.commit(self.id()).await?;
        self.registration.stage = Stage::Committed;
        Ok(())
    }
}

enum Stage {
    Open,
    Committing,
    Committed,
}

/// Aborts an uncommitted transaction on drop. Unless a commit was sent, the outcome is certain to be an abort.
struct Registration {
    session: Arc<Session>,
    id: TxnId,
    stage: Stage,
}

impl Drop for Registration {
    fn drop(&mut self) {
        lock(&self.session.open).retain(|id| *id != self.id);
        match self.stage {
            Stage::Open => self.session.coordinators.remember(self.id, Outcome::Aborted),
            Stage::Committing => {}
            Stage::Committed => return,
        }
        // If this abort is lost, the next commit repeats it.
        if let Ok(runtime) = tokio::runtime::Handle::try_current() {
            let coordinators = self.session.coordinators.clone();
            let id = self.id;
            runtime.spawn(async move { coordinators.abort(id).await });
        }
    }
}

impl fmt::Debug for PulsarTransaction {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("PulsarTransaction").field(&self.registration.id).finish()
    }
}

impl<R> PulsarSink<R> {
    fn commits<'a>(&'a self, log: &'a mut MarkerLog) -> Commits<'a> {
        Commits { session: &self.session, settings: &self.settings, log }
    }

    /// A broker reports a transaction that has timed out with errors that are otherwise permanent.
    fn explain(&self, sending: Sending<'_>, error: Error) -> SinkError {
        if sending.check_deadline().is_ok() {
            return error.into();
        }
        SinkError::indeterminate(format!(
            "{error}. Its timeout is {:?}; raise transaction_timeout, or checkpoint more often",
            self.settings.transaction_timeout
        ))
    }

    /// The schema of these records. A topic without one gets that of their struct, if the broker allows.
    async fn schema_for(
        &self,
        output: &mut Output,
        serde: &Serde<R>,
        records: &[R],
    ) -> Result<Option<Arc<TopicSchema>>> {
        let topic = &self.settings.topic;
        let fits = |schema: &TopicSchema| records.first().is_none_or(|first| serde.fits(first, schema));
        match &output.schema {
            Some(known) if !known.schema.is_inferred() || fits(known) => return Ok(Some(known.clone())),
            None if std::mem::replace(&mut output.has_tried_to_infer_schema, true) => return Ok(None),
            _ => {}
        }
        if let Some(schema) = serde.infer(records, topic)
            && let Some(version) = output.register(&self.session.client, &schema, IfRejected::OmitSchema).await?
        {
            output.schema = Some(Arc::new(TopicSchema::new(Some(version), schema, topic)?));
            return Ok(output.schema.clone());
        }
        output.check_schema_is_optional(&self.session.client).await.map(|()| None)
    }

    /// The output's version of a raw message's schema. One without a schema must fit the topic's.
    async fn version_for(&self, output: &mut Output, message: &PulsarMessage) -> Result<Option<u64>, SinkError> {
        if let Some(schema) = &message.schema {
            let is_text = matches!(schema.kind(), Type::Json | Type::String);
            let if_rejected = if is_text { IfRejected::OmitSchema } else { IfRejected::Fail };
            if let Some(version) = output.register(&self.session.client, schema, if_rejected).await? {
                return Ok(Some(version));
            }
        }
        let Some((known, value)) = output.schema.as_ref().zip(message.value.as_ref()) else { return Ok(None) };
        match known.check(value) {
            Err(_) if value.is_empty() => Ok(None),
            Err(_) if known.schema.is_inferred() => {
                Ok(output.check_schema_is_optional(&self.session.client).await.map(|()| None)?)
            }
            checked => checked.map(|()| known.version),
        }
    }

    fn envelope(&self, record: &R, mut envelope: Envelope) -> Envelope {
        self.annotations.iter().for_each(|annotate| annotate(record, &mut envelope));
        envelope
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
        let session = self.session.clone();
        let settings = self.settings.clone();
        let open = move || open_output(session.clone(), settings.clone());
        let takes_json_text = open.clone();
        let session = self.session.clone();
        let topic = self.settings.topic.clone();
        let has_keys = self.settings.has_keys;
        Capabilities::default()
            .overwrites(move || std::future::ready(Ok(has_keys)))
            // Many producers share a topic.
            .needs_position(|| std::future::ready(Ok(false)))
            .has_output(move || has_output(session.client.clone(), topic.clone()))
            .checkpoint_hint(hint.max_interval(self.settings.transaction_timeout / TIMEOUT_DIVISOR))
            .target(self.settings.topic.to_string())
            .start_check(move |_| open().map_ok(drop))
            .record_content(self.format.content())
            .takes_json_text(takes_json_text)
    }

    fn is_full(&self, transaction: &PulsarTransaction) -> bool {
        transaction.begun_at.elapsed() >= self.settings.transaction_timeout / TIMEOUT_DIVISOR
    }

    async fn begin(&self, key: &str) -> Result<PulsarTransaction, SinkError> {
        let mut lease = self.session.existing_lease(&self.settings, key, IfMissing::Create).await?;
        let begun = PulsarTransaction::begin(&self.session, &self.settings, &mut lease.log).await;
        Ok(lease.release(begun)?)
    }

    async fn write(&self, transaction: &mut PulsarTransaction, records: &[R]) -> Result<(), SinkError> {
        let sending = transaction.sending(&self.session, &self.settings);
        let output = match &mut transaction.output {
            Some(output) => output,
            none => none.insert(self.session.output(&self.settings).await?),
        };
        let schema = match &self.format {
            Format::Serde(serde) => self.schema_for(output, serde, records).await?,
            Format::Raw(_) => None,
        };
        let mut encoded = Vec::new();
        for (index, record) in records.iter().enumerate() {
            let at_record =
                |error: SinkError| if error.scope() == ErrorScope::Record { error.at_record(index) } else { error };
            let (mut envelope, value, version) = match &self.format {
                Format::Raw(message) => {
                    let message = message(record);
                    let version = self.version_for(output, message).await.map_err(at_record)?;
                    let value = message.value.as_deref().unwrap_or_default();
                    (self.envelope(record, Envelope::of(message)), value, version)
                }
                Format::Serde(serde) => {
                    encoded.clear();
                    let has_value = serde.encode(record, schema.as_deref(), &mut encoded).map_err(at_record)?;
                    let mut envelope = self.envelope(record, Envelope::default());
                    // Without a key, JSON keeps its `null`.
                    let is_tombstone = !has_value && (encoded.is_empty() || envelope.metadata.partition_key.is_some());
                    envelope.metadata.null_value = is_tombstone.then_some(true);
                    let value = if is_tombstone { &[] } else { &encoded[..] };
                    // A record that a derived schema cannot describe is sent without a schema, if the broker allows.
                    let is_unfit = has_value && schema.as_ref().is_some_and(|schema| schema.is_too_narrow(value));
                    if is_unfit {
                        output.check_schema_is_optional(&self.session.client).await?;
                    }
                    (envelope, value, schema.as_ref().and_then(|schema| schema.version).filter(|_| !is_unfit))
                }
            };
            if output.push(&self.settings, &mut envelope, value, version).map_err(at_record)? {
                output.send(sending).await.map_err(|error| self.explain(sending, error))?;
            }
        }
        Ok(())
    }

    async fn flush(&self, transaction: &mut PulsarTransaction) -> Result<(), SinkError> {
        let sending = transaction.sending(&self.session, &self.settings);
        let Some(output) = &mut transaction.output else { return Ok(()) };
        output.flush(sending).await.map_err(|error| self.explain(sending, error))
    }

    async fn commit(&self, mut transaction: PulsarTransaction, marker: Marker<'_>) -> Result<(), SinkError> {
        self.flush(&mut transaction).await?;
        let sending = transaction.sending(&self.session, &self.settings);
        let mut lease = self.session.existing_lease(&self.settings, marker.key, IfMissing::Skip).await?;
        sending.check_deadline().map_err(|error| self.explain(sending, error))?;
        let committed = self.commits(&mut lease.log).commit(transaction, marker).await;
        let is_committed = lease.release(committed).map_err(|error| self.explain(sending, error))?;
        if is_committed { Ok(()) } else { Err(marker.conflict()) }
    }

    async fn marker(&self, key: &str) -> Result<Option<String>, SinkError> {
        let Some(mut lease) = self.session.lease(&self.settings, key, IfMissing::Skip).await? else { return Ok(None) };
        let value = self.commits(&mut lease.log).settle().await;
        if value.is_ok() {
            lock(&self.session.identities).insert(key.to_owned(), lease.log.history.identity.clone());
        }
        Ok(lease.release(value)?)
    }

    async fn evict(&self, key: &str) -> Result<(), SinkError> {
        // A job calls this when it starts. Its producers keep the broker from deleting the output before the first row,
        // whose write also reports any error.
        if let Ok(output) = self.session.output(&self.settings).await {
            self.session.keep(&self.settings, output);
        }
        let Some(mut lease) = self.session.lease(&self.settings, key, IfMissing::Skip).await? else { return Ok(()) };
        let evicted = lease.log.evict().await; // Ends every transaction that has an intent.
        Ok(lease.release(evicted)?)
    }

    fn hooks(&self) -> Option<&dyn DirectHooks<Record = Self::Record, Transaction = Self::Transaction>> {
        Some(self)
    }
}

#[async_trait]
impl<R: Send + Sync + 'static> DirectHooks for PulsarSink<R> {
    async fn target_id_for(&self, key: &str) -> Result<Option<String>, SinkError> {
        let output = self.session.output(&self.settings).await?;
        let present = output.creation_times(); // A changed time means a recreated partition, and the next generation.
        self.session.keep(&self.settings, output);
        let identity = lock(&self.session.identities).get(key).cloned().unwrap_or_default();
        Ok(present.map(|present| identity.generation(&present).to_string()))
    }

    async fn remove_marker(&self, key: &str) -> Result<(), SinkError> {
        let Some(lease) = self.session.lease(&self.settings, key, IfMissing::Skip).await? else { return Ok(()) };
        lock(&self.session.identities).remove(key);
        Ok(lease.log.remove(&self.session.client).await?)
    }
}
