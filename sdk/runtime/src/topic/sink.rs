//! A topic as a two-phase sink.

use std::collections::VecDeque;

use async_trait::async_trait;
use ratified_protocol::{ClientName, Epoch, TxnId};
use ratified_topic::{
    Chunk, Chunks, Frame, Intent, LaneName, Message, Place as At, Position, Settled, StagedAt, frame::Item,
};
use serde::{Deserialize, Serialize};

use super::{Topic, actor::Pending, claims::with_fence};
use crate::{
    connector::{
        Capabilities, Claims, Committed, Place, SinkCommitter, SinkWriter, TwoPhaseSink, TxnContext,
        author::{Current, Stage, Version},
    },
    error::{Certainty, ErrorScope, SinkError},
};

/// How many parts of a transaction may be on their way to the log.
const MAX_UNDERWAY: usize = 8;

/// Writes [`Message`]s to a topic. Readers see a transaction only after its commit, complete and in order.
#[derive(Debug, Clone)]
pub struct TopicSink {
    topic: Topic,
}

/// The location of a transaction's messages.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct TopicHandle {
    version: Version<1>,
    log: String,
    /// Distinguishes a recreated log from another one. Earlier releases did not store it.
    #[serde(default)]
    location: Option<String>,
    /// `None`: it has no messages, or is not prepared.
    staged: Option<Staged>,
    messages: u64,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
struct Staged {
    first: Position,
    prepared: Position,
    item: u32,
}

impl TopicSink {
    pub(super) const fn new(topic: Topic) -> Self {
        Self { topic }
    }
}

#[async_trait]
impl TwoPhaseSink for TopicSink {
    type Record = Message;
    type Handle = TopicHandle;
    type Writer = TopicWriter;
    type Committer = TopicCommitter;

    fn capabilities(&self) -> Capabilities {
        let log = self.topic.log();
        let name = format!("topic {}", log.id());
        let destination = log.location().map_or_else(|| name.clone(), |location| format!("topic in {location}"));
        let capabilities = Capabilities::default().place(Place::named(name)).destination(destination);
        let capabilities = capabilities.record_content(|message: &Message| Some(message.payload.to_vec()));
        log.local_directory().into_iter().fold(capabilities, Capabilities::local_dir)
    }

    crate::deprecated_flags!(sink);

    async fn writer(&self) -> Result<TopicWriter, SinkError> {
        Ok(TopicWriter { topic: self.topic.clone(), current: Current::default(), staged_bytes: 0 })
    }

    async fn committer(&self) -> Result<TopicCommitter, SinkError> {
        Ok(TopicCommitter { topic: self.topic.clone() })
    }
}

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
    underway: VecDeque<Pending>,
}

#[async_trait]
impl SinkWriter for TopicWriter {
    type Record = Message;
    type Handle = TopicHandle;

    async fn begin(&mut self, txn: &TxnContext) -> Result<TopicHandle, SinkError> {
        self.current.clear();
        let lane = self.topic.lane(LaneName::Client(txn.client.clone()));
        lane.settle(Intent::Begin(txn.txn_id, txn.epoch)).await?;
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
        underway: &mut VecDeque<Pending>,
        chunk: Chunk,
    ) -> Result<(), SinkError> {
        self.staged_bytes = self.staged_bytes.saturating_add(chunk.bytes() as u64);
        let lane = self.topic.lane(LaneName::Client(txn.client.clone()));
        underway.push_back(lane.ask(Intent::Data(chunk)).await);
        if underway.len() > MAX_UNDERWAY
            && let Some(oldest) = underway.pop_front()
        {
            oldest.settled().await?;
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
        let lane = self.topic.lane(LaneName::Client(txn.client.clone()));
        let prepared = lane.ask(Intent::Prepare { txn_id, epoch, chunks: chunks.chunks(), messages }).await;
        for part in underway {
            part.settled().await?;
        }
        match prepared.settled().await? {
            Settled::Prepared(staged) => Ok((staged.map(Staged::from), messages)),
            other => Err(unexpected(&other)),
        }
    }
}

impl From<StagedAt> for Staged {
    fn from(staged: StagedAt) -> Self {
        Self { first: staged.first, prepared: staged.prepared.at, item: staged.prepared.item }
    }
}

fn unexpected(settled: &Settled) -> SinkError {
    SinkError::indeterminate(format!("unexpected response from the topic: {settled:?}"))
}

/// Writes outcomes. Any process may commit what another one staged.
#[derive(Debug, Clone)]
pub struct TopicCommitter {
    topic: Topic,
}

impl TopicCommitter {
    async fn settle(&self, client: &ClientName, intent: Intent) -> Result<Settled, SinkError> {
        self.topic.lane(LaneName::Client(client.clone())).settle(intent).await
    }

    fn is_of_this_log(&self, handle: &TopicHandle) -> bool {
        handle.log == self.topic.log().id()
    }

    /// Whether the program now names another topic than the one that the handle was written to.
    fn has_moved(&self, handle: &TopicHandle) -> bool {
        let locations = handle.location.as_ref().zip(self.topic.log().location());
        !self.is_of_this_log(handle) && locations.is_some_and(|(was, is)| *was != is)
    }
}

#[async_trait]
impl SinkCommitter for TopicCommitter {
    type Handle = TopicHandle;

    async fn commit(&self, txn: &TxnContext, handle: &TopicHandle) -> Result<Committed, SinkError> {
        if !self.is_of_this_log(handle) {
            let (was, is) = (&handle.log, self.topic.log().id());
            return Err(SinkError::lost(format!("the transaction belongs to topic {was}, not {is}")));
        }
        let Some(Staged { first, prepared, item }) = handle.staged else { return Ok(Committed::Now) };
        let staged = StagedAt { first, prepared: At { at: prepared, item } };
        match self.settle(&txn.client, Intent::Commit(txn.txn_id, staged)).await? {
            Settled::CommittedNow => Ok(Committed::Now),
            Settled::CommittedBefore => Ok(Committed::Already),
            other => Err(unexpected(&other)),
        }
    }

    async fn verify_committed(&self, txn: &TxnContext, handle: Option<&TopicHandle>) -> Result<(), SinkError> {
        let Some(handle @ TopicHandle { staged: Some(Staged { prepared, .. }), .. }) = handle else { return Ok(()) };
        if self.has_moved(handle) {
            return Ok(());
        }
        let log = self.topic.log();
        let bounds = log.bounds().await?;
        let mut is_present = self.is_of_this_log(handle) && *prepared < bounds.next;
        if is_present
            && *prepared >= bounds.first
            && let Some(frame) = log.get(*prepared).await?
        {
            let is_its_list = |item: &Item| matches!(item, Item::Prepared(list) if list.txn_id == txn.txn_id);
            is_present = Frame::decode(&frame).map_err(|damaged| damaged.at(*prepared))?.items.iter().any(is_its_list);
        }
        if !is_present {
            return Err(SinkError::lost(format!(
                "commit {} of {} is missing from the topic, which was restored or recreated",
                txn.txn_id, txn.client
            )));
        }
        // Repairs a copy that was taken between the prepare and the commit.
        self.commit(txn, handle).await.map(drop)
    }

    async fn abort(&self, txn: &TxnContext, handle: Option<&TopicHandle>) -> Result<(), SinkError> {
        if let Some(TopicHandle { log, .. }) = handle.filter(|handle| !self.is_of_this_log(handle)) {
            tracing::warn!(
                topic = %log,
                txn_id = %txn.txn_id,
                "an aborted transaction was staged in another topic; if that still exists, call Topic::end_hanging there"
            );
            return Ok(());
        }
        self.settle(&txn.client, Intent::Abort(txn.txn_id)).await.map(drop)
    }

    async fn list_staged(&self, client: &ClientName) -> Result<Vec<TxnId>, SinkError> {
        match self.settle(client, Intent::List).await? {
            Settled::Staged(staged) => Ok(staged),
            other => Err(unexpected(&other)),
        }
    }

    async fn fence(&self, client: &ClientName, epoch: Epoch) -> Result<(), SinkError> {
        self.settle(client, Intent::Fence(epoch)).await?;
        self.settle(client, Intent::CheckFence(epoch)).await.map(drop)
    }

    fn claims(&self, client: &ClientName) -> Vec<Claims> {
        self.topic.log().claims(client).map(|records| with_fence(records, &self.topic, client)).into_iter().collect()
    }
}
