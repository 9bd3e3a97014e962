//! A topic's log in a NATS JetStream stream.
//!
//! Each *frame* (a batch that is appended atomically) is one NATS message, and its position is the stream sequence. The
//! frames of one client or consumer form its *lane*, which is one subject.
//!
//! 1. Connect (`connect.rs`), then create the stream or validate its settings (`stream_config.rs`).
//! 2. Append a frame by publishing it to its lane's subject (`subjects.rs`). The publish is conditional on the
//!    subject's last sequence (`api.rs`). `failure.rs` says which errors are retried.
//! 3. Read from any replica (`read.rs`). Messages that other NATS clients have published to the stream are skipped.
//! 4. *Trim* the log, that is, purge its oldest frames. A trim must append before it purges, so a full stream needs
//!    extra steps (`reclaim.rs`, `notes.rs`).
//!
//! Separate lanes hold each client's *claims*: the records by which a job detects a second copy of itself
//! (`claims.rs`).

mod api;
mod claims;
mod connect;
mod failure;
mod notes;
mod read;
mod reclaim;
mod stream_config;
mod subjects;

use std::{
    fmt,
    ops::RangeInclusive,
    str::FromStr,
    sync::{Arc, Mutex, PoisonError},
    time::{Duration, Instant},
};

use async_trait::async_trait;
use bytes::Bytes;
use ratified_protocol::ClientName;
use ratified_runtime::{
    SinkError,
    author::{Claims, Place},
};
use ratified_topic_core::{Consumed, LaneName, Position};
use serde_json::{Value, json};
use thiserror::Error;

use self::{
    api::JetStreamApi,
    claims::ClaimLane,
    failure::{ErrorClass, RequestFailure, Stage},
    notes::Note,
};
pub use self::{
    connect::NatsLogBuilder,
    subjects::{NatsTopic, NatsTopicError},
};
use super::{AppendError, Bounds, Log, ReadFrame};

const POLL_INTERVAL: Duration = Duration::from_millis(10);
const ID_CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// How acknowledged writes survive a power failure. By default NATS acknowledges before it syncs, and clients cannot
/// detect that.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Durability {
    /// The servers are configured with `jetstream { sync_interval: always }`.
    SyncAlways,
    /// The stream has at least three replicas, and at most one loses power at a time.
    Replicated,
}

/// An unknown [`Durability`] name.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Error)]
#[error(
    "NATS does not report whether acknowledged writes are durable: specify `sync-always` (its servers are configured \
     with `jetstream {{ sync_interval: always }}`) or `replicated` (three replicas that never lose power together)"
)]
pub struct DurabilityError;

/// Parses `sync-always` or `replicated`.
impl FromStr for Durability {
    type Err = DurabilityError;

    fn from_str(text: &str) -> Result<Self, DurabilityError> {
        match text {
            "sync-always" => Ok(Self::SyncAlways),
            "replicated" => Ok(Self::Replicated),
            _ => Err(DurabilityError),
        }
    }
}

/// A log in NATS JetStream 2.11 or newer, shared by processes on any machines. Only this SDK can read it: ordinary
/// subscribers see binary frames, including uncommitted data.
///
/// While a stream is full, the SDK stores state in JetStream consumers named `ratified-*`. Allow one for each client
/// and named reader, and do not delete them.
///
/// Messages from other publishers are skipped with a warning. Do not purge them, because that leaves a gap.
#[derive(Clone)]
pub struct NatsLog {
    api: JetStreamApi,
    topic: NatsTopic,
    id: String,
    max_frame_bytes: usize,
    /// Ranges that were purged from the middle of the stream, and whose loss the user has accepted. A read there
    /// returns an empty placeholder frame. In any other such range, it fails.
    accepted_gaps: Vec<RangeInclusive<u64>>,
    id_checked_at: Arc<Mutex<Option<Instant>>>,
}

impl fmt::Debug for NatsLog {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("NatsLog").field("topic", &self.topic).field("id", &self.id).finish_non_exhaustive()
    }
}

impl NatsLog {
    fn place(&self) -> Place {
        Place::named(format!("NATS stream {}", self.api.stream))
    }

    /// Lists the lanes, including those that hold claims. NATS returns the stream's subjects in pages.
    async fn all_lanes(&self) -> Result<Vec<LaneName>, SinkError> {
        let mut lanes = Vec::new();
        let mut offset = 0;
        loop {
            let info =
                self.stream_info(&json!({"subjects_filter": self.topic.wildcard_subject(), "offset": offset})).await?;
            let page = info.pointer("/state/subjects").and_then(Value::as_object);
            if let Some(page) = page {
                lanes.extend(page.keys().filter_map(|subject| self.topic.parse_lane(subject)));
            }
            let count = page.map_or(0, |page| page.len() as u64);
            offset += count;
            if count == 0 || offset >= info.get("total").and_then(Value::as_u64).unwrap_or(0) {
                return Ok(lanes);
            }
        }
    }

    /// Returns the position of the subject's next message after `after`, if that message is not from this SDK.
    async fn foreign_message_after(&self, subject: &str, after: u64) -> Result<Option<Position>, SinkError> {
        match self.api.get(&json!({"seq": after.saturating_add(1), "next_by_subj": subject})).await? {
            Some(next) => Ok(self.lane_of(&next).is_none().then_some(next.at)),
            None => {
                // The publish was rejected although the subject has no later message. The frame at `after` may itself
                // have been purged, in which case `check_gap` returns an error.
                self.check_gap(Position::new(after)).await?;
                Ok(None)
            }
        }
    }

    fn is_in_accepted_gap(&self, at: Position) -> bool {
        self.accepted_gaps.iter().any(|gap| gap.contains(&at.as_u64()))
    }
}

#[async_trait]
impl Log for NatsLog {
    fn id(&self) -> &str {
        &self.id
    }

    fn location(&self) -> Option<String> {
        Some(self.place().to_string())
    }

    fn claims(&self, client: &ClientName) -> Option<Claims> {
        Some(Claims::new(self.place(), ClaimLane::for_client(self, client)?))
    }

    fn max_frame_bytes(&self) -> usize {
        self.max_frame_bytes
    }

    async fn append(&self, lane: &LaneName, after: Option<Position>, frame: Bytes) -> Result<Position, AppendError> {
        // After a temporary error such as a timeout, the frame may or may not be stored.
        let to_append_error = |error| match error {
            SinkError::Rejected(_) => AppendError::Failed(error),
            _ => AppendError::Unknown(error),
        };
        let id_checked_at = *self.id_checked_at.lock().unwrap_or_else(PoisonError::into_inner);
        // Check periodically that the stream was not recreated: `stream_info` fails if its id has changed. Always check
        // before a lane's first frame, because a recreated, empty stream would meet that append's condition.
        if after.is_none() || id_checked_at.is_none_or(|at| at.elapsed() >= ID_CHECK_INTERVAL) {
            self.stream_info(&Value::Null).await.map_err(to_append_error)?;
        }
        let subject = self.topic.subject(lane);
        let mut expected_sequence = after.map_or(0, Position::as_u64);
        loop {
            match self.api.publish(subject.clone(), expected_sequence, frame.clone()).await {
                Ok(at) => return Ok(at),
                Err(RequestFailure::Rejected(response)) if response.classify(Stage::Use) == ErrorClass::Conflict => {
                    // The subject's last message is not the expected one. If the next message is a frame, another
                    // writer has extended the lane, which is a conflict. If it is a foreign message, retry with that as
                    // the expected last message.
                    match self.foreign_message_after(&subject, expected_sequence).await.map_err(to_append_error)? {
                        Some(foreign) => expected_sequence = foreign.as_u64(),
                        None => return Err(AppendError::Conflict),
                    }
                }
                Err(RequestFailure::Rejected(response)) if response.classify(Stage::Use) == ErrorClass::Full => {
                    let stream = &self.api.stream;
                    let reason = format!("NATS stream {stream} is full: {response}; trim the topic or raise the limit");
                    // `determinate` is a temporary error that changed nothing.
                    return Err(AppendError::Failed(SinkError::determinate(reason)));
                }
                Err(failure) => return Err(to_append_error(failure.into())),
            }
        }
    }

    async fn last(&self, lane: &LaneName) -> Result<Option<(Position, Bytes)>, SinkError> {
        let last = self.last_frame(lane, None).await?;
        Ok(last.map(|message| (message.at, message.payload)))
    }

    async fn get(&self, at: Position) -> Result<Option<Bytes>, SinkError> {
        // If there is no message, `check_gap` finds out why. It returns `None` for a position that is trimmed or not
        // readable yet, a placeholder for an accepted gap, and an error for any other purged range.
        let frame = match self.api.get(&json!({"seq": at})).await?.filter(|message| message.at == at) {
            Some(message) => Some(self.to_frame(message)?),
            None => self.check_gap(at).await?,
        };
        Ok(frame.map(|(_, _, bytes)| bytes))
    }

    async fn read(
        &self,
        from: Position,
        lane: Option<&LaneName>,
        max_bytes: usize,
        wait: Duration,
    ) -> Result<Vec<ReadFrame>, SinkError> {
        let started = Instant::now();
        loop {
            let mut frames = match lane {
                Some(lane) => self.read_lane_frames(lane, from, max_bytes).await?,
                None => self.read_frames(from, max_bytes).await?,
            };
            // No frame will ever appear in an accepted gap, so waiting there is useless.
            if !frames.is_empty() || started.elapsed() >= wait || self.is_in_accepted_gap(from) {
                // An empty read may mean that `from` was purged. That gives an error, or a placeholder if accepted.
                if frames.is_empty()
                    && lane.is_none()
                    && let Some(placeholder) = self.check_gap(from).await?
                {
                    frames.push(placeholder);
                }
                return Ok(frames);
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    async fn lanes(&self) -> Result<Vec<LaneName>, SinkError> {
        Ok(self.all_lanes().await?.into_iter().filter(|lane| !ClaimLane::is_claim_lane(lane)).collect())
    }

    async fn bounds(&self) -> Result<Bounds, SinkError> {
        let info = self.stream_info(&Value::Null).await?;
        let state_field = |name: &str| info.pointer(&format!("/state/{name}")).and_then(Value::as_u64);
        match (state_field("first_seq"), state_field("last_seq")) {
            (Some(first), Some(last)) => {
                Ok(Bounds { first: Position::new(first.max(1)), next: Position::new(last).next() })
            }
            _ => Err(SinkError::indeterminate("NATS did not report the stream's first and last sequence")),
        }
    }

    async fn trim(&self, below: Position) -> Result<(), SinkError> {
        // Notes are records that are kept outside the stream's messages while it is full (`notes.rs`). Listing them
        // also checks that the stream was not recreated, before anything is purged.
        let notes = self.list_notes().await?;
        // The purge covers all subjects, so current claims must first move to the end of the stream.
        for claims in ClaimLane::list_all(self).await? {
            claims.copy_forward(below).await?;
        }
        // A purge removes the messages before `seq`. With a `seq` of 0 or 1, NATS would purge the whole stream instead.
        if below.as_u64() > 1 {
            self.api.call_stream("PURGE", &json!({"seq": below})).await?;
        }
        // An earlier trim of the full stream may have left `Base` notes, each of which describes the first remaining
        // frame of a lane. Once that frame is purged, the note is obsolete.
        for note in notes.iter().filter(|note| matches!(note, Note::Base { at, .. } if *at < below)) {
            self.delete_note(note).await?;
        }
        Ok(())
    }

    /// Stores the progress in a note, because the stream is full. `flush_progress` appends it to the lane later.
    async fn defer_progress(&self, consumer: &ClientName, consumed: Consumed) -> Result<bool, SinkError> {
        let head = self.last(&LaneName::Consumer(consumer.clone())).await?.map(|(at, _)| at);
        self.write_note(&Note::Progress { consumer: consumer.clone(), head, consumed }).await?;
        Ok(true)
    }

    async fn flush_progress(&self) -> Result<(), SinkError> {
        self.append_deferred_progress().await
    }

    async fn reclaim(&self, keep_from: Option<Position>) -> Result<(), SinkError> {
        self.purge_lanes(keep_from).await
    }
}
