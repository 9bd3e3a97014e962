//! The buffer of a lane: what is asked of it, and what is done about it next.

mod chunk;
mod lane_view;
mod limits;
mod log_command;
mod marker_search;
mod next_frame;
mod recovery;
mod request;
mod validate;

use std::collections::VecDeque;

use ratified_protocol::Outcome;
use uuid::Uuid;

pub use self::{
    chunk::{Batch, Chunk, Chunks, TooLarge},
    limits::Limits,
    log_command::{Command, Heard, Pace},
    request::{Intent, Refusal, Settled, StagedAt, Ticket},
};
use self::{
    lane_view::Lane,
    next_frame::{Asked, Draft, Sent},
    validate::{Judge, Verdict},
};
use crate::{
    frame::{Damaged, FrameId, Position},
    lane_state::LaneState,
};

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
}
