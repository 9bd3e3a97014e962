//! Stages and prepares a transaction in a topic.
//!
//! 1. `begin` registers the transaction with the transaction buffer.
//! 2. `write` collects messages into chunks, and submits each full chunk. Several chunks are in flight at once.
//! 3. `pre_commit` submits the last chunk and the prepare record, which lists the frames that hold the chunks. It waits
//!    until all are durable, and stores the record's position in the `TopicHandle`. With that handle, any process can
//!    commit.

use std::collections::VecDeque;

use async_trait::async_trait;
use ratified_runtime::{
    ErrorScope, SinkError, SinkWriter, TxnContext,
    author::Version,
    spi::{Certainty, Current, Stage, WriterHooks, WriterRecordHooks},
};
use ratified_topic_core::{Chunk, Chunks, LaneName, LaneRequest, LaneResponse, Message};

use super::{Staged, TopicHandle, unexpected_response};
use crate::{Topic, transaction_buffer::PendingResponse};

const MAX_CHUNKS_IN_FLIGHT: usize = 8;

/// Stages messages in a topic, for one transaction at a time.
#[derive(Debug)]
pub struct TopicWriter {
    topic: Topic,
    /// The current transaction. Each call takes its state out, and puts the new state or the error back. After an error
    /// or a cancelled call, every later call for that transaction fails.
    current: Current<OpenTxn, PreparedTxn>,
    staged_bytes: u64,
}

#[derive(Debug)]
struct OpenTxn {
    chunks: Chunks,
    /// The responses for the submitted chunks, oldest first.
    in_flight: VecDeque<PendingResponse>,
}

/// The result of a prepare. The writer keeps it, so that a repeated `pre_commit` fills in the same handle.
#[derive(Debug)]
struct PreparedTxn {
    /// `None` if the transaction has no messages.
    staged: Option<Staged>,
    messages: u64,
}

#[async_trait]
impl SinkWriter for TopicWriter {
    type Record = Message;
    type Handle = TopicHandle;

    async fn begin(&mut self, txn: &TxnContext) -> Result<TopicHandle, SinkError> {
        self.current.clear();
        let buffer = self.topic.buffer(LaneName::Client(txn.client.clone()));
        buffer.request(LaneRequest::Begin(txn.txn_id, txn.epoch)).await?;
        let chunks = Chunks::new(txn.txn_id, txn.epoch, self.topic.limits());
        self.current.begin(txn, OpenTxn { chunks, in_flight: VecDeque::new() });
        let log = self.topic.log();
        Ok(TopicHandle {
            version: Version,
            log: log.id().to_owned(),
            location: log.location(),
            staged: None,
            messages: 0,
        })
    }

    async fn write(
        &mut self,
        txn: &TxnContext,
        handle: &mut TopicHandle,
        mut records: Vec<Message>,
    ) -> Result<(), SinkError> {
        self.write_borrowed(txn, handle, &mut records).await
    }

    async fn pre_commit(&mut self, txn: &TxnContext, handle: &mut TopicHandle) -> Result<(), SinkError> {
        let prepared = match self.current.take(txn)? {
            Stage::Open(open_txn) => self.prepare(txn, open_txn).await.map_err(fail_transaction),
            Stage::Prepared(prepared) => Ok(prepared),
        };
        if let Ok(prepared) = &prepared {
            handle.staged = prepared.staged;
            handle.messages = prepared.messages;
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

impl WriterHooks for TopicWriter {
    fn staged_bytes(&self) -> u64 {
        self.staged_bytes
    }
}

#[async_trait]
impl WriterRecordHooks for TopicWriter {
    fn check_record(&mut self, message: &Message) -> Result<(), SinkError> {
        self.topic.limits().check(message).map_err(SinkError::invalid_record)
    }

    async fn write_borrowed(
        &mut self,
        txn: &TxnContext,
        _: &mut TopicHandle,
        records: &mut Vec<Message>,
    ) -> Result<(), SinkError> {
        let mut open_txn = self.current.take_open(txn)?;
        let written = self.stage(txn, &mut open_txn, records).await;
        self.current.put(written.map_err(fail_transaction).map(|()| Stage::Open(open_txn)))
    }
}

/// Converts an error so that the caller does not retry the call. A chunk that was not written leaves a gap in the
/// transaction, which a retry would not fill.
fn fail_transaction(error: SinkError) -> SinkError {
    match error {
        // The caller repeats a call only after a `Determinate` error, which promises that nothing changed.
        SinkError::Retry { after, certainty: Certainty::Determinate, cause } => {
            SinkError::Retry { after, certainty: Certainty::Indeterminate, cause }
        }
        // A permanent error that blames no particular cause is attributed to the sink, and not to a record.
        error => error.or_scope(ErrorScope::Sink),
    }
}

impl TopicWriter {
    pub(super) fn new(topic: Topic) -> Self {
        Self { topic, current: Current::default(), staged_bytes: 0 }
    }

    async fn stage(&mut self, txn: &TxnContext, open_txn: &mut OpenTxn, records: &[Message]) -> Result<(), SinkError> {
        for (index, message) in records.iter().enumerate() {
            let pushed = open_txn.chunks.push(message.clone());
            let full_chunk = pushed.map_err(|error| SinkError::invalid_record(error).at_record(index))?;
            if let Some(chunk) = full_chunk {
                self.submit_chunk(txn, &mut open_txn.in_flight, chunk).await?;
            }
        }
        Ok(())
    }

    async fn submit_chunk(
        &mut self,
        txn: &TxnContext,
        in_flight: &mut VecDeque<PendingResponse>,
        chunk: Chunk,
    ) -> Result<(), SinkError> {
        self.staged_bytes = self.staged_bytes.saturating_add(chunk.bytes() as u64);
        let buffer = self.topic.buffer(LaneName::Client(txn.client.clone()));
        in_flight.push_back(buffer.submit(LaneRequest::Data(chunk)).await);
        if in_flight.len() > MAX_CHUNKS_IN_FLIGHT
            && let Some(oldest) = in_flight.pop_front()
        {
            oldest.wait().await?;
        }
        Ok(())
    }

    /// Submits the last chunk and the prepare record before it waits for them, so that they share a frame if they fit.
    async fn prepare(&mut self, txn: &TxnContext, open_txn: OpenTxn) -> Result<PreparedTxn, SinkError> {
        let OpenTxn { mut chunks, mut in_flight } = open_txn;
        if let Some(chunk) = chunks.take() {
            self.submit_chunk(txn, &mut in_flight, chunk).await?;
        }
        let messages = chunks.messages();
        let buffer = self.topic.buffer(LaneName::Client(txn.client.clone()));
        let request = LaneRequest::Prepare { txn_id: txn.txn_id, epoch: txn.epoch, chunks: chunks.chunks(), messages };
        let pending_prepare = buffer.submit(request).await;
        for pending_chunk in in_flight {
            pending_chunk.wait().await?;
        }
        match pending_prepare.wait().await? {
            LaneResponse::Prepared(staged) => Ok(PreparedTxn { staged: staged.map(Staged::from), messages }),
            other => Err(unexpected_response(&other)),
        }
    }
}
