//! The writer, which stages records as objects that stay invisible until the commit. The `route` gives each record its
//! folder. Its `pieces` splits records that span partitions, such as Arrow batches, and is `None` for a sink that
//! splits none.

use std::{fmt, mem, sync::Arc};

use async_trait::async_trait;

use super::{
    backend::Backend, config::Settings, format::Encoder, grouped::Grouped, handle::ObjectHandle, route::Routed,
    staging::Staging,
};
use ratified_runtime::{
    Cause, ErrorScope, SinkError, SinkWriter, TxnContext,
    spi::{Current, EncodedBlock, Stage, WriterHooks, WriterRecordHooks},
};

type Encode<R, B> = fn(&mut dyn Encoder<R>, B, &mut Vec<u8>) -> Result<(), Cause>;

/// Stages one transaction at a time. After a failed or cancelled call, every later call for that transaction fails. An
/// error is returned only once no upload is in flight, so that an abort finds everything.
///
/// Nothing is sent until a file's first part is full or `pre_commit` is called.
pub struct ObjectWriter<R> {
    settings: Arc<Settings<R>>,
    backend: Arc<dyn Backend>,
    current: Current<Box<Staging<R>>, ObjectHandle>,
    staged_bytes: u64,
}

impl<R> fmt::Debug for ObjectWriter<R> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ObjectWriter").finish_non_exhaustive()
    }
}

#[async_trait]
impl<R: Send + 'static> SinkWriter for ObjectWriter<R> {
    type Record = R;
    type Handle = ObjectHandle;

    /// # Errors
    /// Never fails.
    async fn begin(&mut self, txn: &TxnContext) -> Result<ObjectHandle, SinkError> {
        let staging = Staging::new(self.settings.clone(), self.backend.clone(), txn.clone());
        self.current.begin(txn, Box::new(staging));
        Ok(ObjectHandle::default())
    }

    async fn write(&mut self, txn: &TxnContext, _: &mut ObjectHandle, records: Vec<R>) -> Result<(), SinkError> {
        let route = &self.settings.route;
        let routed = route.pieces(&records).transpose().unwrap_or_else(|| {
            let place = |(index, record)| Ok((index, route.folder(&record).map_err(|e| e.at_record(index))?, record));
            records.into_iter().enumerate().map(place).collect()
        });
        self.stage(txn, routed, |encoder, record, out| encoder.write(record, out)).await
    }

    async fn pre_commit(&mut self, txn: &TxnContext, handle: &mut ObjectHandle) -> Result<(), SinkError> {
        let prepared = match self.current.take(txn)? {
            Stage::Open(mut staging) => {
                let sealed = staging.seal().await;
                if sealed.is_err() {
                    staging.drain().await; // Waits for the uploads in flight.
                }
                sealed
            }
            Stage::Prepared(prepared) => Ok(prepared),
        };
        if let Ok(prepared) = &prepared {
            handle.clone_from(prepared);
        }
        self.current.put(prepared.map(Stage::Prepared))
    }

    fn hooks(&self) -> &dyn WriterHooks {
        self
    }

    fn record_hooks(&mut self) -> Option<&mut dyn WriterRecordHooks<Record = Self::Record, Handle = Self::Handle>> {
        Some(self)
    }
}

impl<R: Send + 'static> WriterHooks for ObjectWriter<R> {
    fn staged_bytes(&self) -> u64 {
        self.staged_bytes
    }
}

#[async_trait]
impl<R: Send + 'static> WriterRecordHooks for ObjectWriter<R> {
    /// Takes the records if the format has to own them.
    async fn write_borrowed(
        &mut self,
        txn: &TxnContext,
        handle: &mut ObjectHandle,
        records: &mut Vec<R>,
    ) -> Result<(), SinkError> {
        if let Some(pieces) = self.settings.route.pieces(records).transpose() {
            return self.stage(txn, pieces, |encoder, piece, out| encoder.write(piece, out)).await;
        }
        // The most records that the format encodes in one call, or 0 if it cannot borrow them.
        let rows = self.settings.format.borrowed_rows();
        if rows == 0 {
            return self.write(txn, handle, mem::take(records)).await;
        }
        let mut grouped = Grouped::new(records, &self.settings.route); // Reorders them by folder until dropped.
        let chunks = grouped.as_mut().map(|grouped| grouped.chunks(rows)).map_err(|error| error.clone());
        self.stage(txn, chunks, |encoder, chunk, out| encoder.write_borrowed(chunk, out)).await
    }

    async fn write_blocks(
        &mut self,
        txn: &TxnContext,
        _: &mut ObjectHandle,
        blocks: &[EncodedBlock],
    ) -> Result<(), SinkError> {
        let folder = self.settings.route.fixed().ok_or_else(|| SinkError::unusable("a block cannot be routed"));
        let routed = folder.map(|folder| blocks.iter().map(|block| (0, folder.clone(), block)).collect());
        self.stage(txn, routed, |encoder, block, out| encoder.write_block(block, out)).await
    }

    fn check_record(&mut self, record: &R) -> Result<(), SinkError> {
        if self.settings.route.partition.is_some() {
            self.settings.route.folder(record)?;
        }
        self.settings.route.pieces(std::slice::from_ref(record))?;
        let checked = self.settings.format.check_record(record);
        checked.map_err(|cause| SinkError::Rejected(cause).or_scope(ErrorScope::Record))
    }

    fn accepts_all(&mut self, records: &[R]) -> bool {
        let route = &self.settings.route;
        self.settings.format.accepts_all(records)
            && (route.partition.is_none() || records.iter().all(|record| route.folder(record).is_ok()))
            && route.pieces(records).is_ok()
    }
}

impl<R: Send + 'static> ObjectWriter<R> {
    pub(super) fn new(settings: Arc<Settings<R>>, backend: Arc<dyn Backend>) -> Self {
        Self { settings, backend, current: Current::default(), staged_bytes: 0 }
    }

    async fn stage<B: Send>(
        &mut self,
        txn: &TxnContext,
        routed: Result<Routed<B>, SinkError>,
        encode: Encode<R, B>,
    ) -> Result<(), SinkError> {
        let mut staging = self.current.take_open(txn)?;
        let routed = match routed {
            Ok(routed) => routed,
            Err(error) => {
                staging.drain().await;
                return self.current.put(Err(error));
            }
        };
        for (index, target, record) in routed {
            match staging.push(target, move |encoder, out| encode(encoder, record, out)).await {
                Ok(added) => self.staged_bytes = self.staged_bytes.saturating_add(added),
                Err(error) => {
                    staging.drain().await;
                    // A format that converts several records at once may have failed on a different one.
                    let is_this_record = match error.scope() {
                        ErrorScope::Record => self.settings.format.borrowed_rows() == 1,
                        scope => scope == ErrorScope::Capacity,
                    };
                    return self.current.put(Err(if is_this_record { error.at_record(index) } else { error }));
                }
            }
        }
        self.current.put(Ok(Stage::Open(staging)))
    }
}
