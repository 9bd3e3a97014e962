//! Validates records, and stages them while another thread encodes the previous ones.
//!
//! # Table changes
//!
//! A transaction uses the schema from its start. `pre_commit` reloads the table and checks the schema as a commit does.
//! It also fails if a name now belongs to another column, because some rows may be newer than that change. A commit
//! accepts such a change, because all its rows are older.
//!
//! A record with an unknown field makes the writer reload the table. Under `UnknownFields::Add`, the writer first adds
//! the missing columns. It does so in a separate conditional commit, which it repeats until a load shows them. If the
//! new schema only has more columns, the writer closes its files and continues the transaction under that schema. After
//! any other change, the transaction fails with a temporary error.

use std::{fmt, slice, sync::Arc, time::Instant};

use arrow_array::RecordBatch;
use arrow_schema::Schema;
use async_trait::async_trait;
use futures_util::future;
use ratified_runtime::{
    ErrorScope, SinkError, SinkWriter, TxnContext,
    author::{UnknownFields, Version},
    spi::{Certainty, Current, Stage, WriterCapabilities, WriterHooks, WriterRecordHooks},
};

use crate::{
    columns::{only_adds_columns, reassigned_name},
    conflicts::{MAX_ROUNDS, back_off},
    convert::Converter,
    encoder::Encoder,
    format::{Attempt, Layout, Table},
    listed,
    memory::MAX_TABLE_AGE,
    open::Open,
    partitions::{Partitions, Rows},
    quoted,
    settings::MIN_MEMORY_BYTES,
    staging::{Staging, head_key},
    stored::{Content, LakeHandle},
    target::Target,
    unknown::with_column,
    worker::Worker,
};

/// The estimated memory for committing one file.
const COMMIT_BYTES_PER_FILE: usize = 16 << 10;

/// The writer of a [`LakeSink`](crate::LakeSink).
pub struct LakeWriter<R> {
    target: Target,
    /// The latest state, whose layout the next transaction uses.
    table: Arc<dyn Table>,
    loaded_at: Instant,
    layout: Arc<dyn Layout>,
    convert: Converter<R>,
    writers: Arc<()>, // Its reference count is the number of the sink's writers, plus one.
    worker: Worker,
    current: Current<Open, Content>, // The transaction. After `put` stores an error, later calls return it.
    staged_bytes: u64,
    is_full: bool,
}

impl<R> fmt::Debug for LakeWriter<R> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("LakeWriter").field("table", &self.target.format.place()).finish_non_exhaustive()
    }
}

impl<R> LakeWriter<R> {
    pub(crate) fn new(
        target: Target,
        table: Arc<dyn Table>,
        convert: Converter<R>,
        writers: Arc<()>,
    ) -> Result<Self, SinkError> {
        let layout = table.layout()?;
        Ok(Self {
            target,
            table,
            loaded_at: Instant::now(),
            layout,
            convert,
            writers,
            worker: Worker::start()?,
            current: Current::default(),
            staged_bytes: 0,
            is_full: false,
        })
    }

    /// A failed load changes nothing, so its error is determinate. The runtime then retries `begin` or `pre_commit`.
    fn set_table(&mut self, loaded: Result<Arc<dyn Table>, SinkError>) -> Result<(), SinkError> {
        self.table = loaded.map_err(|error| match error {
            SinkError::Retry { after, cause, .. } => {
                SinkError::Retry { after, certainty: Certainty::Determinate, cause }
            }
            other => other.with_scope(ErrorScope::Sink),
        })?;
        self.loaded_at = Instant::now();
        Ok(())
    }

    fn check_table(&self) -> Result<(), SinkError> {
        self.table.check(&self.layout.stored())?;
        match reassigned_name(self.layout.schema().fields(), self.table.layout()?.schema().fields()) {
            Some(name) => Err(SinkError::unusable(format!(
                "another column of {} took the name {} during the checkpoint; restart the job to write the \
                 checkpoint's rows under the new schema",
                self.target.format.place(),
                quoted(&name)
            ))),
            None => Ok(()),
        }
    }

    fn memory_bytes(&self) -> usize {
        // The writers share the limit. The sink itself holds one more reference.
        let writers = (Arc::strong_count(&self.writers) - 1).max(1);
        (self.target.settings.memory_bytes / writers).max(MIN_MEMORY_BYTES)
    }

    fn validate(&self, partitions: &mut Partitions, records: &[R]) -> Result<Vec<Rows>, SinkError> {
        if records.is_empty() {
            return Ok(Vec::new());
        }
        let batches = (self.convert.to_batches)(&self.layout.schema(), &self.target.settings, records)?;
        let assign = |(index, batch)| {
            let rows = self.layout.validate(&batch).and_then(|()| partitions.assign(&*self.layout, batch));
            // The layout names a row, which is not a record if the records are batches.
            rows.map_err(|error| if self.convert.is_batch { error.at_record(index) } else { error })
        };
        batches.into_iter().enumerate().filter(|(_, batch)| batch.num_rows() > 0).map(assign).collect()
    }

    /// Whether a newer or a wider schema may accept the records that failed with this error.
    fn may_need_columns(&self, error: &SinkError, records: &[R]) -> bool {
        let settings = &self.target.settings;
        let schema = self.layout.schema();
        let unknown = || self.convert.unknown(&schema, records);
        match settings.unknown_fields {
            UnknownFields::Add => {
                self.check_size(records).is_err()
                    || !unknown().columns(&schema, settings.declared()).is_ok_and(|columns| columns.is_empty())
            }
            // This policy makes an unknown field an error of the sink. A reload may show that its column was added.
            UnknownFields::Stop => error.scope() == ErrorScope::Sink && !unknown().is_empty(),
            _ => false,
        }
    }

    /// Rejects a record that would add too many columns, or one with too long a name.
    fn check_size(&self, records: &[R]) -> Result<(), SinkError> {
        let settings = &self.target.settings;
        let schema = self.layout.schema();
        if settings.unknown_fields != UnknownFields::Add {
            return Ok(());
        }
        for (index, record) in records.chunks(1).enumerate() {
            let unknown = self.convert.unknown(&schema, record);
            unknown.check_size(settings.declared()).map_err(|error| error.at_record(index))?;
        }
        Ok(())
    }

    /// Checks the records as if their new columns existed, so that a rejected record adds none. Only an error of a
    /// record is returned. `load_with_columns`, or the `add` after it, reports the others.
    fn check_with_columns(&self, records: &[R]) -> Result<(), SinkError> {
        let settings = &self.target.settings;
        let schema = self.layout.schema();
        if settings.unknown_fields != UnknownFields::Add {
            return Ok(());
        }
        self.check_size(records)?;
        let Ok(columns) = self.convert.unknown(&schema, records).columns(&schema, settings.declared()) else {
            return Ok(());
        };
        let fields =
            columns.iter().fold(schema.fields().to_vec(), |fields, new| with_column(&fields, &new.parent, &new.field));
        let batches = (self.convert.to_batches)(&Arc::new(Schema::new(fields)), settings, records);
        let check = |(index, batch): (usize, &RecordBatch)| {
            let rows = self.layout.validate(batch).and_then(|()| Partitions::default().of_rows(&*self.layout, batch));
            rows.map(drop).map_err(|error| if self.convert.is_batch { error.at_record(index) } else { error })
        };
        match batches.and_then(|batches| batches.iter().enumerate().try_for_each(check)) {
            Err(error) if error.scope() == ErrorScope::Record => Err(error),
            _ => Ok(()),
        }
    }

    /// Loads the table, after adding columns for the records' unknown fields if the policy allows it.
    async fn load_with_columns(
        target: &Target,
        convert: Converter<R>,
        records: &mut [R],
    ) -> Result<Arc<dyn Table>, SinkError>
    where
        R: Send,
    {
        let settings = &target.settings;
        let place = target.format.place();
        for round in 0..MAX_ROUNDS {
            let table = target.load().await?;
            if settings.unknown_fields != UnknownFields::Add {
                return Ok(table);
            }
            let schema = table.layout()?.schema();
            let columns = convert.unknown(&schema, records).columns(&schema, settings.declared())?;
            if columns.is_empty() {
                return Ok(table);
            }
            // The next load shows the result, whichever process was first.
            match table.add_columns(&columns).await {
                Ok(Attempt::Applied) => {
                    let names = listed(columns.iter().map(|column| column.field.name()));
                    tracing::info!(table = %place, %names, "added columns for new fields");
                }
                Ok(Attempt::Conflict) => back_off(round).await,
                Err(error) => {
                    // Some catalogs report a conflict as an invalid request.
                    let revision = table.revision();
                    if !target.load().await.is_ok_and(|now| now.revision() != revision) {
                        return Err(error);
                    }
                }
            }
        }
        Err(SinkError::indeterminate(format!("{place} changed during each of {MAX_ROUNDS} attempts to add columns")))
    }

    /// Moves the open transaction to the table's current schema.
    async fn adopt(&mut self, open: &mut Open, table: Arc<dyn Table>) -> Result<(), SinkError> {
        self.set_table(Ok(table))?;
        let old = self.layout.clone();
        let new = self.table.layout()?;
        if old.schema() == new.schema() {
            return Ok(());
        }
        let is_wider = only_adds_columns(old.schema().fields(), new.schema().fields())
            && old.partitioning() == new.partitioning()
            && self.table.check(&old.stored()).is_ok();
        if !is_wider {
            let place = self.target.format.place();
            return Err(SinkError::indeterminate(format!("{place} changed; the checkpoint must be written again")));
        }
        open.widen(new.clone(), self.memory_bytes()).await?;
        self.layout = new;
        Ok(())
    }

    /// Like [`add`](Self::add), but first follows or extends the schema if the records have unknown fields.
    async fn add_with_columns(&mut self, open: &mut Open, records: &mut [R]) -> Result<(), SinkError>
    where
        R: Send,
    {
        match self.add(open, records) {
            Err(error) if self.may_need_columns(&error, records) => {}
            added => return added,
        }
        let of_sink = |error: SinkError| error.with_scope(ErrorScope::Sink);
        // Another process may have added those columns since the transaction began.
        if self.check_size(records).is_err() {
            let table = self.target.load().await.map_err(of_sink)?;
            self.adopt(open, table).await.map_err(of_sink)?;
        }
        self.check_with_columns(records)?;
        let table = Self::load_with_columns(&self.target, self.convert, records).await.map_err(of_sink)?;
        self.adopt(open, table).await.map_err(of_sink)?;
        self.add(open, records)
    }

    /// Adds all of the records or none.
    fn add(&mut self, open: &mut Open, records: &[R]) -> Result<(), SinkError> {
        open.undo_length = open.pending.len();
        let rows = self.validate(&mut open.partitions, records)?;
        let partitions = open.partitions.all.len();
        let bytes: usize = rows.iter().map(|rows| rows.bytes).sum();
        open.pending.extend(rows);
        open.pending_bytes += bytes;
        self.staged_bytes += bytes as u64;
        // A full writer makes the job checkpoint. Each partition may add one more file to the commit.
        let max_files = (self.memory_bytes() / COMMIT_BYTES_PER_FILE).clamp(2_000, 20_000);
        let has_long_keys = open.partitions.key_bytes >= self.memory_bytes() / 8;
        self.is_full = open.closed_files + partitions >= max_files || has_long_keys;
        Ok(())
    }

    async fn encode_if_due(&mut self, txn: &TxnContext) -> Result<(), SinkError> {
        let memory_bytes = self.memory_bytes();
        let open = self.current.take_open(txn)?.encode_if_due(memory_bytes).await;
        self.current.put(open.map(Stage::Open))
    }
}

#[async_trait]
impl<R: Send + 'static> SinkWriter for LakeWriter<R> {
    type Record = R;
    type Handle = LakeHandle;

    async fn begin(&mut self, txn: &TxnContext) -> Result<LakeHandle, SinkError> {
        if self.loaded_at.elapsed() > MAX_TABLE_AGE {
            let loaded = self.target.load().await;
            self.set_table(loaded)?;
        }
        self.layout = self.table.layout()?;
        self.is_full = false;
        let staging = Staging::new(self.table.storage(), &self.target.settings, &txn.client)?;
        let encoder = Encoder::new(self.layout.clone(), &self.target.settings, staging.file_stem(txn.txn_id));
        let location = staging.location.clone();
        self.current.begin(txn, Open::new(txn.clone(), self.target.clone(), staging, encoder, self.worker.clone()));
        let place = Some(self.target.format.place().to_string());
        Ok(LakeHandle { version: Version, table: self.table.id(), staging: location, content: Content::Open, place })
    }

    async fn write(&mut self, txn: &TxnContext, handle: &mut LakeHandle, mut records: Vec<R>) -> Result<(), SinkError> {
        self.write_borrowed(txn, handle, &mut records).await
    }

    async fn pre_commit(&mut self, txn: &TxnContext, handle: &mut LakeHandle) -> Result<(), SinkError> {
        let stage = self.current.take(txn)?;
        let memory_bytes = self.memory_bytes();
        let layout = &*self.layout;
        let finish = async move {
            match stage {
                Stage::Open(open) => open.finish(layout, memory_bytes).await,
                Stage::Prepared(content) => Ok((content, None)),
            }
        };
        let (finished, table) = future::join(finish, self.target.load()).await;
        let content = finished.as_ref().map(|(content, _)| *content).map_err(Clone::clone);
        // Stored before the load is checked, so that a retry after a failed load does not stage the files again.
        self.current.put(content.clone().map(Stage::Prepared))?;
        self.is_full = false;
        self.set_table(table)?;
        self.check_table().map_err(|error| error.with_scope(ErrorScope::Sink))?;
        handle.content = content?;
        // Lets a commit in this process skip reading the note, if the head has not moved by then.
        if let Ok((_, Some(note))) = finished
            && let Ok(head) = self.table.head(&head_key(&self.target.settings, &txn.client)).await
        {
            self.target.memories.with(&txn.client, |memory| memory.prepared(txn.txn_id, head, Arc::new(note)));
        }
        Ok(())
    }

    fn hooks(&self) -> &dyn WriterHooks {
        self
    }

    fn record_hooks(&mut self) -> Option<&mut dyn WriterRecordHooks<Record = Self::Record, Handle = Self::Handle>> {
        Some(self)
    }
}

impl<R: Send + 'static> WriterHooks for LakeWriter<R> {
    fn capabilities(&self) -> WriterCapabilities {
        WriterCapabilities::default().can_undo(true)
    }

    fn is_full(&self) -> bool {
        self.is_full
    }

    fn staged_bytes(&self) -> u64 {
        self.staged_bytes
    }
}

#[async_trait]
impl<R: Send + 'static> WriterRecordHooks for LakeWriter<R> {
    async fn write_borrowed(
        &mut self,
        txn: &TxnContext,
        _: &mut LakeHandle,
        records: &mut Vec<R>,
    ) -> Result<(), SinkError> {
        let mut open = self.current.take_open(txn)?;
        let added = self.add_with_columns(&mut open, records).await;
        self.current.put(added.map(|()| Stage::Open(open)))?;
        self.encode_if_due(txn).await
    }

    fn check_record(&mut self, record: &R) -> Result<(), SinkError> {
        let records = slice::from_ref(record);
        match self.validate(&mut Partitions::default(), records) {
            Err(error) if self.may_need_columns(&error, records) => self.check_with_columns(records),
            // `write` reports a capacity error, so that the job can divide the transaction.
            Err(error) if error.scope() == ErrorScope::Capacity => Ok(()),
            checked => checked.map(drop),
        }
    }

    fn accepts_all(&mut self, records: &[R]) -> bool {
        self.validate(&mut Partitions::default(), records).is_ok()
    }

    async fn try_write(
        &mut self,
        txn: &TxnContext,
        _: &mut LakeHandle,
        records: &mut Vec<R>,
    ) -> Result<Result<(), SinkError>, SinkError> {
        // The new rows stay pending, so that they can be undone.
        self.encode_if_due(txn).await?;
        let mut open = self.current.take_open(txn)?;
        let added = self.add_with_columns(&mut open, records).await;
        self.current.put(match &added {
            Err(error) if error.scope() != ErrorScope::Record => Err(error.clone()),
            _ => Ok(Stage::Open(open)),
        })?;
        Ok(added)
    }

    async fn undo_write(&mut self, txn: &TxnContext, _: &mut LakeHandle) -> Result<(), SinkError> {
        let mut open = self.current.take_open(txn)?;
        open.pending_bytes -= open.pending.iter().skip(open.undo_length).map(|rows| rows.bytes).sum::<usize>();
        open.pending.truncate(open.undo_length);
        self.current.put(Ok(Stage::Open(open)))
    }
}
