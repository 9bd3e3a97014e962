//! A log in NATS JetStream: a stream for each topic, and a subject for each lane (one client's or consumer's frames).
//!
//! 1. Connect (`connect.rs`), then create the stream or validate its settings (`stream_config.rs`).
//! 2. Append a frame by publishing it to its lane's subject (`subjects.rs`), on condition that the subject's last
//!    sequence is the expected one (`api.rs`).
//! 3. Read from any replica. Skip the messages of other publishers, and report purged ranges (`read.rs`).
//! 4. Trim by purging the stream. A full stream first needs space for the trim's own frames (`reclaim.rs`, `notes.rs`).
//!
//! `claims.rs` stores each client's claims in a lane of their own.

mod api;
mod claims;
mod connect;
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
use ratified_topic::{Consumed, LaneName, Position};
use serde_json::{Value, json};
use thiserror::Error;

use self::{
    api::{JetStreamApi, RequestFailure},
    claims::ClaimLane,
    notes::Note,
};
pub use self::{
    connect::NatsLogBuilder,
    subjects::{NatsTopic, NatsTopicError},
};
use super::{AppendError, Bounds, Log, ReadFrame};
use crate::{
    connector::{Claims, Place},
    error::SinkError,
};

/// Between two looks at a stream that says nothing new.
const POLL: Duration = Duration::from_millis(10);
const WRONG_LAST_SEQUENCE: [u64; 2] = [10_071, 10_164];
/// No room: memory, disk, or the stream's bounds. Nothing was stored.
const NO_ROOM: [u64; 4] = [10_002, 10_023, 10_047, 10_077];
/// A writer checks this often that the stream was not recreated.
const IDENTIFY_EVERY: Duration = Duration::from_secs(1);

/// How acknowledged writes survive a power failure. By default NATS acknowledges before it syncs, and clients cannot detect that.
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
    "NATS does not report whether acknowledged writes are durable: specify `sync-always` (its servers are configured with \
     `jetstream {{ sync_interval: always }}`) or `replicated` (three replicas that never lose power together)"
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
#[derive(Clone)]
pub struct NatsLog {
    api: JetStreamApi,
    topic: NatsTopic,
    id: String,
    max_frame_bytes: usize,
    accepted_gaps: Vec<RangeInclusive<u64>>,
    /// When the stream last had this id.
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

    /// The lanes, including those that hold claims.
    async fn all_lanes(&self) -> Result<Vec<LaneName>, SinkError> {
        let (mut lanes, mut offset) = (Vec::new(), 0);
        loop {
            let info =
                self.stream_info(&json!({"subjects_filter": self.topic.wildcard_subject(), "offset": offset})).await?;
            let page = info.pointer("/state/subjects").and_then(Value::as_object);
            lanes.extend(page.into_iter().flatten().filter_map(|(subject, _)| self.topic.parse_lane(subject)));
            let count = page.map_or(0, |page| page.len() as u64);
            offset += count;
            if count == 0 || offset >= info.get("total").and_then(Value::as_u64).unwrap_or(0) {
                return Ok(lanes);
            }
        }
    }

    /// The next message on the subject, if another publisher wrote it.
    async fn stray_after(&self, subject: &str, after: u64) -> Result<Option<Position>, SinkError> {
        match self.api.get(&json!({"seq": after.saturating_add(1), "next_by_subj": subject})).await? {
            Some(next) => Ok(self.lane_of(&next).is_none().then_some(next.at)),
            None => self.check_gap(Position::new(after)).await.map(|_| None),
        }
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
        let failed = |error| match error {
            SinkError::Rejected(_) => AppendError::Failed(error),
            SinkError::Retry { .. } => AppendError::Unknown(error),
        };
        let identified = *self.id_checked_at.lock().unwrap_or_else(PoisonError::into_inner);
        // A recreated stream would accept a lane's first frame.
        if after.is_none() || identified.is_none_or(|at| at.elapsed() >= IDENTIFY_EVERY) {
            self.stream_info(&Value::Null).await.map_err(failed)?;
        }
        let (subject, mut after) = (self.topic.subject(lane), after.map_or(0, Position::as_u64));
        loop {
            match self.api.publish(subject.clone(), after, frame.clone()).await {
                Ok(at) => return Ok(at),
                Err(RequestFailure::Rejected(refused)) if WRONG_LAST_SEQUENCE.contains(&refused.code) => {
                    after =
                        self.stray_after(&subject, after).await.map_err(failed)?.ok_or(AppendError::Conflict)?.as_u64();
                }
                Err(RequestFailure::Rejected(refused)) if NO_ROOM.contains(&refused.code) => {
                    let stream = &self.api.stream;
                    let why = format!("NATS stream {stream} is full: {refused}; trim the topic or raise the limit");
                    return Err(AppendError::Failed(SinkError::determinate(why)));
                }
                Err(failure) => return Err(failed(failure.into())),
            }
        }
    }

    async fn last(&self, lane: &LaneName) -> Result<Option<(Position, Bytes)>, SinkError> {
        let last = self.last_frame(lane, None).await?;
        Ok(last.map(|message| (message.at, message.payload)))
    }

    async fn get(&self, at: Position) -> Result<Option<Bytes>, SinkError> {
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
        let since = Instant::now();
        loop {
            let mut frames = match lane {
                Some(lane) => self.read_lane_frames(lane, from, max_bytes).await?,
                None => self.read_frames(from, max_bytes).await?,
            };
            let is_accepted = self.accepted_gaps.iter().any(|gap| gap.contains(&from.as_u64()));
            if !frames.is_empty() || since.elapsed() >= wait || is_accepted {
                if frames.is_empty() && lane.is_none() {
                    frames.extend(self.check_gap(from).await?);
                }
                return Ok(frames);
            }
            tokio::time::sleep(POLL).await;
        }
    }

    async fn lanes(&self) -> Result<Vec<LaneName>, SinkError> {
        Ok(self.all_lanes().await?.into_iter().filter(|lane| !ClaimLane::is_claim_lane(lane)).collect())
    }

    async fn bounds(&self) -> Result<Bounds, SinkError> {
        let info = self.stream_info(&Value::Null).await?;
        let number = |name: &str| info.pointer(&format!("/state/{name}")).and_then(Value::as_u64);
        match (number("first_seq"), number("last_seq")) {
            (Some(first), Some(last)) => {
                Ok(Bounds { first: Position::new(first.max(1)), next: Position::new(last).next() })
            }
            _ => Err(SinkError::indeterminate("NATS did not report the stream's first and last sequence")),
        }
    }

    async fn trim(&self, below: Position) -> Result<(), SinkError> {
        // Listing also checks the stream's identity before anything is purged.
        let notes = self.list_notes().await?;
        for claims in ClaimLane::list_all(self).await? {
            claims.copy_forward(below).await?;
        }
        // Without a sequence, NATS purges the whole stream.
        if below.as_u64() > 1 {
            self.api.call_stream("PURGE", &json!({"seq": below})).await?;
        }
        for note in notes.iter().filter(|note| matches!(note, Note::Base { at, .. } if *at < below)) {
            self.delete_note(note).await?;
        }
        Ok(())
    }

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
