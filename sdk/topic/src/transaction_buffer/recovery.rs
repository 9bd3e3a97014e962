//! Brings the buffer's view of its lane up to date: at the start, after a conflict and after a lost response.
//!
//! A new buffer replays the lane from its newest snapshot. Later it reads only the frames that it has not seen.

use bytes::Bytes;

use super::{
    Buffer, Phase,
    lane_view::Lane,
    log_command::Pace,
    next_frame::Asked,
    request::{Intent, Refusal, Settled},
};
use crate::frame::{Damaged, Frame, Position};

/// How a frame stands to what was read of its lane.
enum Follows {
    /// It is the next one.
    Next,
    /// It was read.
    Known,
    /// What was between was trimmed meanwhile.
    Gap,
}

impl Buffer {
    pub(super) fn take_look(
        &mut self,
        first: Position,
        next: Position,
        last: Option<(Position, Bytes)>,
    ) -> Result<Pace, Damaged> {
        self.next = next;
        let Some((known, id)) = self.lane.last else { return self.begin(first, last) };
        if next <= known {
            return Err(Damaged::rollback(known));
        }
        if first > known {
            self.forget();
            return Ok(Pace::Now);
        }
        match last {
            Some((at, _)) if at > known => {
                self.phase = Phase::Reading { from: known, until: at };
                Ok(Pace::Now)
            }
            Some((at, bytes)) if at == known => {
                let found = Frame::decode(&bytes).map_err(|damaged| damaged.at(at))?;
                if found.id == id { Ok(self.rest()) } else { Err(Damaged::rollback(known)) }
            }
            _ => Ok(Pace::Later),
        }
    }

    /// Begins to read a lane of which nothing was read: from its newest checkpoint, unless something was decided when it was
    /// empty.
    fn begin(&mut self, first: Position, last: Option<(Position, Bytes)>) -> Result<Pace, Damaged> {
        let Some((at, bytes)) = last else {
            self.was_empty = true;
            return Ok(self.rest());
        };
        let frame = Frame::decode(&bytes).map_err(|damaged| damaged.at(at))?;
        if frame.leading_checkpoint().is_some() && !self.was_empty {
            self.lane.read(at, &frame, bytes.len());
            return Ok(self.rest());
        }
        let from = frame.checkpoint.filter(|_| !self.was_empty).unwrap_or(first);
        self.phase = Phase::Reading { from, until: at };
        Ok(Pace::Now)
    }

    /// Everything was read that was to be seen. A frame that has not landed by now never will if something else stands where it
    /// belongs; else it is sent again as it is, so that it lands once at most.
    fn rest(&mut self) -> Pace {
        self.phase = Phase::Ready;
        self.looked = self.looks;
        match self.sent.take() {
            Some(sent) if sent.after == self.lane.last() => {
                self.sent = Some(sent);
                Pace::Later
            }
            Some(sent) => {
                sent.asked.into_iter().rev().for_each(|asked| self.queue.push_front(asked));
                Pace::Now
            }
            None if self.queue.front().is_some_and(|asked| self.is_out_of_sight(asked)) => Pace::Later,
            None => Pace::Now,
        }
    }

    /// It was prepared behind everything that is to be seen of the lane.
    fn is_out_of_sight(&self, asked: &Asked) -> bool {
        matches!(&asked.intent, Intent::Commit(_, staged) if Some(staged.prepared.at) > self.lane.last())
    }

    pub(super) fn take_frames(&mut self, frames: &[(Position, Bytes)]) -> Result<Pace, Damaged> {
        let until = match self.phase {
            Phase::Reading { until, .. } => until,
            Phase::Searching(_) => return self.search(frames),
            Phase::Behind | Phase::Ready => return Ok(Pace::Now),
        };
        if frames.is_empty() {
            self.phase = Phase::Behind;
            return Ok(Pace::Later);
        }
        for (at, bytes) in frames {
            let frame = Frame::decode(bytes).map_err(|damaged| damaged.at(*at))?;
            match self.follows(*at, &frame)? {
                Follows::Known => {}
                Follows::Gap => {
                    self.forget();
                    return Ok(Pace::Later);
                }
                Follows::Next if self.sent.as_ref().is_some_and(|sent| sent.id == frame.id) => self.land(*at),
                Follows::Next => self.lane.read(*at, &frame, bytes.len()),
            }
        }
        let last = self.lane.last().unwrap_or_default();
        if last >= until {
            return Ok(self.rest());
        }
        self.phase = Phase::Reading { from: last.next(), until };
        Ok(Pace::Now)
    }

    /// How a frame stands to what was read. Nothing was: then it must be the lane's first one, or say what was before it.
    fn follows(&self, at: Position, frame: &Frame) -> Result<Follows, Damaged> {
        let Some((known, id)) = self.lane.last else {
            let says_all = frame.leading_checkpoint().is_some() && !self.was_empty;
            return Ok(if frame.after.is_none() || says_all { Follows::Next } else { Follows::Gap });
        };
        if at <= known {
            return if frame.id == id { Ok(Follows::Known) } else { Err(Damaged::rollback(known)) };
        }
        match frame.after {
            Some(after) if after == known => Ok(Follows::Next),
            Some(after) if after > known => Ok(Follows::Gap),
            _ => Err(Damaged::new(format!("it does not follow {known}: the log does not append on condition")).at(at)),
        }
    }

    /// What was known was trimmed away, with outcomes that nobody here has read: everything is read anew, and whoever writes a
    /// transaction must stop.
    fn forget(&mut self) {
        self.lane = Lane::default();
        self.was_empty = false;
        self.phase = Phase::Behind;
        for asked in self.sent.take().into_iter().flat_map(|sent| sent.asked).rev() {
            if matches!(asked.intent, Intent::Plain(_)) {
                self.settled.push((asked.ticket, Settled::Refused(Refusal::Unknown)));
            } else {
                self.queue.push_front(Asked { scanned_to: None, ..asked });
            }
        }
    }
}
