//! Brings a transaction buffer up to date with the log. This *refresh* runs at the start, after an append that
//! conflicted or got no response, and when a request needs current state.
//!
//! 1. Read the log's bounds and the lane's last frame, its *head*. Fail if the log has lost a frame of the view.
//! 2. Replay the frames that the view lacks, up to the head. If some of them were deleted by a *trim*, which removes
//!    the oldest part of the log, discard the view and start again.
//! 3. Resolve the buffer's own unconfirmed append (`in_flight`), if there is one. If the replay found its frame, it
//!    succeeded. If another frame took its place, its requests are validated again. Otherwise it is resent unchanged.

use bytes::Bytes;

use super::{
    Buffer, Phase,
    lane_view::LaneView,
    log_command::Resume,
    next_frame::QueuedRequest,
    request::{LaneRequest, LaneResponse, Rejection},
};
use crate::frame::{Damaged, Frame, Position};

enum FrameContinuity {
    Next,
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
    /// The replay normally skips to the newest *snapshot*, an item that stores the lane's state. That is unsafe if the
    /// buffer has seen the lane empty, because it may have begun a transaction since. Another process may have aborted
    /// that transaction, and a snapshot does not list aborted transactions. The buffer would then keep writing to it.
    /// So in that case the replay starts at the beginning of the log, and finds the abort marker.
    fn start_first_replay(&mut self, log_start: Position, head: Option<(Position, Bytes)>) -> Result<Resume, Damaged> {
        let Some((at, bytes)) = head else {
            self.was_seen_empty = true;
            return Ok(self.finish_refresh());
        };
        let frame = Frame::decode(&bytes).map_err(|damaged| damaged.at(at))?;
        // The head itself begins with a snapshot, so no other frame is needed.
        if self.can_load_snapshot_from(&frame) {
            self.lane.apply_frame(at, &frame, bytes.len());
            return Ok(self.finish_refresh());
        }
        let from = match frame.previous_snapshot {
            Some(snapshot_at) if !self.was_seen_empty => snapshot_at,
            _ => log_start,
        };
        self.phase = Phase::Replaying { from, until: at };
        Ok(Resume::Now)
    }

    fn can_load_snapshot_from(&self, frame: &Frame) -> bool {
        frame.leading_snapshot().is_some() && !self.was_seen_empty
    }

    /// Marks the view as up to date, and resolves a frame in flight that the replay did not find (step 3).
    fn finish_refresh(&mut self) -> Resume {
        self.phase = Phase::Ready;
        self.last_completed_refresh = self.refreshes_started;
        match self.in_flight.take() {
            // An append succeeds only if the head is at its `after`, and the head is still there. So resend the frame.
            // The earlier attempt may still arrive, but both have the same condition, so at most one succeeds.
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
            // The next request commits a transaction that was prepared in a frame that the view still lacks. The
            // refresh may have read a lagging replica, so back off before the next one.
            None if self.queue.front().is_some_and(|queued| self.is_prepared_after_lane_head(queued)) => Resume::Later,
            None => Resume::Now,
        }
    }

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

    fn classify_frame(&self, at: Position, frame: &Frame) -> Result<FrameContinuity, Damaged> {
        let Some((known, known_id)) = self.lane.head else {
            // `after` is the position of the lane's previous frame, so only the lane's first frame has none. An empty
            // view must start at that frame or at a snapshot.
            let can_start_here = frame.after.is_none() || self.can_load_snapshot_from(frame);
            return Ok(if can_start_here { FrameContinuity::Next } else { FrameContinuity::Gap });
        };
        // The replay starts at the view's newest frame. If the log now has another frame there, it was rolled back.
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
            // The unconfirmed frame may have been appended and then trimmed. If so, retrying messages without a
            // transaction (`Plain`) would duplicate them, so their result is reported as unknown. Other requests are
            // safe to validate again: they are idempotent, or are rejected because their transaction is forgotten.
            if matches!(queued.request, LaneRequest::Plain(_)) {
                self.responses.push((queued.id, LaneResponse::Rejected(Rejection::Unknown)));
            } else {
                self.queue.push_front(QueuedRequest { searched_to: None, ..queued });
            }
        }
    }
}
