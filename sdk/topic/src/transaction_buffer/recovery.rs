//! Brings a transaction buffer's *view*, its cached state of its lane, up to date with the log. This *refresh* runs at
//! the start, after a conflict, after a lost response, or when a request needs it.
//!
//! A *lane* is the frames (atomically appended batches) of one client or named consumer, and its last frame is its
//! *head*. Each frame points to the lane's previous frame (`after`), and to its newest *snapshot* (`checkpoint`), an
//! item that stores the lane's state. An append succeeds only if the head is still the frame's `after`.
//!
//! 1. Read the log's bounds and the lane's head. Fail if the log has lost a frame that the buffer has seen.
//! 2. Replay the frames up to the head. A new buffer starts at the lane's newest snapshot, and any other buffer at the
//!    last frame that it has seen. If a *trim* (the removal of the log's beginning) has removed frames in between,
//!    discard the view and start again.
//! 3. Resolve the *frame in flight*: the buffer's own frame whose append is unconfirmed, if there is one. If the replay
//!    found it, it was appended. If another frame took its place, its requests are validated again. Otherwise it is
//!    resent unchanged.
//!
//! `Resume::Later` makes the caller back off before the next command.

use bytes::Bytes;

use super::{
    Buffer, Phase,
    lane_view::LaneView,
    log_command::Resume,
    next_frame::QueuedRequest,
    request::{LaneRequest, LaneResponse, Rejection},
};
use crate::frame::{Damaged, Frame, Position};

/// How a frame that was read relates to the buffer's view.
enum FrameContinuity {
    /// The frame is the next one to apply.
    Next,
    /// The view already includes the frame.
    Known,
    /// A trim has removed frames between the view's head and this frame.
    Gap,
}

impl Buffer {
    /// Handles the log's bounds and the lane's head (step 1), and starts a replay if the view lacks frames.
    pub(super) fn handle_lane_head(
        &mut self,
        log_start: Position,
        log_end: Position,
        head: Option<(Position, Bytes)>,
    ) -> Result<Resume, Damaged> {
        self.log_end = log_end;
        // `known_at` and `known_id` identify the newest frame in the view.
        let Some((known_at, known_id)) = self.lane.head else { return self.start_first_replay(log_start, head) };
        // The log ends before that frame, so it has lost the frame.
        if log_end <= known_at {
            return Err(Damaged::rollback(known_at));
        }
        // A trim has removed that frame, and possibly later ones that the buffer has not read.
        if log_start > known_at {
            self.reset_after_trim();
            return Ok(Resume::Now);
        }
        match head {
            Some((at, _)) if at > known_at => {
                // The replay includes the known frame, to verify that the log still holds it.
                self.phase = Phase::Replaying { from: known_at, until: at };
                Ok(Resume::Now)
            }
            // The lane has not grown. Another frame id at this position means that the log was rolled back and
            // rewritten.
            Some((at, bytes)) if at == known_at => {
                let frame = Frame::decode(&bytes).map_err(|damaged| damaged.at(at))?;
                if frame.id == known_id { Ok(self.finish_refresh()) } else { Err(Damaged::rollback(known_at)) }
            }
            // The response is older than the view, so it came from a lagging replica.
            _ => Ok(Resume::Later),
        }
    }

    /// Starts to load a lane of which the view has no frame.
    ///
    /// The replay normally starts at the newest snapshot. But if the buffer has seen the lane empty, it may have begun
    /// transactions since. It must not miss a marker that aborts one of them, so the replay then starts at the
    /// beginning of the log.
    fn start_first_replay(&mut self, log_start: Position, head: Option<(Position, Bytes)>) -> Result<Resume, Damaged> {
        let Some((at, bytes)) = head else {
            self.was_seen_empty = true;
            return Ok(self.finish_refresh());
        };
        let frame = Frame::decode(&bytes).map_err(|damaged| damaged.at(at))?;
        if self.can_load_snapshot_from(&frame) {
            self.lane.apply_frame(at, &frame, bytes.len());
            return Ok(self.finish_refresh());
        }
        let from = match frame.checkpoint {
            Some(snapshot_at) if !self.was_seen_empty => snapshot_at,
            _ => log_start,
        };
        self.phase = Phase::Replaying { from, until: at };
        Ok(Resume::Now)
    }

    /// Returns whether an empty view may start at this frame, and skip the lane's earlier frames.
    fn can_load_snapshot_from(&self, frame: &Frame) -> bool {
        frame.leading_snapshot().is_some() && !self.was_seen_empty
    }

    /// Marks the view as up to date, and resolves a frame in flight that the replay did not find (step 3).
    fn finish_refresh(&mut self) -> Resume {
        self.phase = Phase::Ready;
        self.last_completed_refresh = self.refreshes_started;
        match self.in_flight.take() {
            // The earlier attempt may still arrive. The retry has the same condition, so at most one of them succeeds.
            Some(in_flight) if in_flight.after == self.lane.head_position() => {
                self.in_flight = Some(in_flight);
                Resume::Later
            }
            // Another frame has taken its place, so this frame can never be appended.
            Some(in_flight) => {
                for queued in in_flight.requests.into_iter().rev() {
                    self.queue.push_front(queued);
                }
                Resume::Now
            }
            // The next request is a commit whose prepare record the view still lacks, so it needs another refresh. Back
            // off, so that a lagging replica can catch up.
            None if self.queue.front().is_some_and(|queued| self.is_prepared_after_lane_head(queued)) => Resume::Later,
            None => Resume::Now,
        }
    }

    /// Returns whether the request is a commit whose prepare record is later than every frame in the view.
    fn is_prepared_after_lane_head(&self, queued: &QueuedRequest) -> bool {
        let LaneRequest::Commit(_, staged) = &queued.request else { return false };
        Some(staged.prepared.at) > self.lane.head_position()
    }

    /// Handles the frames of one read: replays them (step 2), or passes them to the search for a marker.
    pub(super) fn handle_frames(&mut self, frames: &[(Position, Bytes)]) -> Result<Resume, Damaged> {
        let until = match self.phase {
            Phase::Replaying { until, .. } => until,
            Phase::SearchingMarker(_) => return self.search_for_marker(frames),
            Phase::Stale | Phase::Ready => return Ok(Resume::Now),
        };
        if frames.is_empty() {
            // The replica lags, or a trim has removed the frames. Step 1 detects the trim.
            self.phase = Phase::Stale;
            return Ok(Resume::Later);
        }
        for (at, bytes) in frames {
            let frame = Frame::decode(bytes).map_err(|damaged| damaged.at(*at))?;
            match self.classify_frame(*at, &frame)? {
                FrameContinuity::Known => {}
                FrameContinuity::Gap => {
                    self.reset_after_trim();
                    return Ok(Resume::Later);
                }
                // This is the buffer's own frame: the append succeeded, but its response was lost.
                FrameContinuity::Next if self.in_flight.as_ref().is_some_and(|in_flight| in_flight.id == frame.id) => {
                    self.complete_append(*at)
                }
                FrameContinuity::Next => self.lane.apply_frame(*at, &frame, bytes.len()),
            }
        }
        let head = self.lane.head_position().unwrap_or_default();
        if head >= until {
            return Ok(self.finish_refresh());
        }
        self.phase = Phase::Replaying { from: head.next(), until };
        Ok(Resume::Now)
    }

    /// Determines how a frame relates to the view. Fails if the frame contradicts the view.
    fn classify_frame(&self, at: Position, frame: &Frame) -> Result<FrameContinuity, Damaged> {
        let Some((known, known_id)) = self.lane.head else {
            // An empty view must start at the lane's first frame or at a snapshot.
            let can_start_here = frame.after.is_none() || self.can_load_snapshot_from(frame);
            return Ok(if can_start_here { FrameContinuity::Next } else { FrameContinuity::Gap });
        };
        if at <= known {
            return if frame.id == known_id { Ok(FrameContinuity::Known) } else { Err(Damaged::rollback(known)) };
        }
        // The frame is new. Its predecessor must be the view's newest frame, or a later one that was trimmed. An
        // earlier predecessor means that the log ignored the condition of an append.
        match frame.after {
            Some(after) if after == known => Ok(FrameContinuity::Next),
            Some(after) if after > known => Ok(FrameContinuity::Gap),
            _ => Err(Damaged::new(format!("it does not follow {known}: the log does not append on condition")).at(at)),
        }
    }

    /// Discards the view after a trim has removed frames that the buffer had not read, so that the lane is reloaded.
    ///
    /// Those frames may have held commit or abort markers. The buffer therefore forgets the transactions that were
    /// begun through it, and rejects their further messages.
    fn reset_after_trim(&mut self) {
        self.lane = LaneView::default();
        self.was_seen_empty = false;
        self.phase = Phase::Stale;
        let Some(in_flight) = self.in_flight.take() else { return };
        for queued in in_flight.requests.into_iter().rev() {
            // The frame may have been appended and trimmed. Messages without a transaction (`Plain`) would be
            // duplicated by a retry, so they fail. Other requests are safe to validate again.
            if matches!(queued.request, LaneRequest::Plain(_)) {
                self.responses.push((queued.id, LaneResponse::Refused(Rejection::Unknown)));
            } else {
                self.queue.push_front(QueuedRequest { searched_to: None, ..queued });
            }
        }
    }
}
