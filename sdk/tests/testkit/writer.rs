//! The writer. `write` reports its own errors, and `pre_commit` does not repeat them.

use std::{
    fs::{self, File},
    io::{BufWriter, Write},
    mem,
    path::PathBuf,
};

use async_trait::async_trait;
use ratified::{
    SinkError, SinkWriter, TxnContext,
    spi::{WriterCapabilities, WriterHooks, WriterRecordHooks},
};

use crate::{
    fault::Fault,
    sink::{FileSink, memory},
};

pub(crate) struct Writer {
    sink: FileSink,
    file: Option<BufWriter<File>>,
    /// The length of the staged file before the last batch, and after it.
    lengths: (u64, u64),
    checked: Vec<String>,
}

fn validate(record: &str) -> Result<(), SinkError> {
    if record.contains('\n') { Err(SinkError::invalid_record("a row contains a line break")) } else { Ok(()) }
}

impl Writer {
    pub(crate) fn new(sink: FileSink) -> Self {
        Self { sink, file: None, lengths: (0, 0), checked: Vec::new() }
    }

    fn file(&mut self) -> Result<&mut BufWriter<File>, SinkError> {
        self.file.as_mut().ok_or_else(|| SinkError::unusable("no transaction is open"))
    }

    async fn stage(&mut self, txn: &TxnContext, records: &[String]) -> Result<(), SinkError> {
        let checked = mem::take(&mut self.checked);
        let text: String = checked.iter().chain(records).flat_map(|record| [record.as_str(), "\n"]).collect();
        self.lengths = (self.lengths.1, self.lengths.1 + text.len() as u64);
        let staged = self.sink.path("staged", txn);
        match self.sink.fault {
            Some(Fault::StagingInMemory) => memory().staged.entry(staged).or_default().push_str(&text),
            Some(Fault::NeverFlushes) => self.file()?.write_all(text.as_bytes())?,
            Some(Fault::SwallowsWriteErrors) => drop(self.sink.append(&staged, text).await),
            _ => self.sink.append(&staged, text).await?,
        }
        Ok(())
    }
}

#[async_trait]
impl SinkWriter for Writer {
    type Record = String;
    type Handle = PathBuf;

    async fn begin(&mut self, txn: &TxnContext) -> Result<PathBuf, SinkError> {
        let staged = self.sink.path("staged", txn);
        self.file = Some(BufWriter::new(self.sink.run(&staged, |path| File::create(path)).await?));
        self.lengths = (0, 0);
        memory().staged.insert(staged.clone(), String::new());
        Ok(staged)
    }

    async fn write(&mut self, txn: &TxnContext, handle: &mut PathBuf, mut rows: Vec<String>) -> Result<(), SinkError> {
        self.write_borrowed(txn, handle, &mut rows).await
    }

    async fn pre_commit(&mut self, txn: &TxnContext, staged: &mut PathBuf) -> Result<(), SinkError> {
        self.file()?.get_ref().sync_all()?;
        match self.sink.fault {
            Some(Fault::PublishesInPreCommit) => fs::hard_link(staged, self.sink.path("output", txn))?,
            Some(Fault::TearsManifest) => {
                self.sink.overwrite(&self.sink.path("markers", txn), self.lengths.1.to_string()).await?;
            }
            _ => {}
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

impl WriterHooks for Writer {
    fn capabilities(&self) -> WriterCapabilities {
        WriterCapabilities::default().can_undo(true)
    }
}

#[async_trait]
impl WriterRecordHooks for Writer {
    async fn write_borrowed(
        &mut self,
        txn: &TxnContext,
        handle: &mut PathBuf,
        records: &mut Vec<String>,
    ) -> Result<(), SinkError> {
        self.try_write(txn, handle, records).await??;
        if self.sink.has(Fault::EmptiesBorrowedRecords) {
            records.iter_mut().for_each(String::clear);
        }
        Ok(())
    }

    fn check_record(&mut self, record: &String) -> Result<(), SinkError> {
        validate(record)?;
        if self.sink.has(Fault::CheckRecordStages) {
            self.checked.push(record.clone());
        }
        Ok(())
    }

    async fn try_write(
        &mut self,
        txn: &TxnContext,
        _: &mut PathBuf,
        records: &mut Vec<String>,
    ) -> Result<Result<(), SinkError>, SinkError> {
        let valid: Vec<_> = records.iter().take_while(|record| validate(record).is_ok()).cloned().collect();
        let result = records.iter().try_for_each(|record| validate(record));
        if result.is_ok() || self.sink.has(Fault::KeepsPartOfRejectedBatch) {
            self.stage(txn, &valid).await?;
        }
        Ok(result)
    }

    async fn undo_write(&mut self, _: &TxnContext, _: &mut PathBuf) -> Result<(), SinkError> {
        if !self.sink.has(Fault::UndoDoesNothing) {
            let length = self.lengths.0;
            self.file()?.get_ref().set_len(length)?;
            self.lengths.1 = length;
        }
        Ok(())
    }
}
