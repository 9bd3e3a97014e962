//! A process that owns a client, or believes so: it writes one transaction after the other, and applies outcomes of all clients.

use std::collections::BTreeMap;

use ratified_protocol::{ClientName, Epoch, TxnId};
use ratified_topic::{Chunks, Intent, LaneName, Message, Settled, Ticket};

use super::{
    buffers::{Desk, limits},
    coordinator::{State, Truth},
    log::Log,
};
use crate::{faults::defects::Fault, invariants::applied, rng::Rng};

pub(crate) fn lane(client: usize) -> LaneName {
    LaneName::Client(format!("client.{client}").parse::<ClientName>().unwrap())
}

#[derive(Debug, Clone, Copy)]
enum Purpose {
    Fence,
    List,
    Begin(TxnId),
    Data,
    Prepare(TxnId),
    Apply(TxnId),
}

enum Step {
    /// Waits until it was fenced, and for the list of what is staged.
    Opening,
    Idle,
    Beginning,
    Writing(TxnId, Box<Chunks>),
    Preparing,
}

pub(crate) struct Owner {
    client: usize,
    epoch: Epoch,
    pub(crate) desk: Desk,
    step: Step,
    asked: BTreeMap<Ticket, Purpose>,
    pub(crate) is_over: bool,
}

impl Owner {
    pub(crate) fn start(client: usize, fault: Option<Fault>, truth: &mut Truth, rng: &mut Rng) -> Self {
        let epoch = truth.open(client);
        let mut owner =
            Self { client, epoch, desk: Desk::new(fault), step: Step::Opening, asked: BTreeMap::new(), is_over: false };
        owner.ask(client, Intent::Fence(epoch), Purpose::Fence, rng);
        owner
    }

    fn ask(&mut self, client: usize, intent: Intent, purpose: Purpose, rng: &mut Rng) {
        let ticket = self.desk.ask(&lane(client), intent, rng);
        self.asked.insert(ticket, purpose);
    }

    pub(crate) fn is_open(&self) -> bool {
        !matches!(self.step, Step::Opening)
    }

    /// Writes on.
    pub(crate) fn write(&mut self, truth: &mut Truth, rng: &mut Rng) {
        let (client, epoch) = (self.client, self.epoch);
        match &mut self.step {
            Step::Idle => match truth.begin(client, epoch) {
                Some(txn_id) => {
                    self.step = Step::Beginning;
                    self.ask(client, Intent::Begin(txn_id, epoch), Purpose::Begin(txn_id), rng);
                }
                None => self.is_over = true,
            },
            Step::Writing(txn_id, chunks) => {
                let txn_id = *txn_id;
                if chunks.chunks() < 4 && rng.happens(700) {
                    for _ in 0..=rng.below(3) {
                        let number = truth.message(&txn_id).to_be_bytes().to_vec();
                        assert_eq!(chunks.push(Message::new(number)), Ok(None));
                    }
                    let chunk = chunks.take().unwrap();
                    self.ask(client, Intent::Data(chunk), Purpose::Data, rng);
                } else {
                    let (chunks, messages) = (chunks.chunks(), chunks.messages());
                    self.step = Step::Preparing;
                    let intent = Intent::Prepare { txn_id, epoch, chunks, messages };
                    self.ask(client, intent, Purpose::Prepare(txn_id), rng);
                }
            }
            Step::Opening | Step::Beginning | Step::Preparing => {}
        }
    }

    /// Applies an outcome of any client, whoever wrote it.
    pub(crate) fn apply(&mut self, txn_id: TxnId, fault: Option<Fault>, truth: &Truth, log: &mut Log, rng: &mut Rng) {
        let txn = &truth.txns[&txn_id];
        let lane = lane(txn.client);
        let intent = match txn.state {
            State::Committed(staged) => Intent::Commit(txn_id, staged),
            State::Aborted => Intent::Abort(txn_id),
            State::Open | State::Prepared(_) => return,
        };
        if let (Some(Fault::CommitsTwice), State::Committed(staged)) = (fault, txn.state) {
            commit_without_looking(log, &lane, txn_id, staged, rng);
            return;
        }
        self.ask(txn.client, intent, Purpose::Apply(txn_id), rng);
    }

    /// Whether a process that believes what it does not see would call this transaction lost.
    pub(crate) fn misses(&mut self, txn_id: &TxnId, truth: &Truth, rng: &mut Rng) -> bool {
        let txn = &truth.txns[txn_id];
        let state = self.desk.buffer(&lane(txn.client), rng).state();
        matches!(txn.state, State::Committed(_)) && txn.committed_now == 0 && !state.ongoing().contains_key(txn_id)
    }

    /// Hears what has become of something.
    pub(crate) fn hear(
        &mut self,
        ticket: Ticket,
        settled: Settled,
        truth: &mut Truth,
        rng: &mut Rng,
    ) -> Result<(), String> {
        let Some(purpose) = self.asked.remove(&ticket) else { return Ok(()) };
        let client = self.client;
        match (purpose, settled) {
            (Purpose::Fence, Settled::Done) => self.ask(client, Intent::List, Purpose::List, rng),
            (Purpose::Fence, Settled::NotWritten) => self.ask(client, Intent::Fence(self.epoch), Purpose::Fence, rng),
            (Purpose::List, Settled::Staged(staged)) => {
                self.step = Step::Idle;
                // What was aborted and has come back to light is removed, as the runtime does at open.
                for txn_id in staged {
                    let txn = truth.txns.get_mut(&txn_id).unwrap();
                    txn.is_applied &= txn.state != State::Aborted;
                }
            }
            (Purpose::Begin(txn_id), Settled::Done) => {
                self.step = Step::Writing(txn_id, Box::new(Chunks::new(txn_id, self.epoch, limits())));
            }
            (Purpose::Data, Settled::Done) => {}
            (Purpose::Prepare(txn_id), Settled::Prepared(staged)) => {
                self.step = Step::Idle;
                match staged {
                    Some(staged) => truth.prepare(&txn_id, self.epoch, staged),
                    // Nothing to commit, and nothing to abort.
                    None if truth.txns[&txn_id].messages.is_empty() => {
                        let txn = truth.txns.get_mut(&txn_id).unwrap();
                        (txn.state, txn.is_applied) = (State::Aborted, true);
                    }
                    None => return Err(format!("{txn_id} was prepared without its messages")),
                }
            }
            (Purpose::Begin(_) | Purpose::Data | Purpose::Prepare(_), Settled::NotWritten | Settled::Refused(_)) => {
                self.is_over = true;
            }
            (Purpose::Apply(txn_id), settled) => return applied(txn_id, &settled, truth),
            (purpose, settled) => return Err(format!("{purpose:?} has become {settled:?}")),
        }
        Ok(())
    }
}

fn commit_without_looking(
    log: &mut Log,
    lane: &LaneName,
    txn_id: TxnId,
    staged: ratified_topic::StagedAt,
    rng: &mut Rng,
) {
    use ratified_topic::{
        Frame,
        frame::{End, FrameId, Item},
    };

    let Some((after, last)) = log.last(lane, log.next()) else { return };
    let outcome = ratified_protocol::Outcome::Committed;
    let end = End { txn_id, outcome, prepared: Some(staged.prepared), first: Some(staged.first) };
    let id = FrameId { writer: uuid::Uuid::from_u128(u128::from(rng.draw())), counter: 0 };
    let checkpoint = Frame::decode(&last).unwrap().checkpoint;
    log.put(lane, &Frame { id, after: Some(after), checkpoint, items: vec![Item::End(end)] }.encode());
}
