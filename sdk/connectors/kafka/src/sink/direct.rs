//! The writer of direct commits. It writes rows and their commit marker in one Kafka transaction, whose commit decides
//! the job's transaction. A [`Session`] holds the producer and runs that Kafka transaction.

use std::mem;

use ratified_runtime::{
    ErrorScope, SinkError, TxnContext,
    author::blocking,
    spi::{Current, Stage},
};

use super::{
    KafkaCommitter,
    chain::closed,
    config::KafkaStep,
    handle::{DirectMarker, KafkaHandle},
    limits::too_large,
    record::KafkaRecord,
    routing::{Router, with_sink_scope},
    session::{Route, Session},
};
use crate::failure::indeterminate;

/// A job checkpoints when a transaction has used this part of its timeout. The rest is for the commit.
pub(super) const TIMEOUT_DIVISOR: u32 = 3;

pub(super) struct DirectWriter {
    committer: KafkaCommitter,
    /// Opened by the first `begin`, which names the client. A cancelled call drops it.
    session: Option<Session>,
    current: Current<KafkaHandle, KafkaHandle>, // Each call takes it and puts its result back. A failure stays.
    open_bytes: u64,
    pub(super) written_bytes: u64,
    /// The largest record that the session's producer accepts.
    max_record_bytes: usize,
}

impl DirectWriter {
    pub(super) fn new(committer: KafkaCommitter) -> Self {
        let current = Current::default();
        Self { committer, session: None, current, open_bytes: 0, written_bytes: 0, max_record_bytes: 0 }
    }

    pub(super) async fn begin(&mut self, txn: &TxnContext) -> Result<KafkaHandle, SinkError> {
        let settings = &self.committer.settings;
        let owner = settings.owner(&txn.client);
        let limits = self.committer.direct_limits(&owner);
        let ready = self.session.take().filter(|session| session.is_ready(&owner, limits));
        let session = match ready {
            Some(session) => session,
            None => Session::open(&self.committer, txn).await.map_err(with_sink_scope)?,
        };
        let marker = DirectMarker { topic: settings.markers(), topic_id: session.markers_id(), offset: None };
        let handle = KafkaHandle::direct(&settings.name, marker);
        self.session = Some(session);
        self.open_bytes = 0;
        self.max_record_bytes = limits.record_bytes;
        self.current.begin(txn, handle.clone());
        Ok(handle)
    }

    pub(super) async fn write(&mut self, txn: &TxnContext, records: &mut Vec<KafkaRecord>) -> Result<(), SinkError> {
        let handle = self.current.take_open(txn).map_err(with_sink_scope)?;
        let written = self.send(handle, records).await.map_err(indeterminate);
        self.current.put(written.map(Stage::Open))
    }

    pub(super) fn fail(&mut self, txn: &TxnContext, error: SinkError) -> Result<(), SinkError> {
        self.current.take_open(txn).map_err(with_sink_scope)?;
        self.current.put(Err(error))
    }

    /// Whether the job should checkpoint: at 80% of the size limit, or after a third of the timeout.
    pub(super) fn is_full(&self) -> bool {
        let settings = &self.committer.settings;
        self.open_bytes.saturating_add(self.open_bytes / 4) >= settings.max_transaction_bytes
            || self.session.as_ref().is_some_and(|open| open.age() >= settings.transaction_timeout / TIMEOUT_DIVISOR)
    }

    pub(super) async fn pre_commit(&mut self, txn: &TxnContext, handle: &mut KafkaHandle) -> Result<(), SinkError> {
        let prepared = match self.current.take(txn).map_err(with_sink_scope)? {
            Stage::Open(open) => self.seal(txn, open).await.map_err(indeterminate),
            Stage::Prepared(prepared) => Ok(prepared),
        };
        if let Ok(prepared) = &prepared {
            handle.clone_from(prepared);
        }
        self.current.put(prepared.map(Stage::Prepared))
    }

    pub(super) async fn decide(&mut self, txn: &TxnContext) -> Result<(), SinkError> {
        let Stage::Prepared(KafkaHandle { direct: Some(DirectMarker { offset: Some(offset), .. }), .. }) =
            self.current.take(txn).map_err(with_sink_scope)?
        else {
            return Err(SinkError::unusable(format!("{} has no marker; call pre_commit before decide", txn.txn_id)));
        };
        let context = txn.clone();
        let pruned = self.in_session(move |session| session.commit(&context)).await?; // Aborts whose records may go.
        let committer = &self.committer;
        let owner = self.committer.settings.owner(&txn.client);
        let mut notes: Vec<_> = pruned.into_iter().map(|txn_id| (owner.abort_record(txn_id), None)).collect();
        // A *receipt* confirms the marker to readers that another open transaction blocks. The session has stored the
        // commit record's first change. If there are more, `KafkaCommitter::complete` writes the receipt with them.
        if txn.record.as_ref().is_none_or(|record| record.changes().len() == 1) {
            notes.push(owner.receipt_for(offset));
        }
        // The commit is durable, so a failure here must not fail it. It only delays blocked readers, and pruning.
        if let Err(error) = committer.write_records(&owner, &notes).await {
            tracing::debug!(client = %txn.client, %error, "cannot write the receipt of a commit");
        }
        committer.settings.step(KafkaStep::Shown); // Each `step` only calls a hook for tests.
        Ok(())
    }

    async fn send(
        &mut self,
        mut handle: KafkaHandle,
        records: &mut Vec<KafkaRecord>,
    ) -> Result<KafkaHandle, SinkError> {
        if records.is_empty() {
            return Ok(handle);
        }
        let routes = self.route(&mut handle, records).await?;
        let batch = mem::take(records);
        let sent;
        (sent, *records) = self.in_session(move |session| Ok((session.send(&batch, &routes), batch))).await?;
        self.refresh_if_rejected(sent).await?;
        self.written_bytes = self.written_bytes.saturating_add(handle.bytes - self.open_bytes);
        self.open_bytes = handle.bytes;
        Ok(handle)
    }

    async fn route(&mut self, handle: &mut KafkaHandle, records: &mut [KafkaRecord]) -> Result<Vec<Route>, SinkError> {
        let KafkaCommitter { settings, layout, plain, .. } = &self.committer;
        let mut router = Router::new(layout, plain, &settings.brokers);
        let mut routes = Vec::with_capacity(records.len());
        for (number, record) in records.iter_mut().enumerate() {
            let (target, topic, partitions) = router.route(record, number).await.map_err(with_sink_scope)?;
            if let Some(keyed) = topic.keyed(record) {
                *record = keyed; // A broadcast record gets the key `{}`, because its compacted topic needs one.
            }
            let copies = partitions.len() as u64;
            let bytes = record.row_bytes() as u64 * copies;
            handle.rows += copies;
            handle.bytes = handle.bytes.saturating_add(bytes);
            if handle.bytes > settings.max_transaction_bytes {
                return Err(too_large(bytes, settings.max_transaction_bytes).at_record(number));
            }
            if record.wire_bytes() > self.max_record_bytes {
                let topic = &record.topic;
                let why = format!("max.message.bytes of Kafka topic {topic} was raised, which needs a new producer");
                return Err(SinkError::indeterminate(why));
            }
            routes.push(Route { target, partitions });
        }
        Ok(routes)
    }

    async fn seal(&mut self, txn: &TxnContext, mut handle: KafkaHandle) -> Result<KafkaHandle, SinkError> {
        self.committer.settings.step(KafkaStep::Prepare);
        let context = txn.clone();
        let added = self.in_session(move |session| session.add_marker(&context)).await;
        let offset = self.refresh_if_rejected(added).await?;
        if let Some(marker) = &mut handle.direct {
            marker.offset = Some(offset);
        }
        self.committer.settings.step(KafkaStep::Prepared);
        Ok(handle)
    }

    async fn in_session<T: Send + 'static>(
        &mut self,
        call: impl FnOnce(&mut Session) -> Result<T, SinkError> + Send + 'static,
    ) -> Result<T, SinkError> {
        let mut session = self.session.take().ok_or_else(closed)?;
        let (result, session) = blocking(move || Ok((call(&mut session), session))).await?;
        self.session = Some(session);
        result
    }

    /// An error without a scope means that a broker has rejected some record of a batch, so its topic has changed. This
    /// fetches the new settings, with which the sink's own checks find all such records in one pass.
    async fn refresh_if_rejected<T>(&mut self, result: Result<T, SinkError>) -> Result<T, SinkError> {
        if result.as_ref().is_err_and(|error| error.scope() == ErrorScope::Unknown && !error.is_lost()) {
            for target in &self.committer.current_layout().targets {
                target.refresh(&self.committer.settings.brokers).await.map_err(with_sink_scope)?;
            }
        }
        result
    }
}
