//! Brings the buffer's view of its lane up to date: at the start, after a conflict and after a lost response.
//!
//! A new buffer replays the lane from its newest snapshot. Later it reads only the frames that it has not seen.

use bytes::Bytes;

use super::{
    Buffer, Phase,
    lane_view::LaneView,
    log_command::Resume,
    next_frame::QueuedRequest,
    request::{LaneRequest, LaneResponse, Rejection},
};
use crate::frame::{Damaged, Frame, Position};

/// How a frame stands to what was read of its lane.
enum FrameContinuity {
    /// It is the next one.
    Next,
    /// It was read.
    Known,
    /// What was between was trimmed meanwhile.
    Gap,
}

impl Buffer {
    pub(super) fn handle_lane_head(
        &mut self,
        first: Position,
        next: Position,
        last: Option<(Position, Bytes)>,
    ) -> Result<Resume, Damaged> {
        self.log_end = next;
        let Some((known, id)) = self.lane.head else { return self.start_replay(first, last) };
        if next <= known {
            return Err(Damaged::rollback(known));
        }
        if first > known {
            self.reset_after_trim();
            return Ok(Resume::Now);
        }
        match last {
            Some((at, _)) if at > known => {
                self.phase = Phase::Replaying { from: known, until: at };
                Ok(Resume::Now)
            }
            Some((at, bytes)) if at == known => {
                let found = Frame::decode(&bytes).map_err(|damaged| damaged.at(at))?;
                if found.id == id { Ok(self.finish_refresh()) } else { Err(Damaged::rollback(known)) }
            }
            _ => Ok(Resume::Later),
        }
    }

    /// Begins to read a lane of which nothing was read: from its newest checkpoint, unless something was decided when it was
    /// empty.
    fn start_replay(&mut self, first: Position, last: Option<(Position, Bytes)>) -> Result<Resume, Damaged> {
        let Some((at, bytes)) = last else {
            self.was_seen_empty = true;
            return Ok(self.finish_refresh());
        };
        let frame = Frame::decode(&bytes).map_err(|damaged| damaged.at(at))?;
        if frame.leading_snapshot().is_some() && !self.was_seen_empty {
            self.lane.apply_frame(at, &frame, bytes.len());
            return Ok(self.finish_refresh());
        }
        let from = frame.checkpoint.filter(|_| !self.was_seen_empty).unwrap_or(first);
        self.phase = Phase::Replaying { from, until: at };
        Ok(Resume::Now)
    }

    /// Everything was read that was to be seen. A frame that has not landed by now never will if something else stands where it
    /// belongs; else it is sent again as it is, so that it lands once at most.
    fn finish_refresh(&mut self) -> Resume {
        self.phase = Phase::Ready;
        self.last_completed_refresh = self.refreshes_started;
        match self.in_flight.take() {
            Some(sent) if sent.after == self.lane.head_position() => {
                self.in_flight = Some(sent);
                Resume::Later
            }
            Some(sent) => {
                sent.requests.into_iter().rev().for_each(|asked| self.queue.push_front(asked));
                Resume::Now
            }
            None if self.queue.front().is_some_and(|asked| self.is_prepared_after_lane_head(asked)) => Resume::Later,
            None => Resume::Now,
        }
    }

    /// It was prepared behind everything that is to be seen of the lane.
    fn is_prepared_after_lane_head(&self, asked: &QueuedRequest) -> bool {
        matches!(&asked.request, LaneRequest::Commit(_, staged) if Some(staged.prepared.at) > self.lane.head_position())
    }

    pub(super) fn handle_frames(&mut self, frames: &[(Position, Bytes)]) -> Result<Resume, Damaged> {
        let until = match self.phase {
            Phase::Replaying { until, .. } => until,
            Phase::SearchingMarker(_) => return self.search_for_marker(frames),
            Phase::Stale | Phase::Ready => return Ok(Resume::Now),
        };
        if frames.is_empty() {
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
                FrameContinuity::Next if self.in_flight.as_ref().is_some_and(|sent| sent.id == frame.id) => {
                    self.complete_append(*at)
                }
                FrameContinuity::Next => self.lane.apply_frame(*at, &frame, bytes.len()),
            }
        }
        let last = self.lane.head_position().unwrap_or_default();
        if last >= until {
            return Ok(self.finish_refresh());
        }
        self.phase = Phase::Replaying { from: last.next(), until };
        Ok(Resume::Now)
    }

    /// How a frame stands to what was read. Nothing was: then it must be the lane's first one, or say what was before it.
    fn classify_frame(&self, at: Position, frame: &Frame) -> Result<FrameContinuity, Damaged> {
        let Some((known, id)) = self.lane.head else {
            let says_all = frame.leading_snapshot().is_some() && !self.was_seen_empty;
            return Ok(if frame.after.is_none() || says_all { FrameContinuity::Next } else { FrameContinuity::Gap });
        };
        if at <= known {
            return if frame.id == id { Ok(FrameContinuity::Known) } else { Err(Damaged::rollback(known)) };
        }
        match frame.after {
            Some(after) if after == known => Ok(FrameContinuity::Next),
            Some(after) if after > known => Ok(FrameContinuity::Gap),
            _ => Err(Damaged::new(format!("it does not follow {known}: the log does not append on condition")).at(at)),
        }
    }

    /// What was known was trimmed away, with outcomes that nobody here has read: everything is read anew, and whoever writes a
    /// transaction must stop.
    fn reset_after_trim(&mut self) {
        self.lane = LaneView::default();
        self.was_seen_empty = false;
        self.phase = Phase::Stale;
        for asked in self.in_flight.take().into_iter().flat_map(|sent| sent.requests).rev() {
            if matches!(asked.request, LaneRequest::Plain(_)) {
                self.responses.push((asked.id, LaneResponse::Refused(Rejection::Unknown)));
            } else {
                self.queue.push_front(QueuedRequest { searched_to: None, ..asked });
            }
        }
    }
}
