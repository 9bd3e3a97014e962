//! Stages transactions in a memory sink, or commits them directly.

use std::{collections::BTreeMap, fmt};

use async_trait::async_trait;
use ratified_protocol::{ClientName, TxnId};
use serde::{Deserialize, Serialize};
use uuid::Uuid;

use super::{MemoryContents, MemorySink, SinkCall, SinkMethod, contents::key};
use crate::{
    connector::{SinkWriter, TxnContext},
    error::SinkError,
};

/// The handle of a [`MemorySink`]'s transaction.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct MemoryHandle {
    /// The number of records written. A commit fails if another number is staged.
    pub(in crate::testkit) records: usize,
    padding: String,
    /// The id of the contents that decide a direct commit.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) decider: Option<Uuid>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Mode {
    Staged,
    Direct,
}

impl Mode {
    fn transactions<R>(self, contents: &mut MemoryContents<R>) -> &mut BTreeMap<(ClientName, TxnId), Vec<R>> {
        match self {
            Self::Staged => &mut contents.staged,
            Self::Direct => &mut contents.open,
        }
    }

    /// The error for a transaction that another process has aborted or settled.
    fn ended(self) -> SinkError {
        match self {
            Self::Staged => SinkError::unusable("nothing is staged under this id"),
            Self::Direct => SinkError::determinate("the transaction was rolled back"),
        }
    }
}

/// The writer of a [`MemorySink`]. It buffers records until `pre_commit`, so they are lost if it is dropped earlier.
pub struct MemoryWriter<R> {
    sink: MemorySink<R>,
    mode: Mode,
    buffer: Vec<R>,
}

impl<R> MemoryWriter<R> {
    pub(super) fn new(sink: MemorySink<R>, mode: Mode) -> Self {
        Self { sink, mode, buffer: Vec::new() }
    }
}

impl<R> fmt::Debug for MemoryWriter<R> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("MemoryWriter").field("mode", &self.mode).finish_non_exhaustive()
    }
}

#[async_trait]
impl<R: Send + 'static> SinkWriter for MemoryWriter<R> {
    type Record = R;
    type Handle = MemoryHandle;

    async fn begin(&mut self, txn: &TxnContext) -> Result<MemoryHandle, SinkError> {
        let Self { sink, mode, buffer } = self;
        buffer.clear();
        let begin = |contents: &mut MemoryContents<R>| {
            mode.transactions(contents).insert(key(txn), Vec::new());
            let padding = "x".repeat(sink.options.handle_padding_bytes);
            Ok(MemoryHandle { records: 0, padding, decider: (*mode == Mode::Direct).then_some(contents.id) })
        };
        sink.call(SinkCall::of_txn(SinkMethod::Begin, txn), || sink.with_contents(begin)).await
    }

    async fn write(&mut self, txn: &TxnContext, handle: &mut MemoryHandle, records: Vec<R>) -> Result<(), SinkError> {
        let Self { sink, mode, buffer } = self;
        let call = SinkCall::of_txn(SinkMethod::Write, txn);
        let write = || {
            sink.hooks.check_records(call, &records)?;
            if !sink.with_contents(|contents| mode.transactions(contents).contains_key(&key(txn))) {
                return Err(mode.ended());
            }
            handle.records += records.len();
            buffer.extend(records);
            Ok(())
        };
        sink.call(call, write).await
    }

    async fn pre_commit(&mut self, txn: &TxnContext, _: &mut MemoryHandle) -> Result<(), SinkError> {
        let Self { sink, mode, buffer } = self;
        let call = SinkCall::of_txn(SinkMethod::PreCommit, txn);
        let flush = || {
            sink.hooks.check_records(call, buffer)?;
            sink.with_contents(|contents| {
                // If another process has aborted the transaction, the result is that of an abort just after this call.
                if let Some(records) = mode.transactions(contents).get_mut(&key(txn)) {
                    records.append(buffer);
                }
            });
            Ok(())
        };
        sink.call(call, flush).await
    }

    async fn decide(&mut self, txn: &TxnContext, _: &MemoryHandle) -> Result<(), SinkError> {
        let sink = &self.sink;
        let commit = |contents: &mut MemoryContents<R>| {
            let transaction = contents.open.remove_entry(&key(txn)).ok_or_else(|| Mode::Direct.ended())?;
            contents.committed.push(transaction);
            Ok(())
        };
        sink.call(SinkCall::of_txn(SinkMethod::Decide, txn), || sink.with_contents(commit)).await
    }
}
