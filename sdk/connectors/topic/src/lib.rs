//! Transactional topics over an append-only log. Readers see only complete, committed transactions.
//!
//! A [`Topic`] is a job sink ([`Topic::sink`]) and a job source ([`Topic::reader`]). It also accepts messages without a
//! transaction ([`Topic::publish`]). All state is in the log, so any process can commit a transaction that another one
//! staged.
//!
//! ```
//! use ratified::{Cause, job::{Job, MemorySource, Read, Source}, topic::{LocalLog, Message, Topic}};
//! # use ratified_coordinator::{Config, Coordinator};
//! # #[tokio::main(flavor = "current_thread")]
//! # async fn main() -> Result<(), Box<dyn std::error::Error>> {
//! # let dir = tempfile::tempdir()?;
//! # let coordinator = Coordinator::start(Config::local(dir.path().join("data"))).await?;
//! let topic = Topic::new(LocalLog::open(dir.path().join("orders")).await?)?;
//!
//! let orders = Job::named("orders").source(MemorySource::new(["order 1", "order 2"]));
//! let job = orders.map(Message::new).sink(topic.sink());
//! job.coordinator(coordinator.base_url()).first_start(true).run().await?;
//!
//! let mut reader = topic.reader().until_end();
//! # let failed = |cause: Cause| cause.to_string();
//! reader.seek(None).await.map_err(failed)?;
//! let Read::Records(read) = reader.read(10).await.map_err(failed)? else { panic!("nothing was read") };
//! let orders: Vec<_> = read.iter().map(|read| &read.message.payload[..]).collect();
//! assert_eq!(orders, [b"order 1", b"order 2"]);
//! # coordinator.shutdown().await?;
//! # Ok(()) }
//! ```
//!
//! For other storage than a directory or NATS, implement `topic::Log`.
//!
//! # Claims
//!
//! A job keeps its *claims* in the topic: a few small records by which it detects a second copy of itself, or lost
//! commits. It therefore stops if a second copy writes, or if the log was restored or recreated. If the program names
//! another directory or stream, the job reports the move and continues.
//!
//! - A local log keeps them under `.claims/<client>/` in the topic's directory. Include that directory in copies.
//! - NATS keeps them as frames in the lane `<client>~<checksum>~claims`. Readers skip them, and they need no further
//!   permission.
//! - A custom log has none, unless it implements `Log::claims`.

// The crate `ratified-topic-core` has the protocol as state machines, and this module does their I/O. The log holds
// frames: batches that are appended atomically. Each frame belongs to a lane: the frames of one client or named
// consumer.
//
// The path of one transaction:
//
// 1. Write. `TopicWriter` cuts its messages into chunks (`sink/writer.rs`). The lane's transaction buffer batches them
//    into frames and appends those (`transaction_buffer.rs`).
// 2. Prepare. The writer appends a prepare record that lists the frames, and stores its position in the handle.
// 3. End. After the coordinator's decision, any process appends a commit or abort marker (`sink/committer.rs`).
// 4. Read. `TopicReader` delivers the messages of committed transactions (`committed_reader/`).
// 5. Trim. `Topic::trim` removes the frames that no ongoing transaction or named consumer needs (`trim.rs`).

mod committed_reader;
mod damage;
mod log;
#[cfg(feature = "nats")]
pub mod nats;
mod sink;
pub mod spi;
#[cfg(test)]
mod tests;
mod transaction_buffer;
mod trim;

use std::{
    collections::BTreeMap,
    fmt,
    sync::{Arc, Mutex, PoisonError},
};

use ratified_protocol::ClientName;
use ratified_runtime::SinkError;
use ratified_topic_core::{Batch, LaneName, LaneRequest, Limits};

use self::transaction_buffer::BufferHandle;
pub use ratified_topic_core::{Delivered, Message, Order};

#[cfg(unix)]
pub use self::log::local::LocalLog;
pub use self::{
    committed_reader::{TopicPosition, TopicReader},
    log::Log,
    sink::TopicSink,
};

/// A transactional topic. Cheap to clone; clones batch their writes together.
///
/// # Limits
///
/// | Item | Limit |
/// |---|---|
/// | Message | 256 KiB minus 75 bytes. That includes its key with 5 more bytes, and each header with 10 more. A larger message is a dead letter |
/// | Undecided transactions per client | 10,000; then `begin` waits |
/// | Frames per transaction | At least 26,000; then the job checkpoints early |
/// | Reader memory | 16 MiB of cached frames; about 20 MiB more in log order |
///
/// The first three shrink if the log's frame limit is below 528 KiB. At the minimum of 64 KiB, they are about 24 KiB,
/// 925 and 2,400.
///
/// The number of names has no limit. Each client or named reader that this process writes for keeps a task and its
/// recent outcomes until the topic is dropped, so do not use a new name for each message.
#[derive(Clone)]
pub struct Topic(Arc<Shared>);

struct Shared {
    log: Arc<dyn Log>,
    buffers: Mutex<BTreeMap<LaneName, BufferHandle>>,
}

impl fmt::Debug for Topic {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Topic").field(&self.0.log.id()).finish()
    }
}

impl Topic {
    /// Creates a topic over this log.
    ///
    /// # Errors
    /// [`SinkError::Rejected`]: the log's frame size limit is below 64 KiB.
    pub fn new(log: impl Log) -> Result<Self, SinkError> {
        let limit = log.max_frame_bytes();
        let required = Limits::MIN_LOG_FRAME_BYTES;
        if limit < required {
            return Err(SinkError::rejected(format!(
                "the log accepts frames of {limit} bytes; raise its limit (NATS: max_payload) to at least {required}"
            )));
        }
        Ok(Self(Arc::new(Shared { log: Arc::new(log), buffers: Mutex::default() })))
    }

    /// Writes messages without a transaction, and returns when all are durable. Readers see them at once, with `client`
    /// as the sender.
    ///
    /// It holds all messages in memory and checks their sizes before it writes any, so pass a large input in parts.
    ///
    /// # Errors
    /// Some messages may have been written, so a retry can duplicate them. Use a transaction where that matters.
    pub async fn publish(
        &self,
        client: &ClientName,
        messages: impl IntoIterator<Item = Message>,
    ) -> Result<(), SinkError> {
        let batches = Batch::cut(messages, &self.limits()).map_err(SinkError::rejected)?;
        let buffer = self.buffer(LaneName::Client(client.clone()));
        for batch in batches {
            buffer.request(LaneRequest::Plain(batch)).await?;
        }
        Ok(())
    }

    fn limits(&self) -> Limits {
        Limits::of_log(self.0.log.max_frame_bytes())
    }

    fn log(&self) -> &Arc<dyn Log> {
        &self.0.log
    }

    /// Returns the lane's transaction buffer, and starts its task if none is running. Needs a Tokio runtime.
    fn buffer(&self, lane: LaneName) -> BufferHandle {
        let mut buffers = self.0.buffers.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(buffer) = buffers.get(&lane).filter(|buffer| !buffer.is_closed()) {
            return buffer.clone();
        }
        let buffer = BufferHandle::spawn(self.0.log.clone(), lane.clone());
        buffers.insert(lane, buffer.clone());
        buffer
    }
}
