//! A named consumer that keeps its place with what it was told, dies, and goes on from there.

use ratified_protocol::TxnId;
use ratified_topic::{Cursor, LaneName, LaneRequest, LaneResponse, Next, Order, Position, Reader, RequestId};

use super::{buffers::Buffers, coordinator::Coordinator, log::Log};
use crate::{
    faults::defects::{self, Defect},
    rng::Rng,
};

pub(crate) struct Consumer {
    defect: Option<Defect>,
    pub(crate) order: Order,
    /// It remembers next to nothing of what is ahead.
    is_forgetful: bool,
    pub(crate) reader: Reader,
    buffers: Buffers,
    pub(crate) delivered: Vec<(TxnId, u64)>,
    /// What survives: the place, and how much was told by then.
    saved: (Cursor, usize),
    asked: Option<RequestId>,
    /// Nothing before this has no outcome.
    pub(crate) checked_to: Position,
    pub(crate) is_registered: bool,
}

impl Consumer {
    pub(crate) fn new(order: Order, is_forgetful: bool, fault: Option<Defect>) -> Self {
        let cursor = Cursor::before(Position::new(1));
        Self {
            defect: fault,
            order,
            is_forgetful,
            reader: reader(order, is_forgetful, cursor),
            buffers: Buffers::new(fault),
            delivered: Vec::new(),
            saved: (cursor, 0),
            asked: None,
            checked_to: Position::new(1),
            is_registered: false,
        }
    }

    fn lane(&self) -> LaneName {
        let name = if self.order == Order::Commit { "reader.commit" } else { "reader.position" };
        LaneName::Consumer(name.parse().unwrap())
    }

    pub(crate) fn crash_and_restart(&mut self) {
        self.reader = reader(self.order, self.is_forgetful, self.saved.0);
        self.delivered.truncate(self.saved.1);
        self.buffers = Buffers::new(self.defect);
        self.asked = None;
    }

    pub(crate) fn save_position(&mut self, rng: &mut Rng) {
        self.saved = (self.reader.cursor(), self.delivered.len());
        if self.asked.is_none() {
            self.asked = Some(self.buffers.submit(&self.lane(), LaneRequest::Seen(self.saved.0.at), rng));
        }
    }

    pub(crate) fn step(
        &mut self,
        log: &mut Log,
        truth: &Coordinator,
        rng: &mut Rng,
        is_calm: bool,
    ) -> Result<(), String> {
        for (ticket, settled) in self.buffers.step(log, rng, is_calm)? {
            if self.asked == Some(ticket) {
                self.asked = None;
                self.is_registered |= settled == LaneResponse::Done;
            }
        }
        let horizon = log.draw_replica_end(rng, is_calm);
        match self.reader.next(1 + rng.below(4)).map_err(|error| error.to_string())? {
            Next::Tell(messages) => {
                for message in messages {
                    truth.check_committed(&message)?;
                    let number = u64::from_be_bytes(message.message.payload[..].try_into().unwrap());
                    self.delivered.push((message.txn_id.unwrap(), number));
                }
            }
            Next::Read(from) => {
                let mut frames = log.read(from, horizon, 5);
                if self.defect == Some(Defect::SkipsMissingFrame) && horizon < log.end() && frames.len() > 1 {
                    frames.remove(0);
                }
                if self.defect == Some(Defect::SkipsOngoing) && self.order == Order::Position {
                    frames.iter_mut().for_each(|(at, _, bytes)| *bytes = defects::add_abort_markers(*at, bytes));
                }
                self.reader.read(log.first, frames).map_err(|error| error.to_string())?;
            }
            Next::Get(wanted) => {
                for at in wanted {
                    self.reader.supply_frame(at, log.get(at, horizon), log.first).map_err(|error| error.to_string())?;
                }
            }
        }
        if self.order == Order::Position { self.check_max_read_position(log, truth) } else { Ok(()) }
    }

    /// Whether everything was read.
    pub(crate) fn is_done(&self, log: &Log) -> bool {
        self.reader.cursor().at >= log.end()
    }
}

fn reader(order: Order, is_forgetful: bool, cursor: Cursor) -> Reader {
    let reader = Reader::new(order, cursor);
    if is_forgetful { reader.read_ahead_limits(3, 500) } else { reader }
}
