//! Writes a transaction's messages to its client's lane in chunks, and then appends the prepare record that lists them.

use std::collections::VecDeque;

use async_trait::async_trait;
use ratified_topic::{Chunk, Chunks, LaneName, LaneRequest, LaneResponse, Message};

use super::{Staged, TopicHandle, unexpected_response};
use crate::{
    connector::{
        SinkWriter, TxnContext,
        author::{Current, Stage, Version},
    },
    error::{Certainty, ErrorScope, SinkError},
    topic::{Topic, transaction_buffer::PendingResponse},
};

/// How many parts of a transaction may be on their way to the log.
const MAX_UNDERWAY: usize = 8;

/// Stages the messages of one transaction after the other.
#[derive(Debug)]
pub struct TopicWriter {
    topic: Topic,
    current: Current<Writing, (Option<Staged>, u64)>,
    staged_bytes: u64,
}

#[derive(Debug)]
struct Writing {
    chunks: Chunks,
    underway: VecDeque<PendingResponse>,
}

#[async_trait]
impl SinkWriter for TopicWriter {
    type Record = Message;
    type Handle = TopicHandle;

    async fn begin(&mut self, txn: &TxnContext) -> Result<TopicHandle, SinkError> {
        self.current.clear();
        let lane = self.topic.buffer(LaneName::Client(txn.client.clone()));
        lane.request(LaneRequest::Begin(txn.txn_id, txn.epoch)).await?;
        let chunks = Chunks::new(txn.txn_id, txn.epoch, self.topic.limits());
        self.current.begin(txn, Writing { chunks, underway: VecDeque::new() });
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

    fn check_record(&mut self, message: &Message) -> Result<(), SinkError> {
        self.topic.limits().check(message).map_err(SinkError::invalid_record)
    }

    async fn write_borrowed(
        &mut self,
        txn: &TxnContext,
        _: &mut TopicHandle,
        records: &mut Vec<Message>,
    ) -> Result<(), SinkError> {
        let mut writing = self.current.take_open(txn)?;
        let written = self.stage(txn, &mut writing, records).await;
        self.current.put(written.map_err(ends_the_writer).map(|()| Stage::Open(writing)))
    }

    async fn pre_commit(&mut self, txn: &TxnContext, handle: &mut TopicHandle) -> Result<(), SinkError> {
        let prepared = match self.current.take(txn)? {
            Stage::Open(writing) => self.prepare(txn, writing).await.map_err(ends_the_writer),
            Stage::Prepared(prepared) => Ok(prepared),
        };
        if let Ok((staged, messages)) = &prepared {
            (handle.staged, handle.messages) = (*staged, *messages);
        }
        self.current.put(prepared.map(Stage::Prepared))
    }

    fn staged_bytes(&self) -> u64 {
        self.staged_bytes
    }
}

/// A part that was not written leaves a gap: asking again would not fill it.
fn ends_the_writer(error: SinkError) -> SinkError {
    match error {
        SinkError::Retry { after, certainty: Certainty::Determinate, cause } => {
            SinkError::Retry { after, certainty: Certainty::Indeterminate, cause }
        }
        error => error.or_scope(ErrorScope::Sink),
    }
}

impl TopicWriter {
    pub(super) fn new(topic: Topic) -> Self {
        Self { topic, current: Current::default(), staged_bytes: 0 }
    }

    async fn stage(&mut self, txn: &TxnContext, writing: &mut Writing, records: &[Message]) -> Result<(), SinkError> {
        for (index, message) in records.iter().enumerate() {
            let full = writing.chunks.push(message.clone());
            if let Some(chunk) = full.map_err(|error| SinkError::invalid_record(error).at_record(index))? {
                self.send(txn, &mut writing.underway, chunk).await?;
            }
        }
        Ok(())
    }

    async fn send(
        &mut self,
        txn: &TxnContext,
        underway: &mut VecDeque<PendingResponse>,
        chunk: Chunk,
    ) -> Result<(), SinkError> {
        self.staged_bytes = self.staged_bytes.saturating_add(chunk.bytes() as u64);
        let lane = self.topic.buffer(LaneName::Client(txn.client.clone()));
        underway.push_back(lane.submit(LaneRequest::Data(chunk)).await);
        if underway.len() > MAX_UNDERWAY
            && let Some(oldest) = underway.pop_front()
        {
            oldest.wait().await?;
        }
        Ok(())
    }

    /// What is left and the list of all of it go together into one frame, if they fit.
    async fn prepare(&mut self, txn: &TxnContext, writing: Writing) -> Result<(Option<Staged>, u64), SinkError> {
        let Writing { mut chunks, mut underway } = writing;
        if let Some(chunk) = chunks.take() {
            self.send(txn, &mut underway, chunk).await?;
        }
        let (txn_id, epoch, messages) = (txn.txn_id, txn.epoch, chunks.messages());
        let lane = self.topic.buffer(LaneName::Client(txn.client.clone()));
        let prepared = lane.submit(LaneRequest::Prepare { txn_id, epoch, chunks: chunks.chunks(), messages }).await;
        for part in underway {
            part.wait().await?;
        }
        match prepared.wait().await? {
            LaneResponse::Prepared(staged) => Ok((staged.map(Staged::from), messages)),
            other => Err(unexpected_response(&other)),
        }
    }
}
