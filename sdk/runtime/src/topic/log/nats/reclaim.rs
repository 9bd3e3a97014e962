//! Trimming a stream that accepts no more messages.
//!
//! A trim appends a checkpoint to every lane before it purges. To free space for those, each client's lane is first purged
//! up to its last frame before the cut. That frame keeps conditional appends safe, and a [`Note::Base`] stands in for the
//! checkpoint, so the lane can be loaded even if the process dies in between.

use std::{collections::BTreeMap, time::Duration};

use bytes::Bytes;
use ratified_topic::{
    Consumed, Frame, LaneName, LaneRequest, LaneResponse, LaneState, Position, Rejection, Trim, TrimStep,
    frame::{FrameId, Item},
};
use serde_json::json;
use uuid::Uuid;

use super::{NatsLog, claims::ClaimLane, notes::Note};
use crate::{
    error::SinkError,
    topic::log::{AppendError, Log as _},
};

const READ_BYTES: usize = 1024 * 1024;

#[derive(Default)]
struct Lane {
    head: Option<Position>,
    state: LaneState,
}

fn changed() -> SinkError {
    SinkError::indeterminate("the stream changed during the trim; retry it")
}

fn progress_frame(after: Option<Position>, checkpoint: Option<Position>, consumed: Consumed) -> Frame {
    let item = if let Consumed::UpTo(position) = consumed { Item::Seen(position) } else { Item::Gone };
    Frame { id: FrameId { writer: Uuid::new_v4(), counter: 0 }, after, checkpoint, items: vec![item] }
}

impl NatsLog {
    pub(super) async fn purge_lanes(&self, keep_from: Option<Position>) -> Result<(), SinkError> {
        let end = self.bounds().await?.next;
        // Notes first: one that is missing here has reached its lane by the time that is read.
        let notes = self.list_notes().await?;
        let mut lanes = BTreeMap::new();
        for name in self.lanes().await? {
            lanes.insert(name.clone(), self.load(&name).await?);
        }
        for note in notes {
            let Note::Progress { consumer, head, consumed } = note else { continue };
            let lane = lanes.entry(LaneName::Consumer(consumer)).or_default();
            if lane.head == head {
                lane.state.apply_frame(end, &progress_frame(head, None, consumed));
            }
        }
        if keep_from.is_none() && !lanes.values().any(|lane| matches!(lane.state.consumed(), Consumed::UpTo(_))) {
            return Err(crate::topic::trim::no_retention_limit_error());
        }
        // The frame before the cut is the anchor of the slowest reader. It survives as the last one of its lane.
        let cut = self.find_cut(&lanes, keep_from.unwrap_or(end).min(end)).await?;
        for (name, lane) in &lanes {
            let (LaneName::Client(_), Some(head)) = (name, lane.head) else { continue };
            let Some(base) = self.last_frame(name, Some(cut.min(head.next()))).await? else { continue };
            self.write_note(&Note::Base { at: base.at, fence: lane.state.fence() }).await?;
            self.api.call_stream("PURGE", &json!({"filter": base.subject, "seq": base.at})).await?;
        }
        for claims in ClaimLane::list_all(self).await? {
            claims.purge_unused(cut).await?;
        }
        Ok(())
    }

    /// Applies the rules of a trim without writing.
    async fn find_cut(&self, lanes: &BTreeMap<LaneName, Lane>, keep_from: Position) -> Result<Position, SinkError> {
        let mut trim = Trim::new(lanes.keys().cloned(), keep_from);
        loop {
            match trim.step() {
                TrimStep::Ask(name, intent) => {
                    let (Some(lane), LaneRequest::Trim(below)) = (lanes.get(&name), intent) else {
                        return Err(changed());
                    };
                    trim.handle_response(&match lane.state.needed_from() {
                        Some(needed) if needed < below => LaneResponse::Refused(Rejection::NeededFrom(needed)),
                        _ => LaneResponse::Trimmable(lane.head.unwrap_or_default()),
                    });
                }
                TrimStep::Read(from) => match self.read(from, None, READ_BYTES, Duration::from_secs(1)).await? {
                    frames if frames.is_empty() => return Err(changed()),
                    frames => trim.read(&frames)?,
                },
                TrimStep::Cut(below) => return Ok(below),
            }
        }
    }

    /// The positions of a lane's last frame and newest checkpoint.
    async fn head(&self, name: &LaneName) -> Result<(Option<Position>, Option<Position>), SinkError> {
        let Some((at, bytes)) = self.last(name).await? else { return Ok((None, None)) };
        let frame = Frame::decode(&bytes).map_err(|damaged| damaged.at(at))?;
        Ok((Some(at), frame.leading_snapshot().map(|_| at).or(frame.checkpoint)))
    }

    async fn load(&self, name: &LaneName) -> Result<Lane, SinkError> {
        let ((head, checkpoint), mut lane) = (self.head(name).await?, Lane::default());
        while lane.head < head {
            let from = lane.head.map(Position::next).or(checkpoint).unwrap_or_default();
            let frames = self.read_lane_frames(name, from, READ_BYTES).await?;
            if frames.is_empty() {
                return Err(changed());
            }
            for (at, _, bytes) in frames {
                let frame = Frame::decode(&bytes).map_err(|damaged| damaged.at(at))?;
                match frame.leading_snapshot() {
                    Some(state) if lane.head.is_none() => lane.state = state.clone(),
                    _ if frame.after != lane.head => return Err(changed()),
                    _ => {}
                }
                lane.state.apply_frame(at, &frame);
                lane.head = Some(at);
            }
        }
        Ok(lane)
    }

    /// Adds the checkpoint to a frame that has become the first of its lane.
    pub(super) async fn restore_snapshot(&self, position: Position, bytes: &mut Bytes) -> Result<(), SinkError> {
        let Ok(mut frame) = Frame::decode(bytes) else { return Ok(()) };
        let Some(previous) = frame.after.filter(|_| frame.leading_snapshot().is_none()) else { return Ok(()) };
        if self.api.get(&json!({"seq": previous})).await?.is_some() {
            return Ok(());
        }
        for note in self.list_notes().await? {
            if let Note::Base { at, fence } = note
                && at == position
            {
                frame.items.insert(0, Item::Checkpoint(LaneState::after_trim(at, fence)));
                *bytes = frame.encode();
            }
        }
        Ok(())
    }

    pub(super) async fn append_deferred_progress(&self) -> Result<(), SinkError> {
        for note in self.list_notes().await? {
            let Note::Progress { consumer, head, consumed } = &note else { continue };
            let lane = LaneName::Consumer(consumer.clone());
            let (found, checkpoint) = self.head(&lane).await?;
            if found < *head {
                return Err(changed());
            }
            match self.append(&lane, *head, progress_frame(*head, checkpoint, *consumed).encode()).await {
                // After a conflict the lane has newer progress.
                Ok(_) | Err(AppendError::Conflict) => self.delete_note(&note).await?,
                Err(AppendError::Failed(error) | AppendError::Unknown(error)) => return Err(error),
            }
        }
        Ok(())
    }
}
