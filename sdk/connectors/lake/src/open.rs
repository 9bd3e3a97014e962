//! An open transaction: its pending rows, and the encoder that works on the previous ones.

use std::{mem, sync::Arc};

use futures_util::future::{self, BoxFuture};
use object_store::PutPayload;
use ratified_runtime::{SinkError, TxnContext, author::Version};

use crate::{
    encoder::{Encoder, Then},
    format::Layout,
    partitions::{Partitions, Rows},
    staging::Staging,
    stored::{Content, Note},
    target::Target,
    worker::Worker,
};

/// Rows wait until there are this many bytes per partition, or an eighth of the memory.
const PENDING_BYTES_PER_PARTITION: usize = 1 << 20;

pub(crate) struct Open {
    txn: TxnContext,
    target: Target,
    staging: Staging,
    pub(crate) partitions: Partitions,
    pub(crate) pending: Vec<Rows>,
    pub(crate) pending_bytes: usize,
    /// The length of `pending` before the last write, to which `undo_write` truncates it.
    pub(crate) undo_length: usize,
    /// Yields the encoder when it is idle. It uploads nothing, so nothing is staged after an abort.
    encoder: BoxFuture<'static, Result<Encoder, SinkError>>,
    worker: Worker,
    pub(crate) closed_files: usize,
}

impl Open {
    pub(crate) fn new(txn: TxnContext, target: Target, staging: Staging, encoder: Encoder, worker: Worker) -> Self {
        Self {
            txn,
            target,
            staging,
            partitions: Partitions::default(),
            pending: Vec::new(),
            pending_bytes: 0,
            undo_length: 0,
            encoder: Box::pin(future::ok(encoder)),
            worker,
            closed_files: 0,
        }
    }

    /// Closes the files so far, and writes later ones in a layout that only has more columns.
    pub(crate) async fn widen(&mut self, layout: Arc<dyn Layout>, memory_bytes: usize) -> Result<(), SinkError> {
        self.start_encoding(memory_bytes, Then::Close).await?;
        let mut encoder = self.idle_encoder(memory_bytes).await?;
        encoder.layout = layout;
        self.encoder = Box::pin(future::ok(encoder));
        Ok(())
    }

    /// Waits until the encoder is idle. The files that it closed last remain to be uploaded.
    async fn idle_encoder(&mut self, memory_bytes: usize) -> Result<Encoder, SinkError> {
        let mut encoder = (&mut self.encoder).await?;
        // Rows that wait in the temporary file are encoded in portions. Uploading each one bounds the memory.
        while encoder.is_unspilling {
            self.upload(mem::take(&mut encoder.closed), None).await?;
            let partitions = self.partitions.all.clone();
            encoder = self.worker.run(move || encoder.unspill(&partitions, memory_bytes).map(|()| encoder)).await?;
        }
        self.closed_files = encoder.files.len();
        Ok(encoder)
    }

    async fn start_encoding(&mut self, memory_bytes: usize, then: Then) -> Result<(), SinkError> {
        let mut encoder = self.idle_encoder(memory_bytes).await?;
        self.upload(mem::take(&mut encoder.closed), None).await?;
        let rows = mem::take(&mut self.pending);
        let partitions = self.partitions.all.clone();
        self.pending_bytes = 0;
        self.encoder =
            self.worker.run(move || encoder.encode(&rows, &partitions, memory_bytes, then).map(|()| encoder));
        Ok(())
    }

    pub(crate) async fn encode_if_due(mut self, memory_bytes: usize) -> Result<Self, SinkError> {
        let wanted = self.partitions.all.len().saturating_mul(PENDING_BYTES_PER_PARTITION);
        if self.pending_bytes > wanted.min(memory_bytes / 8) {
            self.start_encoding(memory_bytes, Then::KeepOpen).await?;
        }
        Ok(self)
    }

    pub(crate) async fn finish(
        mut self,
        layout: &dyn Layout,
        memory_bytes: usize,
    ) -> Result<(Content, Option<Note>), SinkError> {
        self.start_encoding(memory_bytes, Then::Close).await?;
        let Encoder { files, closed, .. } = self.idle_encoder(memory_bytes).await?;
        if files.is_empty() {
            return Ok((Content::Empty, None));
        }
        let note = Note { version: Version, layout: layout.stored(), files: files.into() };
        let content = self.upload(closed, Some(&note)).await?;
        Ok((content, Some(note)))
    }

    /// Stages files and their note, and returns the content that the handle then has. A transaction can outlast the
    /// credentials from a catalog, so a failure is retried once with new ones.
    async fn upload(&mut self, files: Vec<(usize, PutPayload)>, note: Option<&Note>) -> Result<Content, SinkError> {
        if !self.staging.storage.is_vended {
            return stage(&self.staging, &self.txn, files, note).await; // The credentials are not a catalog's.
        }
        let error = match stage(&self.staging, &self.txn, files.clone(), note).await {
            Err(error @ SinkError::Retry { .. }) => error,
            staged => return staged,
        };
        let Ok(table) = self.target.load().await else { return Err(error) };
        let renewed = Staging::new(table.storage(), &self.target.settings, &self.txn.client)?;
        if renewed.storage.url() != self.staging.storage.url() {
            return Err(error);
        }
        self.staging = renewed;
        stage(&self.staging, &self.txn, files, note).await
    }
}

async fn stage(
    staging: &Staging,
    txn: &TxnContext,
    files: Vec<(usize, PutPayload)>,
    note: Option<&Note>,
) -> Result<Content, SinkError> {
    let upload = staging.write_files(txn.txn_id, files);
    let Some(note) = note else { return upload.await.map(|()| Content::Open) };
    // The note need not wait for the files: it is not read before the handle has its checksum.
    let (uploaded, crc32) = future::join(upload, staging.write_note(txn.txn_id, note)).await;
    uploaded.and(crc32).map(|crc32| Content::Note { crc32 })
}
