//! The files of an open transaction. Each is a multipart upload, created at its first part. One file is open for each
//! `Folder`: a named *target* of the sink, or one Hive partition of it.

use std::{collections::BTreeMap, mem, sync::Arc};

use bytes::Bytes;
use tokio::{
    task::{JoinError, JoinSet},
    time::Instant,
};

use super::{
    backend::{Backend, LazyUpload, Place},
    config::Settings,
    format::Encoder,
    handle::{ObjectFile, ObjectHandle},
    manifest::Manifest,
    names::{FileNumber, Folder, ObjectKey},
};
use ratified_runtime::{Cause, ErrorScope, SinkError, TxnContext};

/// The most parts that S3 allows in one file.
const MAX_PARTS: usize = 10_000;

/// Dropping it cancels the uploads in flight.
pub(super) struct Staging<R> {
    settings: Arc<Settings<R>>,
    backend: Arc<dyn Backend>,
    txn: TxnContext,
    open: BTreeMap<Folder, OpenFile<R>>,
    closed: Vec<ClosedFile>,
    uploads: JoinSet<Result<(), SinkError>>,
    /// The number of files so far, open or closed. It is also the number of the next one.
    begun: u32,
    unsent: usize, // The sum over all open files.
}

struct OpenFile<R> {
    encoder: Box<dyn Encoder<R>>,
    since: Instant,
    /// Bytes in the encoder and in the unfinished part.
    unsent: usize,
    output: Output,
}

/// The encoded bytes of one file, which are split into parts.
struct Output {
    upload: Arc<LazyUpload>,
    buffer: Vec<u8>,
    parts: usize,
    bytes: u64,
    hasher: crc32fast::Hasher,
}

struct ClosedFile {
    upload: Arc<LazyUpload>,
    bytes: u64,
    crc32: u32,
}

impl<R: 'static> Staging<R> {
    pub(super) fn new(settings: Arc<Settings<R>>, backend: Arc<dyn Backend>, txn: TxnContext) -> Self {
        Self {
            settings,
            backend,
            txn,
            open: BTreeMap::new(),
            closed: Vec::new(),
            uploads: JoinSet::new(),
            begun: 0,
            unsent: 0,
        }
    }

    /// Encodes a record into its target's file, and returns its uncompressed size.
    pub(super) async fn push(
        &mut self,
        target: Folder,
        encode: impl FnOnce(&mut dyn Encoder<R>, &mut Vec<u8>) -> Result<(), Cause>,
    ) -> Result<u64, SinkError> {
        if self.open.get(&target).is_some_and(|file| file.is_full(&self.settings)) {
            self.close(&target).await?;
        }
        if !self.open.contains_key(&target) {
            let file = self.open_file(&target)?;
            self.open.insert(target.clone(), file);
        }
        let Some(file) = self.open.get_mut(&target) else { return Ok(0) };
        let before = file.input_bytes();
        encode(&mut *file.encoder, &mut file.output.buffer).map_err(SinkError::Rejected)?;
        let added = file.input_bytes().saturating_sub(before);
        let unsent = file.output.buffer.len() % self.settings.part_bytes + file.encoder.held_bytes();
        self.unsent = self.unsent - mem::replace(&mut file.unsent, unsent) + unsent;
        while let Some((upload, part, data)) = self.full_part_of(&target) {
            self.send(upload, part, data).await?;
        }
        while self.unsent > self.settings.max_buffer_bytes
            && let Some(largest) = self.largest_buffer()
        {
            self.close(&largest).await?;
        }
        Ok(added)
    }

    fn largest_buffer(&self) -> Option<Folder> {
        self.open.iter().max_by_key(|(_, file)| file.unsent).map(|(target, _)| target.clone())
    }

    fn full_part_of(&mut self, target: &Folder) -> Option<(Arc<LazyUpload>, usize, Bytes)> {
        let output = &mut self.open.get_mut(target)?.output;
        let (part, data) = output.full_part(self.settings.part_bytes)?;
        Some((output.upload.clone(), part, data))
    }

    /// Ends every file, and waits until all parts are staged.
    pub(super) async fn seal(&mut self) -> Result<ObjectHandle, SinkError> {
        let targets: Vec<_> = self.open.keys().cloned().collect();
        for target in targets {
            self.close(&target).await?;
        }
        while let Some(sent) = self.uploads.join_next().await {
            arrived(sent)?;
        }
        let mut files = Vec::with_capacity(self.closed.len());
        for ClosedFile { upload, bytes, crc32 } in &self.closed {
            let staged = upload.created().await?.seal(*crc32).await?;
            files.push(ObjectFile { key: upload.key().clone(), bytes: *bytes, staged });
        }
        files.sort_unstable_by_key(|file| file.key.number());
        let handle = ObjectHandle::listing(files);
        if handle.fits_payload() {
            return Ok(handle);
        }
        let manifest = Manifest::write(&*self.backend, &self.settings.layout, &self.txn, &handle.files).await?;
        Ok(handle.referring_to(manifest)) // A list that is too long for the handle is stored as an object.
    }

    /// Waits until no upload is in flight, whatever its result. A part that arrived after an abort would stay staged.
    /// This takes as long as the store's timeouts allow.
    pub(super) async fn drain(&mut self) {
        while self.uploads.join_next().await.is_some() {}
    }

    fn open_file(&mut self, target: &Folder) -> Result<OpenFile<R>, SinkError> {
        let Settings { max_targets, max_files, format, layout, extension, .. } = &*self.settings;
        if self.open.len() >= *max_targets {
            let why = format!("target {target} exceeds the limit of {max_targets} per transaction; raise max_targets");
            return Err(SinkError::capacity(why));
        }
        if self.begun >= *max_files {
            let why = format!(
                "more than {max_files} files in one transaction: raise file_bytes, file_age or max_files, or take \
                 checkpoints more often"
            );
            return Err(SinkError::capacity(why));
        }
        let number = FileNumber::new(self.begun);
        self.begun = self.begun.saturating_add(1);
        let key = ObjectKey::new(layout, &self.txn, target.target.clone(), number, extension.clone())
            .in_partition(target.partition.clone());
        let place = Place { key, client: self.txn.client.clone(), content_type: format.content_type().into() };
        let output = Output {
            upload: Arc::new(LazyUpload::new(self.backend.clone(), place)),
            buffer: Vec::new(),
            parts: 0,
            bytes: 0,
            hasher: crc32fast::Hasher::new(),
        };
        let encoder = format.encoder().map_err(|cause| SinkError::Rejected(cause).or_scope(ErrorScope::Sink))?;
        Ok(OpenFile { encoder, unsent: 0, since: Instant::now(), output })
    }

    async fn close(&mut self, target: &Folder) -> Result<(), SinkError> {
        let Some(OpenFile { encoder, mut output, unsent, .. }) = self.open.remove(target) else { return Ok(()) };
        self.unsent -= unsent;
        encoder.finish(&mut output.buffer).map_err(SinkError::Rejected)?;
        while let Some((part, data)) = output.full_part(self.settings.part_bytes) {
            self.send(output.upload.clone(), part, data).await?;
        }
        let last = output.last_part();
        let upload = output.upload.clone();
        last.as_ref().map_or(Ok(()), |(part, _)| check_part(&upload, *part))?;
        self.spawn(async move {
            if let Some((part, data)) = last {
                upload.created().await?.put(part, data).await?;
            }
            upload.created().await?.close().await
        })
        .await?;
        self.closed.push(ClosedFile { upload: output.upload, bytes: output.bytes, crc32: output.hasher.finalize() });
        Ok(())
    }

    async fn send(&mut self, upload: Arc<LazyUpload>, part: usize, data: Bytes) -> Result<(), SinkError> {
        check_part(&upload, part)?;
        self.spawn(async move { upload.created().await?.put(part, data).await }).await
    }

    async fn spawn(
        &mut self,
        task: impl Future<Output = Result<(), SinkError>> + Send + 'static,
    ) -> Result<(), SinkError> {
        while self.uploads.len() >= self.backend.max_parallel_parts() {
            let Some(sent) = self.uploads.join_next().await else { break };
            arrived(sent)?;
        }
        self.uploads.spawn(task);
        Ok(())
    }
}

impl<R> OpenFile<R> {
    fn input_bytes(&self) -> u64 {
        self.encoder.input_bytes().unwrap_or(self.output.bytes + self.output.buffer.len() as u64)
    }

    fn is_full(&self, settings: &Settings<R>) -> bool {
        self.output.bytes.saturating_add(self.unsent as u64) >= settings.file_bytes
            || self.since.elapsed() >= settings.file_age
    }
}

impl Output {
    /// Takes a full part, if there is one. Some stores require that all parts but the last have the same length.
    fn full_part(&mut self, part_bytes: usize) -> Option<(usize, Bytes)> {
        if self.buffer.len() < part_bytes {
            return None;
        }
        let rest = self.buffer.split_off(part_bytes);
        // Otherwise each part in flight would hold the memory of a whole row group.
        self.buffer.shrink_to_fit();
        Some(self.take_part(rest))
    }

    /// Takes the remaining bytes as the last part. A file has at least one part.
    fn last_part(&mut self) -> Option<(usize, Bytes)> {
        (!self.buffer.is_empty() || self.parts == 0).then(|| self.take_part(Vec::new()))
    }

    fn take_part(&mut self, rest: Vec<u8>) -> (usize, Bytes) {
        let data = mem::replace(&mut self.buffer, rest);
        self.hasher.update(&data);
        self.bytes = self.bytes.saturating_add(data.len() as u64);
        let part = self.parts;
        self.parts = part.saturating_add(1);
        (part, data.into())
    }
}

fn check_part(upload: &LazyUpload, part: usize) -> Result<(), SinkError> {
    if part < MAX_PARTS {
        return Ok(());
    }
    Err(SinkError::capacity(format!("{} needs more than {MAX_PARTS} parts; raise part_bytes", upload.key())))
}

fn arrived(sent: Result<Result<(), SinkError>, JoinError>) -> Result<(), SinkError> {
    sent.map_err(SinkError::indeterminate)?
}
