//! The buffer of a lane: what is asked of it, and what is done about it next.

use std::collections::VecDeque;

use bytes::Bytes;
use ratified_protocol::{Outcome, TxnId};
use uuid::Uuid;

use crate::{
    draft::{Asked, Draft, Sent},
    frame::{Damaged, Frame, FrameId, Item, Position},
    intent::{Intent, Limits, Refusal, Settled, Ticket},
    judge::{Judge, Verdict},
    lane::Lane,
    state::LaneState,
};

/// A request to the log.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Command {
    /// The bounds of the log, and then the last frame of the lane.
    Look,
    /// Frames of the lane from this position on, ascending and without leaving one out.
    Read(Position),
    /// Append this to the lane, if its last frame is at `after`.
    Append {
        /// `None`: if it has no frame.
        after: Option<Position>,
        /// The frame.
        frame: Bytes,
    },
}

/// A response from the log.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Heard {
    /// To [`Command::Look`].
    Looked {
        /// Frames before this position were trimmed. Never older than the command.
        first: Position,
        /// The log has no frame from here on. Never older than the command.
        next: Position,
        /// The last frame of the lane, or one that was the last a while ago.
        last: Option<(Position, Bytes)>,
    },
    /// To [`Command::Read`]. Empty if no frame is readable yet.
    Read(Vec<(Position, Bytes)>),
    /// The frame is durable at this position.
    Appended(Position),
    /// The lane's last frame is another one. Nothing was appended by this.
    Conflict,
    /// No response: the frame may have been appended, or may be later.
    Unknown,
    /// The log rejected the frame, and will never append it.
    NotAppended,
    /// The read failed temporarily.
    Unread,
}

/// When the next command should be given.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Pace {
    /// At once.
    Now,
    /// After a backoff.
    Later,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Phase {
    /// The lane may have frames that were not read.
    Behind,
    /// Reads from here until the frame at `until` was read.
    Reading { from: Position, until: Position },
    /// Everything that was to be seen was read.
    Ready,
    /// Searches the lane for the outcome that the first of those who wait needs.
    Searching(Position),
}

/// Appends to one lane, one frame at a time, and batches waiting requests into the next frame.
///
/// Submit requests with [`ask`](Self::ask), execute each [`command`](Self::command), pass its response to
/// [`heard`](Self::heard), and collect results from [`settled`](Self::settled).
#[derive(Debug)]
pub struct Buffer {
    limits: Limits,
    writer: Uuid,
    counter: u64,
    lane: Lane,
    phase: Phase,
    /// Looks begun, and the newest complete one.
    looks: u64,
    looked: u64,
    next: Position,
    /// It was looked at when it had no frame: what is there now was never read.
    was_empty: bool,
    queue: VecDeque<Asked>,
    sent: Option<Sent>,
    is_asking: bool,
    settled: Vec<(Ticket, Settled)>,
}

impl Buffer {
    /// A buffer that has not loaded its lane. `writer` must be random.
    pub fn new(writer: Uuid, limits: Limits) -> Self {
        Self {
            limits,
            writer,
            counter: 0,
            lane: Lane::default(),
            phase: Phase::Behind,
            looks: 0,
            looked: 0,
            next: Position::default(),
            was_empty: false,
            queue: VecDeque::new(),
            sent: None,
            is_asking: false,
            settled: Vec::new(),
        }
    }

    /// The lane's state as last read.
    pub const fn state(&self) -> &LaneState {
        &self.lane.state
    }

    /// The number of queued requests. Keep it below a few thousand.
    pub fn waiting(&self) -> usize {
        self.queue.len()
    }

    /// Queues a request. A transaction's requests run in order.
    pub fn ask(&mut self, ticket: Ticket, intent: Intent) {
        self.queue.push_back(Asked { ticket, intent, looks: self.looks, scanned_to: None });
    }

    /// The results since the last call.
    pub fn settled(&mut self) -> Vec<(Ticket, Settled)> {
        std::mem::take(&mut self.settled)
    }

    /// The next command, unless a response is outstanding or the queue is empty.
    pub fn command(&mut self) -> Option<Command> {
        if self.is_asking || (self.queue.is_empty() && self.sent.is_none()) {
            return None;
        }
        let command = match self.phase {
            Phase::Behind => self.look(),
            Phase::Reading { from, .. } | Phase::Searching(from) => Command::Read(from),
            Phase::Ready => {
                if self.sent.is_none() {
                    self.fill();
                }
                match (&self.sent, self.phase) {
                    (Some(sent), _) => Command::Append { after: sent.after, frame: sent.bytes.clone() },
                    (None, Phase::Behind) => self.look(),
                    (None, Phase::Searching(from)) => Command::Read(from),
                    (None, _) => return None,
                }
            }
        };
        self.is_asking = true;
        Some(command)
    }

    fn look(&mut self) -> Command {
        self.looks += 1;
        Command::Look
    }

    /// Makes a frame of what waits, or finds what must be known before.
    fn fill(&mut self) {
        let id = FrameId { writer: self.writer, counter: self.counter };
        let mut draft = Draft::new(id, &self.lane, self.limits.max_frame_bytes);
        while let Some(asked) = self.queue.pop_front() {
            let judge =
                Judge { lane: &self.lane, limits: &self.limits, draft: &draft, looked: self.looked, next: self.next };
            match judge.judge(&asked) {
                Verdict::Settle(settled) => {
                    self.close(&asked.intent, &settled);
                    self.settled.push((asked.ticket, settled));
                    continue;
                }
                Verdict::Put(item, fact) => {
                    if draft.is_empty() && self.lane.is_checkpoint_due(&self.limits) {
                        draft.checkpoint(&self.lane.state);
                    }
                    if draft.takes(&item) {
                        draft.put(&item, fact);
                        draft.note(asked);
                        continue;
                    }
                }
                Verdict::Checkpoint(state) if draft.is_empty() => {
                    draft.checkpoint(&state);
                    draft.note(asked);
                    continue;
                }
                Verdict::Look if draft.is_empty() => self.phase = Phase::Behind,
                Verdict::Search(from) if draft.is_empty() => self.phase = Phase::Searching(from),
                _ => {}
            }
            self.queue.push_front(asked);
            break;
        }
        if !draft.is_empty() {
            self.counter += 1;
            self.sent = Some(draft.finish());
        }
    }

    /// What follows for a transaction that takes messages from something that is settled without being written.
    fn close(&mut self, intent: &Intent, settled: &Settled) {
        match (intent, settled) {
            (Intent::Begin(txn_id, _), Settled::Done) => self.lane.begin(*txn_id),
            (Intent::Data(chunk), _) => self.lane.close(&chunk.txn_id),
            (Intent::Prepare { txn_id, .. }, _) => self.lane.close(txn_id),
            _ => {}
        }
    }

    /// Supplies the response to the last command.
    ///
    /// # Errors
    /// The log is damaged or was replaced. The caller must stop.
    pub fn heard(&mut self, heard: Heard) -> Result<Pace, Damaged> {
        self.is_asking = false;
        match heard {
            Heard::Looked { first, next, last } => self.take_look(first, next, last),
            Heard::Read(frames) => self.take_frames(&frames),
            Heard::Appended(at) => {
                if self.lane.last() >= Some(at) {
                    return Err(Damaged::rollback(at));
                }
                self.land(at);
                Ok(Pace::Now)
            }
            Heard::Conflict => {
                self.phase = Phase::Behind;
                Ok(Pace::Now)
            }
            Heard::NotAppended if self.sent.as_ref().is_some_and(|sent| !sent.may_have_landed) => {
                for asked in self.sent.take().into_iter().flat_map(|sent| sent.asked) {
                    self.close(&asked.intent, &Settled::NotWritten);
                    self.settled.push((asked.ticket, Settled::NotWritten));
                }
                Ok(Pace::Now)
            }
            Heard::Unknown | Heard::NotAppended => {
                self.phase = Phase::Behind;
                self.sent.iter_mut().for_each(|sent| sent.may_have_landed = true);
                Ok(Pace::Later)
            }
            Heard::Unread => Ok(Pace::Later),
        }
    }

    fn take_look(&mut self, first: Position, next: Position, last: Option<(Position, Bytes)>) -> Result<Pace, Damaged> {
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

    fn take_frames(&mut self, frames: &[(Position, Bytes)]) -> Result<Pace, Damaged> {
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

    /// The frame under way stands in the log, at this position.
    fn land(&mut self, at: Position) {
        let Some(sent) = self.sent.take() else { return };
        self.lane.take(at, sent.id, sent.bytes.len(), &sent.facts);
        for asked in sent.asked {
            let settled = match &asked.intent {
                Intent::Data(chunk) => {
                    self.lane.wrote(&chunk.txn_id, at, chunk.messages);
                    Settled::Done
                }
                Intent::Prepare { txn_id, .. } => self.lane.prepared(txn_id),
                Intent::Trim(_) => Settled::Trimmable(at),
                Intent::Commit(txn_id, _) => match self.lane.end_of(txn_id) {
                    Some(Outcome::Committed) => Settled::CommittedNow,
                    _ => Settled::Refused(Refusal::Lost),
                },
                _ => Settled::Done,
            };
            self.settled.push((asked.ticket, settled));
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

    fn search(&mut self, frames: &[(Position, Bytes)]) -> Result<Pace, Damaged> {
        let Some(Asked { intent: Intent::Commit(txn_id, _), .. }) = self.queue.front() else {
            self.phase = Phase::Ready;
            return Ok(Pace::Now);
        };
        let txn_id = *txn_id;
        let Some((newest, _)) = frames.last() else {
            self.phase = Phase::Behind;
            return Ok(Pace::Later);
        };
        let newest = *newest;
        let outcome = find_outcome(frames, &txn_id)?;
        self.phase = if outcome.is_some() || Some(newest) >= self.lane.last() {
            Phase::Ready
        } else {
            Phase::Searching(newest.next())
        };
        match outcome {
            Some(outcome) => {
                let settled = match outcome {
                    Outcome::Committed => Settled::CommittedBefore,
                    Outcome::Aborted => Settled::Refused(Refusal::Aborted),
                };
                self.settled.extend(self.queue.pop_front().map(|asked| (asked.ticket, settled)));
            }
            None => {
                if let Some(asked) = self.queue.front_mut() {
                    asked.scanned_to = Some(newest);
                }
            }
        }
        Ok(Pace::Now)
    }
}

/// How a frame stands to what was read of its lane.
enum Follows {
    /// It is the next one.
    Next,
    /// It was read.
    Known,
    /// What was between was trimmed meanwhile.
    Gap,
}

/// The first outcome of a transaction in these frames.
fn find_outcome(frames: &[(Position, Bytes)], txn_id: &TxnId) -> Result<Option<Outcome>, Damaged> {
    for (at, bytes) in frames {
        let frame = Frame::decode(bytes).map_err(|damaged| damaged.at(*at))?;
        let outcome = frame.items.iter().find_map(|item| match item {
            Item::End(end) if end.txn_id == *txn_id => Some(end.outcome),
            _ => None,
        });
        if outcome.is_some() {
            return Ok(outcome);
        }
    }
    Ok(None)
}
