//! A process that owns a client, or believes so: it writes one transaction after the other, and applies outcomes of all clients.

use std::collections::BTreeMap;

use ratified_protocol::{ClientName, Epoch, TxnId};
use ratified_topic::{Chunks, LaneName, LaneRequest, LaneResponse, Message, RequestId};

use super::{
    buffers::{Buffers, limits},
    coordinator::{Coordinator, TxnState},
    log::Log,
};
use crate::{faults::defects::Defect, invariants::check_and_record_applied, rng::Rng};

pub(crate) fn client_lane(client: usize) -> LaneName {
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
    pub(crate) buffers: Buffers,
    step: Step,
    asked: BTreeMap<RequestId, Purpose>,
    pub(crate) has_stopped: bool,
}

impl Owner {
    pub(crate) fn start(client: usize, fault: Option<Defect>, truth: &mut Coordinator, rng: &mut Rng) -> Self {
        let epoch = truth.open(client);
        let mut owner = Self {
            client,
            epoch,
            buffers: Buffers::new(fault),
            step: Step::Opening,
            asked: BTreeMap::new(),
            has_stopped: false,
        };
        owner.submit(client, LaneRequest::Fence(epoch), Purpose::Fence, rng);
        owner
    }

    fn submit(&mut self, client: usize, intent: LaneRequest, purpose: Purpose, rng: &mut Rng) {
        let ticket = self.buffers.submit(&client_lane(client), intent, rng);
        self.asked.insert(ticket, purpose);
    }

    pub(crate) fn is_open(&self) -> bool {
        !matches!(self.step, Step::Opening)
    }

    /// Writes on.
    pub(crate) fn write(&mut self, truth: &mut Coordinator, rng: &mut Rng) {
        let (client, epoch) = (self.client, self.epoch);
        match &mut self.step {
            Step::Idle => match truth.begin(client, epoch) {
                Some(txn_id) => {
                    self.step = Step::Beginning;
                    self.submit(client, LaneRequest::Begin(txn_id, epoch), Purpose::Begin(txn_id), rng);
                }
                None => self.has_stopped = true,
            },
            Step::Writing(txn_id, chunks) => {
                let txn_id = *txn_id;
                if chunks.chunks() < 4 && rng.chance_per_mille(700) {
                    for _ in 0..=rng.below(3) {
                        let number = truth.add_message(&txn_id).to_be_bytes().to_vec();
                        assert_eq!(chunks.push(Message::new(number)), Ok(None));
                    }
                    let chunk = chunks.take().unwrap();
                    self.submit(client, LaneRequest::Data(chunk), Purpose::Data, rng);
                } else {
                    let (chunks, messages) = (chunks.chunks(), chunks.messages());
                    self.step = Step::Preparing;
                    let intent = LaneRequest::Prepare { txn_id, epoch, chunks, messages };
                    self.submit(client, intent, Purpose::Prepare(txn_id), rng);
                }
            }
            Step::Opening | Step::Beginning | Step::Preparing => {}
        }
    }

    /// Applies an outcome of any client, whoever wrote it.
    pub(crate) fn apply(
        &mut self,
        txn_id: TxnId,
        fault: Option<Defect>,
        truth: &Coordinator,
        log: &mut Log,
        rng: &mut Rng,
    ) {
        let txn = &truth.txns[&txn_id];
        let lane = client_lane(txn.client);
        let intent = match txn.state {
            TxnState::Committed(staged) => LaneRequest::Commit(txn_id, staged),
            TxnState::Aborted => LaneRequest::Abort(txn_id),
            TxnState::Open | TxnState::Prepared(_) => return,
        };
        if let (Some(Defect::CommitsTwice), TxnState::Committed(staged)) = (fault, txn.state) {
            commit_without_looking(log, &lane, txn_id, staged, rng);
            return;
        }
        self.submit(txn.client, intent, Purpose::Apply(txn_id), rng);
    }

    /// Whether a process that believes what it does not see would call this transaction lost.
    pub(crate) fn is_commit_missing_from_view(&mut self, txn_id: &TxnId, truth: &Coordinator, rng: &mut Rng) -> bool {
        let txn = &truth.txns[txn_id];
        let state = self.buffers.buffer(&client_lane(txn.client), rng).state();
        matches!(txn.state, TxnState::Committed(_)) && txn.commit_count == 0 && !state.ongoing().contains_key(txn_id)
    }

    /// Hears what has become of something.
    pub(crate) fn handle_response(
        &mut self,
        ticket: RequestId,
        settled: LaneResponse,
        truth: &mut Coordinator,
        rng: &mut Rng,
    ) -> Result<(), String> {
        let Some(purpose) = self.asked.remove(&ticket) else { return Ok(()) };
        let client = self.client;
        match (purpose, settled) {
            (Purpose::Fence, LaneResponse::Done) => self.submit(client, LaneRequest::List, Purpose::List, rng),
            (Purpose::Fence, LaneResponse::NotWritten) => {
                self.submit(client, LaneRequest::Fence(self.epoch), Purpose::Fence, rng)
            }
            (Purpose::List, LaneResponse::Staged(staged)) => {
                self.step = Step::Idle;
                // What was aborted and has come back to light is removed, as the runtime does at open.
                for txn_id in staged {
                    let txn = truth.txns.get_mut(&txn_id).unwrap();
                    txn.is_applied &= txn.state != TxnState::Aborted;
                }
            }
            (Purpose::Begin(txn_id), LaneResponse::Done) => {
                self.step = Step::Writing(txn_id, Box::new(Chunks::new(txn_id, self.epoch, limits())));
            }
            (Purpose::Data, LaneResponse::Done) => {}
            (Purpose::Prepare(txn_id), LaneResponse::Prepared(staged)) => {
                self.step = Step::Idle;
                match staged {
                    Some(staged) => truth.prepare(&txn_id, self.epoch, staged),
                    // Nothing to commit, and nothing to abort.
                    None if truth.txns[&txn_id].messages.is_empty() => {
                        let txn = truth.txns.get_mut(&txn_id).unwrap();
                        (txn.state, txn.is_applied) = (TxnState::Aborted, true);
                    }
                    None => return Err(format!("{txn_id} was prepared without its messages")),
                }
            }
            (
                Purpose::Begin(_) | Purpose::Data | Purpose::Prepare(_),
                LaneResponse::NotWritten | LaneResponse::Refused(_),
            ) => {
                self.has_stopped = true;
            }
            (Purpose::Apply(txn_id), settled) => return check_and_record_applied(txn_id, &settled, truth),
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
        frame::{FrameId, Item, TxnMarker},
    };

    let Some((after, last)) = log.last(lane, log.end()) else { return };
    let outcome = ratified_protocol::Outcome::Committed;
    let end = TxnMarker { txn_id, outcome, prepared: Some(staged.prepared), first: Some(staged.first) };
    let id = FrameId { writer: uuid::Uuid::from_u128(u128::from(rng.next_u64())), counter: 0 };
    let checkpoint = Frame::decode(&last).unwrap().checkpoint;
    log.append_unconditionally(
        lane,
        &Frame { id, after: Some(after), checkpoint, items: vec![Item::End(end)] }.encode(),
    );
}
