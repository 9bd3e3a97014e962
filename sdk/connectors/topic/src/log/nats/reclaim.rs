//! Frees space in a topic's NATS stream that is too full to be trimmed.
//!
//! An ordinary trim purges all frames before a position, the *cut*. It first appends a snapshot of each lane's state,
//! so that the lane can be loaded without the purged frames. A full stream rejects those appends, and also the
//! consumers' progress.
//!
//! A full stream still accepts *notes*: small records in JetStream consumer metadata (`notes.rs`). So when a trim fails
//! for lack of space, `Topic::trim` frees some in these steps:
//!
//! 1. Load each lane, and apply the progress that consumers have stored in notes.
//! 2. Compute the cut as an ordinary trim does, but without appending.
//! 3. For each client's lane, store a [`Note::Base`] in place of the snapshot, and then purge the lane's frames before
//!    the cut. The last of them stays, because it may be the lane's last frame, on which the next append is
//!    conditional.
//! 4. Retry the ordinary trim, which now has space. It first appends the progress from the notes to the lanes.

use std::{collections::BTreeMap, time::Duration};

use bytes::Bytes;
use ratified_runtime::SinkError;
use ratified_topic_core::{
    Consumed, Frame, FrameId, Item, LaneName, LaneRequest, LaneResponse, LaneState, Position, Rejection, Trim, TrimStep,
};
use serde_json::json;
use uuid::Uuid;

use super::{NatsLog, claims::ClaimLane, notes::Note};
use crate::{
    damage::{damage_error, decode_frame},
    log::{AppendError, Log as _},
};

const READ_BYTES: usize = 1024 * 1024;

#[derive(Default)]
struct LoadedLane {
    head: Option<Position>,
    state: LaneState,
}

fn stream_changed_error() -> SinkError {
    SinkError::indeterminate("the stream changed during the trim; retry it")
}

/// Builds a frame with a consumer's progress. `after` and `snapshot` locate the lane's last frame and newest snapshot.
fn progress_frame(after: Option<Position>, snapshot: Option<Position>, consumed: Consumed) -> Frame {
    let item = if let Consumed::UpTo(position) = consumed { Item::Progress(position) } else { Item::Unregister };
    Frame { id: FrameId { writer: Uuid::new_v4(), counter: 0 }, after, previous_snapshot: snapshot, items: vec![item] }
}

impl NatsLog {
    /// Performs steps 1 to 3. `keep_from` is the caller's upper limit for the cut.
    pub(super) async fn purge_lanes(&self, keep_from: Option<Position>) -> Result<(), SinkError> {
        let end = self.bounds().await?.next;
        // Step 1. Another trim may move progress from a note to its lane meanwhile: it appends first, and then deletes
        // the note. Listing the notes before loading the lanes therefore finds that progress in at least one place.
        let notes = self.list_notes().await?;
        let mut lanes = BTreeMap::new();
        for name in self.lanes().await? {
            lanes.insert(name.clone(), self.load_lane(&name).await?);
        }
        for note in notes {
            let Note::Progress { consumer, head, consumed } = note else { continue };
            let lane = lanes.entry(LaneName::Consumer(consumer)).or_default();
            // If the lane has grown since the note was stored, it has newer progress.
            if lane.head == head {
                // This frame is never appended. It only updates the copy of the lane's state in memory.
                lane.state.apply_frame(end, &progress_frame(head, None, consumed));
            }
        }
        // With neither `keep_from` nor a consumer's progress, nothing says which frames may be purged.
        let has_named_consumer = lanes.values().any(|lane| matches!(lane.state.consumed(), Consumed::UpTo(_)));
        if keep_from.is_none() && !has_named_consumer {
            return Err(crate::trim::no_retention_limit_error());
        }
        // Step 2. Any cut is safe for a reader's check for a replaced log. That check fetches the last frame that the
        // reader has read, which may lie just before the cut, and step 3 keeps each lane's last frame before the cut.
        let cut = self.find_cut(&lanes, keep_from.unwrap_or(end).min(end)).await?;
        // Step 3. The note comes before the purge, so that the lane can be loaded even if the process dies between
        // them. It keeps the lane's fence: the epoch below which the client's writers are rejected.
        for (name, lane) in &lanes {
            let (LaneName::Client(_), Some(head)) = (name, lane.head) else { continue };
            let Some(base) = self.last_frame(name, Some(cut.min(head.next()))).await? else { continue };
            self.write_note(&Note::Base { at: base.at, fence: lane.state.fence() }).await?;
            // Nothing precedes position 1, and some releases of NATS take that `seq` to mean all messages.
            if base.at.as_u64() > 1 {
                self.api.call_stream("PURGE", &json!({"filter": base.subject, "seq": base.at})).await?;
            }
        }
        // Also purge superseded values from the lanes that hold the jobs' key-value records (`claims.rs`).
        for claims in ClaimLane::list_all(self).await? {
            claims.purge_unused(cut).await?;
        }
        Ok(())
    }

    /// Computes the cut of a trim without appending. Each proposed cut is checked against the lanes that step 1 loaded.
    async fn find_cut(
        &self,
        lanes: &BTreeMap<LaneName, LoadedLane>,
        keep_from: Position,
    ) -> Result<Position, SinkError> {
        let mut trim = Trim::new(lanes.keys().cloned(), keep_from);
        loop {
            match trim.step() {
                TrimStep::Send(name, request) => {
                    let (Some(lane), LaneRequest::Trim(below)) = (lanes.get(&name), request) else {
                        return Err(stream_changed_error());
                    };
                    let response = match lane.state.needed_from() {
                        Some(needed) if needed < below => LaneResponse::Rejected(Rejection::NeededFrom(needed)),
                        _ => LaneResponse::Trimmable(lane.head.unwrap_or_default()),
                    };
                    trim.handle_response(&response);
                }
                TrimStep::Read(from) => {
                    let frames = self.read(from, None, READ_BYTES, Duration::from_secs(1)).await?;
                    if frames.is_empty() {
                        return Err(stream_changed_error());
                    }
                    trim.read(&frames).map_err(damage_error)?;
                }
                TrimStep::Done(below) => return Ok(below),
            }
        }
    }

    async fn head_and_snapshot(&self, name: &LaneName) -> Result<(Option<Position>, Option<Position>), SinkError> {
        let Some((at, bytes)) = self.last(name).await? else { return Ok((None, None)) };
        let frame = decode_frame(&bytes, at)?;
        let snapshot = if frame.leading_snapshot().is_some() { Some(at) } else { frame.previous_snapshot };
        Ok((Some(at), snapshot))
    }

    /// Replays a lane from its newest snapshot, or from its start if it has none.
    async fn load_lane(&self, name: &LaneName) -> Result<LoadedLane, SinkError> {
        let (head, snapshot) = self.head_and_snapshot(name).await?;
        let mut lane = LoadedLane::default();
        while lane.head < head {
            let from = lane.head.map(Position::next).or(snapshot).unwrap_or_default();
            let frames = self.read_lane_frames(name, from, READ_BYTES).await?;
            if frames.is_empty() {
                return Err(stream_changed_error());
            }
            for (at, _, bytes) in frames {
                let frame = decode_frame(&bytes, at)?;
                // The replay may begin with a snapshot. Any other frame must directly follow the previous one.
                match frame.leading_snapshot() {
                    Some(state) if lane.head.is_none() => lane.state = state.clone(),
                    _ if frame.after != lane.head => return Err(stream_changed_error()),
                    _ => {}
                }
                lane.state.apply_frame(at, &frame);
                lane.head = Some(at);
            }
        }
        Ok(lane)
    }

    /// Makes a lane loadable after step 3. `read.rs` calls this with the first frame that a read of a lane returns. If
    /// the frames before it were purged, this builds a snapshot from the [`Note::Base`] and inserts it into the
    /// caller's copy of the frame. The stream does not change.
    pub(super) async fn restore_snapshot(&self, position: Position, bytes: &mut Bytes) -> Result<(), SinkError> {
        let Ok(mut frame) = Frame::decode(bytes) else { return Ok(()) };
        // Nothing is needed if the frame is the lane's first, has its own snapshot, or still has its predecessor.
        let Some(previous) = frame.after.filter(|_| frame.leading_snapshot().is_none()) else { return Ok(()) };
        if self.api.get(&json!({"seq": previous})).await?.is_some() {
            return Ok(());
        }
        for note in self.list_notes().await? {
            if let Note::Base { at, fence } = note
                && at == position
            {
                frame.items.insert(0, Item::Snapshot(LaneState::after_trim(at, fence)));
                *bytes = frame.encode();
            }
        }
        Ok(())
    }

    /// Appends the progress in each [`Note::Progress`] to its consumer's lane, and deletes the note.
    pub(super) async fn append_deferred_progress(&self) -> Result<(), SinkError> {
        for note in self.list_notes().await? {
            let Note::Progress { consumer, head, consumed } = &note else { continue };
            let lane = LaneName::Consumer(consumer.clone());
            let (current_head, snapshot) = self.head_and_snapshot(&lane).await?;
            // The lane seems to end earlier than when the note was written, so the replica that responded lags.
            if current_head < *head {
                return Err(stream_changed_error());
            }
            match self.append(&lane, *head, progress_frame(*head, snapshot, *consumed).encode()).await {
                // After a conflict the lane has newer progress.
                Ok(_) | Err(AppendError::Conflict) => self.delete_note(&note).await?,
                Err(AppendError::Failed(error) | AppendError::Unknown(error)) => return Err(error),
            }
        }
        Ok(())
    }
}
