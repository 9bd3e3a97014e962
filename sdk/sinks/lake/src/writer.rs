//! Validates records, and stages them while another thread encodes the previous ones.

use std::{fmt, mem, slice, sync::Arc, time::Instant};

use arrow_array::RecordBatch;
use arrow_schema::SchemaRef;
use async_trait::async_trait;
use futures_util::future::{self, BoxFuture};
use ratified_runtime::{
    Certainty, ErrorScope, SinkError, SinkWriter, TxnContext, TxnId, WriterCapabilities,
    author::{Current, Stage, Version},
};

use crate::{
    columns::reassigned_name,
    encoder::Encoder,
    format::{Layout, Table},
    partitions::{Partitions, Rows},
    settings::{MAX_TABLE_AGE, MIN_MEMORY_BYTES, Target},
    staging::Staging,
    stored::{Content, LakeHandle, Note},
    worker::Worker,
};

/// Rows wait until there are this many bytes per partition, or an eighth of the memory.
const PENDING_BYTES_PER_PARTITION: usize = 1 << 20;
/// The estimated memory for committing one file.
const COMMIT_BYTES_PER_FILE: usize = 16 << 10;
const MAX_PARTITIONS: usize = 100_000;

/// Takes the table's schema, and the program's declarations.
pub(crate) type Convert<R> = fn(&SchemaRef, crate::columns::Declared<'_>, &[R]) -> Result<Vec<RecordBatch>, SinkError>;

/// The writer of a [`LakeSink`](crate::LakeSink).
pub struct LakeWriter<R> {
    target: Target,
    /// The latest state, whose layout the next transaction uses.
    table: Arc<dyn Table>,
    loaded_at: Instant,
    layout: Arc<dyn Layout>,
    convert: Convert<R>,
    writers: Arc<()>,
    worker: Worker,
    current: Current<Open, Content>,
    staged_bytes: u64,
    is_full: bool,
}

struct Open {
    txn: TxnId,
    staging: Staging,
    partitions: Partitions,
    pending: Vec<Rows>,
    pending_bytes: usize,
    /// The length of `pending` before the last write.
    undo_length: usize,
    /// Yields the encoder when it is idle. It uploads nothing, so nothing is staged after an abort.
    encoder: BoxFuture<'static, Result<Encoder, SinkError>>,
    worker: Worker,
    closed_files: usize,
}

impl Open {
    /// Waits until the encoder is idle. The files that it closed last remain to be uploaded.
    async fn idle_encoder(&mut self, memory_bytes: usize) -> Result<Encoder, SinkError> {
        let mut encoder = (&mut self.encoder).await?;
        while encoder.is_unspilling {
            self.staging.write_files(self.txn, mem::take(&mut encoder.closed)).await?;
            let partitions = self.partitions.all.clone();
            encoder = self.worker.run(move || encoder.unspill(&partitions, memory_bytes).map(|()| encoder)).await?;
        }
        self.closed_files = encoder.files.len();
        Ok(encoder)
    }

    async fn start_encoding(&mut self, memory_bytes: usize, is_last: bool) -> Result<(), SinkError> {
        let mut encoder = self.idle_encoder(memory_bytes).await?;
        self.staging.write_files(self.txn, mem::take(&mut encoder.closed)).await?;
        let (rows, partitions) = (mem::take(&mut self.pending), self.partitions.all.clone());
        self.pending_bytes = 0;
        self.encoder =
            self.worker.run(move || encoder.encode(&rows, &partitions, memory_bytes, is_last).map(|()| encoder));
        Ok(())
    }

    async fn encode_if_due(mut self, memory_bytes: usize) -> Result<Self, SinkError> {
        let wanted = self.partitions.all.len().saturating_mul(PENDING_BYTES_PER_PARTITION);
        if self.pending_bytes > wanted.min(memory_bytes / 8) {
            self.start_encoding(memory_bytes, false).await?;
        }
        Ok(self)
    }

    async fn finish(mut self, layout: &dyn Layout, memory_bytes: usize) -> Result<Content, SinkError> {
        self.start_encoding(memory_bytes, true).await?;
        let Encoder { files, closed, .. } = self.idle_encoder(memory_bytes).await?;
        if files.is_empty() {
            return Ok(Content::Empty);
        }
        let note = Note { version: Version, layout: layout.stored(), files: files.into() };
        // The note need not wait for the files: nobody reads it before the handle has its checksum.
        let (uploaded, crc32) =
            future::join(self.staging.write_files(self.txn, closed), self.staging.write_note(self.txn, &note)).await;
        uploaded.and(crc32).map(|crc32| Content::Note { crc32 })
    }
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
        convert: Convert<R>,
        writers: Arc<()>,
    ) -> Result<Self, SinkError> {
        let (layout, current) = (table.layout()?, Current::default());
        Ok(Self {
            target,
            table,
            loaded_at: Instant::now(),
            layout,
            convert,
            writers,
            worker: Worker::start()?,
            current,
            staged_bytes: 0,
            is_full: false,
        })
    }

    /// A failed load changes nothing, so the call that needed it can be repeated.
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

    /// Stricter than the check at commit, because these rows may have arrived after the table changed.
    fn check_table(&self) -> Result<(), SinkError> {
        self.table.check(&self.layout.stored())?;
        match reassigned_name(self.layout.schema().fields(), self.table.layout()?.schema().fields()) {
            Some(name) => Err(SinkError::unusable(format!(
                "another column of {} took the name {name:?} during the checkpoint; restart the job to write the \
                 checkpoint's rows under the new schema",
                self.target.format.place()
            ))),
            None => Ok(()),
        }
    }

    /// This writer's share of the sink's memory.
    fn memory_bytes(&self) -> usize {
        let writers = (Arc::strong_count(&self.writers) - 1).max(1);
        (self.target.settings.memory_bytes / writers).max(MIN_MEMORY_BYTES)
    }

    fn validate(&self, partitions: &mut Partitions, records: &[R]) -> Result<Vec<Rows>, SinkError> {
        if records.is_empty() {
            return Ok(Vec::new());
        }
        let declared = self.target.settings.declared();
        let batches =
            (self.convert)(&self.layout.schema(), declared, records)?.into_iter().filter(|batch| batch.num_rows() > 0);
        batches.map(|batch| partitions.assign(&*self.layout, batch)).collect()
    }

    /// Adds all of the records or none.
    fn add(&mut self, open: &mut Open, records: &[R]) -> Result<(), SinkError> {
        open.undo_length = open.pending.len();
        let rows = self.validate(&mut open.partitions, records)?;
        let partitions = open.partitions.all.len();
        if partitions > MAX_PARTITIONS {
            return Err(SinkError::capacity(format!(
                "a transaction spans more than {MAX_PARTITIONS} partitions; commit more often or use coarser partitions"
            )));
        }
        let bytes: usize = rows.iter().map(|rows| rows.bytes).sum();
        open.pending.extend(rows);
        open.pending_bytes += bytes;
        self.staged_bytes += bytes as u64;
        let max_files = (self.memory_bytes() / COMMIT_BYTES_PER_FILE).clamp(2_000, 20_000);
        self.is_full = open.closed_files + partitions >= max_files;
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
        let open = Open {
            txn: txn.txn_id,
            staging,
            partitions: Partitions::default(),
            pending: Vec::new(),
            pending_bytes: 0,
            undo_length: 0,
            encoder: Box::pin(future::ok(encoder)),
            worker: self.worker.clone(),
            closed_files: 0,
        };
        self.current.begin(txn, open);
        let place = Some(self.target.format.place().to_string());
        Ok(LakeHandle { version: Version, table: self.table.id(), staging: location, content: Content::Open, place })
    }

    async fn write(&mut self, txn: &TxnContext, handle: &mut LakeHandle, mut records: Vec<R>) -> Result<(), SinkError> {
        self.write_borrowed(txn, handle, &mut records).await
    }

    async fn write_borrowed(
        &mut self,
        txn: &TxnContext,
        _: &mut LakeHandle,
        records: &mut Vec<R>,
    ) -> Result<(), SinkError> {
        let mut open = self.current.take_open(txn)?;
        let added = self.add(&mut open, records);
        self.current.put(added.map(|()| Stage::Open(open)))?;
        self.encode_if_due(txn).await
    }

    fn check_record(&mut self, record: &R) -> Result<(), SinkError> {
        self.validate(&mut Partitions::default(), slice::from_ref(record)).map(drop)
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
        let added = self.add(&mut open, records);
        self.current.put(match &added {
            Err(error) if error.scope() != ErrorScope::Record => Err(error.clone()),
            _ => Ok(Stage::Open(open)),
        })?;
        Ok(added)
    }

    fn capabilities(&self) -> WriterCapabilities {
        WriterCapabilities::default().can_undo(true)
    }

    ratified_runtime::deprecated_flags!(writer);

    async fn undo_write(&mut self, txn: &TxnContext, _: &mut LakeHandle) -> Result<(), SinkError> {
        let mut open = self.current.take_open(txn)?;
        open.pending_bytes -= open.pending.iter().skip(open.undo_length).map(|rows| rows.bytes).sum::<usize>();
        open.pending.truncate(open.undo_length);
        self.current.put(Ok(Stage::Open(open)))
    }

    fn is_full(&self) -> bool {
        self.is_full
    }

    async fn pre_commit(&mut self, txn: &TxnContext, handle: &mut LakeHandle) -> Result<(), SinkError> {
        let (stage, memory_bytes, layout) = (self.current.take(txn)?, self.memory_bytes(), &*self.layout);
        let finish = async move {
            match stage {
                Stage::Open(open) => open.finish(layout, memory_bytes).await,
                Stage::Prepared(content) => Ok(content),
            }
        };
        let (content, table) = future::join(finish, self.target.load()).await;
        self.current.put(content.clone().map(Stage::Prepared))?;
        self.is_full = false;
        self.set_table(table)?;
        self.check_table().map_err(|error| error.with_scope(ErrorScope::Sink))?;
        handle.content = content?;
        Ok(())
    }

    fn staged_bytes(&self) -> u64 {
        self.staged_bytes
    }
}
