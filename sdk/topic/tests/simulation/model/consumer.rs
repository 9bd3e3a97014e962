//! A named consumer that keeps its place with what it was told, dies, and goes on from there.

use ratified_protocol::TxnId;
use ratified_topic::{Cursor, Intent, LaneName, Next, Order, Position, Reader, Settled, Ticket};

use super::{buffers::Desk, coordinator::Truth, log::Log};
use crate::{
    faults::defects::{self, Fault},
    rng::Rng,
};

pub(crate) struct Reading {
    fault: Option<Fault>,
    pub(crate) order: Order,
    /// It remembers next to nothing of what is ahead.
    is_forgetful: bool,
    pub(crate) reader: Reader,
    desk: Desk,
    pub(crate) told: Vec<(TxnId, u64)>,
    /// What survives: the place, and how much was told by then.
    saved: (Cursor, usize),
    asked: Option<Ticket>,
    /// Nothing before this has no outcome.
    pub(crate) decided: Position,
    pub(crate) is_named: bool,
}

impl Reading {
    pub(crate) fn new(order: Order, is_forgetful: bool, fault: Option<Fault>) -> Self {
        let cursor = Cursor::before(Position::new(1));
        Self {
            fault,
            order,
            is_forgetful,
            reader: reader(order, is_forgetful, cursor),
            desk: Desk::new(fault),
            told: Vec::new(),
            saved: (cursor, 0),
            asked: None,
            decided: Position::new(1),
            is_named: false,
        }
    }

    fn lane(&self) -> LaneName {
        let name = if self.order == Order::Commit { "reader.commit" } else { "reader.position" };
        LaneName::Consumer(name.parse().unwrap())
    }

    pub(crate) fn die(&mut self) {
        self.reader = reader(self.order, self.is_forgetful, self.saved.0);
        self.told.truncate(self.saved.1);
        self.desk = Desk::new(self.fault);
        self.asked = None;
    }

    pub(crate) fn save(&mut self, rng: &mut Rng) {
        self.saved = (self.reader.cursor(), self.told.len());
        if self.asked.is_none() {
            self.asked = Some(self.desk.ask(&self.lane(), Intent::Seen(self.saved.0.at), rng));
        }
    }

    pub(crate) fn act(&mut self, log: &mut Log, truth: &Truth, rng: &mut Rng, is_calm: bool) -> Result<(), String> {
        for (ticket, settled) in self.desk.act(log, rng, is_calm)? {
            if self.asked == Some(ticket) {
                self.asked = None;
                self.is_named |= settled == Settled::Done;
            }
        }
        let horizon = log.horizon(rng, is_calm);
        match self.reader.next(1 + rng.below(4)).map_err(|error| error.to_string())? {
            Next::Tell(messages) => {
                for message in messages {
                    truth.may_be_told(&message)?;
                    let number = u64::from_be_bytes(message.message.payload[..].try_into().unwrap());
                    self.told.push((message.txn_id.unwrap(), number));
                }
            }
            Next::Read(from) => {
                let mut frames = log.read(from, horizon, 5);
                if self.fault == Some(Fault::PassesGaps) && horizon < log.next() && frames.len() > 1 {
                    frames.remove(0);
                }
                if self.fault == Some(Fault::PassesUndecided) && self.order == Order::Position {
                    frames.iter_mut().for_each(|(at, _, bytes)| *bytes = defects::all_aborted(*at, bytes));
                }
                self.reader.read(log.first, frames).map_err(|error| error.to_string())?;
            }
            Next::Get(wanted) => {
                for at in wanted {
                    self.reader.got(at, log.get(at, horizon), log.first).map_err(|error| error.to_string())?;
                }
            }
        }
        if self.order == Order::Position { self.passes_only_what_is_decided(log, truth) } else { Ok(()) }
    }

    /// Whether everything was read.
    pub(crate) fn is_done(&self, log: &Log) -> bool {
        self.reader.cursor().at >= log.next()
    }
}

fn reader(order: Order, is_forgetful: bool, cursor: Cursor) -> Reader {
    let reader = Reader::new(order, cursor);
    if is_forgetful { reader.remembering(3, 500) } else { reader }
}
