//! Reads a topic's frames from its stream, which other NATS clients can publish to, purge or recreate.
//!
//! - A *foreign* message, which another publisher wrote, is skipped or replaced by a placeholder: an empty frame.
//! - A purged range inside the stream is an error, unless the user has accepted that gap. A *trim*, which removes the
//!   start of the stream, leaves no gap.
//! - A deleted or recreated stream is an error. The topic's id in the stream's metadata reveals it.

use std::{
    sync::PoisonError,
    time::{Duration, Instant},
};

use ratified_runtime::SinkError;
use ratified_topic_core::{Frame, LaneName, Position};
use serde_json::{Value, json};

use super::{
    NatsLog,
    api::StoredMessage,
    failure::RequestFailure,
    stream_config::{self, STREAM_NOT_FOUND},
};
use crate::log::{Log as _, PurgedRange, ReadFrame, placeholder_frame};

pub(super) const MESSAGE_NOT_FOUND: u64 = 10_037;
/// A restarting server can briefly report that a stream does not exist, so that report is checked after this delay.
const RECHECK_AFTER: Duration = Duration::from_secs(2);

impl NatsLog {
    /// Returns the stream's settings and state. `body` has the options of the `INFO` request, or is null. Fails if the
    /// stream is no longer the one that was opened.
    pub(super) async fn stream_info(&self, body: &Value) -> Result<Value, SinkError> {
        let mut info = self.api.call_stream("INFO", body).await;
        let is_missing = |info: &Result<Value, RequestFailure>| {
            info.as_ref().is_err_and(|failure| failure.has_code(STREAM_NOT_FOUND))
        };
        if is_missing(&info) {
            tokio::time::sleep(RECHECK_AFTER).await;
            info = self.api.call_stream("INFO", body).await;
        }
        let is_recreated = info.as_ref().is_ok_and(|info| stream_config::topic_id(info) != Some(&self.id));
        if is_missing(&info) || is_recreated {
            return Err(SinkError::lost(format!(
                "NATS stream {} was deleted or recreated and no longer holds topic {}",
                self.api.stream, self.id
            )));
        }
        let info = info?;
        *self.id_checked_at.lock().unwrap_or_else(PoisonError::into_inner) = Some(Instant::now());
        Ok(info)
    }

    /// Returns the lane of a frame, or `None` for a foreign message. A message is the SDK's if it has the header of a
    /// conditional publish, or a frame's checksum. A damaged frame still has that header, so it is reported rather than
    /// skipped.
    pub(super) fn lane_of(&self, message: &StoredMessage) -> Option<LaneName> {
        let lane = self.topic.parse_lane(&message.subject)?;
        (message.was_conditional || Frame::has_checksum(&message.payload)).then_some(lane)
    }

    pub(super) fn to_frame(&self, message: StoredMessage) -> Result<ReadFrame, SinkError> {
        match self.lane_of(&message) {
            Some(lane) => Ok((message.at, lane, message.payload)),
            None => placeholder_frame(message.at),
        }
    }

    /// Reads consecutive frames of all lanes. Stops before the first missing sequence.
    pub(super) async fn read_frames(&self, from: Position, max_bytes: usize) -> Result<Vec<ReadFrame>, SinkError> {
        let messages = self.api.read(from, &self.topic.wildcard_subject(), max_bytes).await?;
        if let Some(foreign) = messages.iter().find(|message| self.lane_of(message).is_none()) {
            tracing::warn!(
                subject = ?foreign.subject,
                sequence = %foreign.at,
                "skipping NATS messages that this SDK did not write"
            );
        }
        // The first message may lie after `from` only if the stream was trimmed up to it.
        let mut start = from;
        if messages.first().is_some_and(|message| message.at > from) {
            start = self.bounds().await?.first.max(from);
        }
        let mut frames = Vec::new();
        for (message, expected_sequence) in messages.into_iter().zip(start.as_u64()..) {
            if message.at.as_u64() != expected_sequence {
                break;
            }
            frames.push(self.to_frame(message)?);
        }
        Ok(frames)
    }

    /// Finds out why a replica returned no message for this position.
    ///
    /// Returns `None` if the position is trimmed, not written yet or not replicated yet. If it was purged inside the
    /// stream, returns a placeholder for an accepted gap, and otherwise a [`PurgedRange`] error.
    pub(super) async fn check_gap(&self, at: Position) -> Result<Option<ReadFrame>, SinkError> {
        let is_inside = async || self.bounds().await.map(|bounds| (bounds.first..bounds.next).contains(&at));
        if !is_inside().await? {
            return Ok(None);
        }
        // Only the leader responds to `MSG.GET`. If it has the message, the replica merely lags.
        match self.api.call_stream("MSG.GET", &json!({"seq": at})).await {
            Ok(_) => return Ok(None),
            Err(failure) if failure.has_code(MESSAGE_NOT_FOUND) => {}
            Err(failure) => return Err(failure.into()),
        }
        // A trim may have removed the message since the first check.
        if !is_inside().await? {
            return Ok(None);
        }
        if self.is_in_accepted_gap(at) {
            return placeholder_frame(at).map(Some);
        }
        let next_message = self.api.get(&json!({"seq": at, "next_by_subj": self.topic.wildcard_subject()})).await?;
        let log_end = self.bounds().await?.next;
        let gap_end = next_message.map_or(log_end, |message| message.at);
        let last = Position::new(gap_end.as_u64().saturating_sub(1));
        Err(SinkError::lost(PurgedRange { place: self.place().to_string(), first: at, last }))
    }

    /// Reads the frames of one lane. The caller detects gaps, since each frame names its predecessor.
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
            let own_frame = |message: StoredMessage| Some((message.at, self.lane_of(&message)?, message.payload));
            let mut frames: Vec<_> = messages.into_iter().filter_map(own_frame).collect();
            // If all messages were foreign, read the next batch.
            if let Some((at, _, frame)) = frames.first_mut() {
                // The trim of a full stream may have purged the earlier frames without appending a snapshot of the
                // lane's state. In that case, add the snapshot to this copy of the first frame (`reclaim.rs`).
                self.restore_snapshot(*at, frame).await?;
                return Ok(frames);
            }
        }
    }

    /// Returns the lane's last frame, or its last one before a position. Foreign messages are skipped.
    pub(super) async fn last_frame(
        &self,
        lane: &LaneName,
        mut before: Option<Position>,
    ) -> Result<Option<StoredMessage>, SinkError> {
        let subject = self.topic.subject(lane);
        loop {
            let request = match before.map(Position::as_u64) {
                None => json!({"last_by_subj": subject}),
                // Sequences start at 1, so nothing lies before these.
                Some(0 | 1) => return Ok(None),
                Some(before) => json!({"multi_last": [subject], "up_to_seq": before - 1}),
            };
            match self.api.get(&request).await? {
                Some(foreign) if self.lane_of(&foreign).is_none() => before = Some(foreign.at),
                found => return Ok(found),
            }
        }
    }
}
