//! A topic as a two-phase sink. The log consists of *frames* (atomic batches), and one client's frames form its *lane*.
//! All requests go to the lane's *transaction buffer*, the task that packs them into frames and appends those.
//!
//! 1. `writer.rs` appends a transaction's messages, and then a *prepare record*, which shows that they are complete. It
//!    stores their positions in a `TopicHandle`.
//! 2. `committer.rs` receives that handle, possibly in another process, and appends the commit or abort marker.
//!
//! `claims.rs` lets a job reset the topic's fencing epoch after a move to another coordinator.

mod claims;
mod committer;
mod writer;

use async_trait::async_trait;
use ratified_runtime::{
    SinkError, TwoPhaseSink,
    author::{Capabilities, Place, Version},
};
use ratified_topic_core::{LaneResponse, Message, Position, StagedAt};
use serde::{Deserialize, Serialize};

pub use self::{committer::TopicCommitter, writer::TopicWriter};
use super::Topic;

/// Writes [`Message`]s to a topic. Readers see a transaction only after its commit, complete and in order.
#[derive(Debug, Clone)]
pub struct TopicSink {
    topic: Topic,
}

/// Says where a transaction's messages are in the log, so that any process can commit or abort it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct TopicHandle {
    version: Version<1>,
    /// The id of the log that the transaction was written to.
    log: String,
    /// The log's directory or stream. It explains a log whose id differs from `log`: at the same location, the log was
    /// recreated and the transaction is lost; at another location, the job was moved to another topic. Older handles
    /// lack this field.
    #[serde(default)]
    location: Option<String>,
    /// `None` if the transaction has no messages, or is not prepared yet.
    staged: Option<Staged>,
    /// The number of messages in the transaction, once it is prepared.
    messages: u64,
}

/// The location of a prepared transaction: the stored form of [`StagedAt`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
struct Staged {
    /// The frame with the transaction's first messages.
    first: Position,
    /// The frame with its prepare record.
    prepared: Position,
    /// The index of the prepare record among the items of that frame.
    item: u32,
}

impl Topic {
    /// Returns the topic as a sink. Readers see a transaction's messages once it is committed.
    pub fn sink(&self) -> TopicSink {
        TopicSink { topic: self.clone() }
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
        // `place` identifies the topic, so that a job can reject two sinks that write to the same one. `destination` is
        // the description that operators see.
        let name = format!("topic {}", log.id());
        let destination = log.location().map_or_else(|| name.clone(), |location| format!("topic in {location}"));
        let capabilities = Capabilities::default().place(Place::named(name)).destination(destination);
        // If the sink rejects a message, this lets the job store its payload as a dead letter.
        let capabilities = capabilities.record_content(|message: &Message| Some(message.payload.to_vec()));
        match log.local_directory() {
            Some(dir) => capabilities.local_dir(dir),
            None => capabilities,
        }
    }

    async fn writer(&self) -> Result<TopicWriter, SinkError> {
        Ok(TopicWriter::new(self.topic.clone()))
    }

    async fn committer(&self) -> Result<TopicCommitter, SinkError> {
        Ok(TopicCommitter { topic: self.topic.clone() })
    }
}

impl From<StagedAt> for Staged {
    fn from(staged: StagedAt) -> Self {
        Self { first: staged.first, prepared: staged.prepared.at, item: staged.prepared.item }
    }
}

fn unexpected_response(response: &LaneResponse) -> SinkError {
    SinkError::indeterminate(format!("unexpected response from the topic: {response:?}"))
}
