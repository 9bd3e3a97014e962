//! Reading a stream that others can publish to, purge or recreate.

use std::{
    sync::PoisonError,
    time::{Duration, Instant},
};

use ratified_topic::{Frame, LaneName, Position};
use serde_json::{Value, json};

use super::{
    NatsLog,
    api::{RequestFailure, StoredMessage},
    stream_config::{self, STREAM_NOT_FOUND},
};
use crate::{
    error::SinkError,
    topic::log::{Log as _, PurgedRange, ReadFrame, placeholder_frame},
};

pub(super) const MESSAGE_NOT_FOUND: u64 = 10_037;
/// A restarting server can briefly deny that a stream exists.
const RECHECK_AFTER: Duration = Duration::from_secs(2);

impl NatsLog {
    /// The stream's state, if it is still the stream that was opened.
    pub(super) async fn stream_info(&self, body: &Value) -> Result<Value, SinkError> {
        let mut info = self.api.call_stream("INFO", body).await;
        let is_missing = |info: &Result<Value, RequestFailure>| {
            info.as_ref().is_err_and(|failure| failure.has_code(STREAM_NOT_FOUND))
        };
        if is_missing(&info) {
            tokio::time::sleep(RECHECK_AFTER).await;
            info = self.api.call_stream("INFO", body).await;
        }
        if is_missing(&info) || info.as_ref().is_ok_and(|info| stream_config::topic_id(info) != Some(&self.id)) {
            return Err(SinkError::lost(format!(
                "NATS stream {} was deleted or recreated and no longer holds topic {}",
                self.api.stream, self.id
            )));
        }
        let info = info?;
        *self.id_checked_at.lock().unwrap_or_else(PoisonError::into_inner) = Some(Instant::now());
        Ok(info)
    }

    /// The lane of a frame, or `None` for another publisher's message. A damaged frame still has its header, so it is
    /// reported rather than skipped.
    pub(super) fn lane_of(&self, message: &StoredMessage) -> Option<LaneName> {
        self.topic
            .parse_lane(&message.subject)
            .filter(|_| message.was_conditional || Frame::has_checksum(&message.payload))
    }

    pub(super) fn to_frame(&self, message: StoredMessage) -> Result<ReadFrame, SinkError> {
        self.lane_of(&message)
            .map_or_else(|| placeholder_frame(message.at), |lane| Ok((message.at, lane, message.payload)))
    }

    /// Consecutive frames of all lanes.
    pub(super) async fn read_frames(&self, from: Position, max_bytes: usize) -> Result<Vec<ReadFrame>, SinkError> {
        let messages = self.api.read(from, &self.topic.wildcard_subject(), max_bytes).await?;
        if let Some(stray) = messages.iter().find(|message| self.lane_of(message).is_none()) {
            tracing::warn!(subject = ?stray.subject, sequence = %stray.at, "skipping NATS messages that this SDK did not write");
        }
        let mut next = from;
        if messages.first().is_some_and(|message| message.at > from) {
            next = self.bounds().await?.first.max(from);
        }
        let run = messages.into_iter().zip(next.as_u64()..).take_while(|(message, at)| message.at.as_u64() == *at);
        run.map(|(message, _)| self.to_frame(message)).collect()
    }

    /// Explains a position that a replica did not return. `None`: it is trimmed, unwritten or not replicated yet.
    pub(super) async fn check_gap(&self, at: Position) -> Result<Option<ReadFrame>, SinkError> {
        let is_inside = async || self.bounds().await.map(|bounds| (bounds.first..bounds.next).contains(&at));
        if !is_inside().await? {
            return Ok(None);
        }
        // Only the leader responds to this.
        match self.api.call_stream("MSG.GET", &json!({"seq": at})).await {
            Err(failure) if failure.has_code(MESSAGE_NOT_FOUND) => {}
            found => return Ok(found.map(|_| None)?),
        }
        if !is_inside().await? {
            return Ok(None);
        }
        if self.accepted_gaps.iter().any(|gap| gap.contains(&at.as_u64())) {
            return placeholder_frame(at).map(Some);
        }
        let next = self.api.get(&json!({"seq": at, "next_by_subj": self.topic.wildcard_subject()})).await?;
        let last = next.map_or(self.bounds().await?.next, |next| next.at).as_u64().saturating_sub(1);
        Err(SinkError::lost(PurgedRange { place: self.place().to_string(), first: at, last: Position::new(last) }))
    }

    /// Frames of one lane. The caller detects gaps, since each frame names its predecessor.
    pub(super) async fn read_lane_frames(
        &self,
        lane: &LaneName,
        mut from: Position,
        max_bytes: usize,
    ) -> Result<Vec<ReadFrame>, SinkError> {
        loop {
            let messages = self.api.read(from, &self.topic.subject(lane), max_bytes).await?;
            let Some(last) = messages.last() else { return Ok(Vec::new()) };
            from = last.at.next();
            let own =
                messages.into_iter().filter_map(|message| Some((message.at, self.lane_of(&message)?, message.payload)));
            let mut frames: Vec<_> = own.collect();
            if let Some((at, _, frame)) = frames.first_mut() {
                self.restore_snapshot(*at, frame).await?;
                return Ok(frames);
            }
        }
    }

    /// The lane's last frame, optionally before a position.
    pub(super) async fn last_frame(
        &self,
        lane: &LaneName,
        mut before: Option<Position>,
    ) -> Result<Option<StoredMessage>, SinkError> {
        let subject = self.topic.subject(lane);
        loop {
            let request = match before.map(Position::as_u64) {
                None => json!({"last_by_subj": subject}),
                Some(0 | 1) => return Ok(None),
                Some(before) => json!({"multi_last": [subject], "up_to_seq": before - 1}),
            };
            match self.api.get(&request).await? {
                Some(stray) if self.lane_of(&stray).is_none() => before = Some(stray.at),
                found => return Ok(found),
            }
        }
    }
}
