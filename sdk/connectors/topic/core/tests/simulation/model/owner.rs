//! A simulated process that writes for one client. It is the client's *owner* until a newer process fences it.
//!
//! The process sends its requests to *transaction buffers*, the code under test. These append *frames* (atomic batches
//! of items) to the log, and one client's frames form its *lane*.
//!
//! 1. At its start, the process fences older processes in the client's lane. It then lists the lane's *ongoing*
//!    transactions, which have messages but no commit or abort marker.
//! 2. It writes and prepares one transaction after another, and passes each one's location (`StagedAt`) to the
//!    simulated coordinator, which later decides it. The process stops if a write fails or is rejected.
//! 3. At any time, it may append the marker for a decided transaction of any client.

use std::collections::BTreeMap;

use ratified_protocol::{ClientName, Epoch, Outcome, TxnId};
use ratified_topic_core::{
    Chunks, Frame, FrameId, Item, LaneName, LaneRequest, LaneResponse, Message, RequestId, StagedAt, TxnMarker,
};
use uuid::Uuid;

use super::{
    buffers::{Buffers, limits},
    coordinator::{Coordinator, TxnState},
    log::Log,
};
use crate::{faults::defects::Defect, invariants::check_and_record_applied, rng::Rng};

pub(crate) fn client_lane(client: usize) -> LaneName {
    LaneName::Client(format!("client.{client}").parse::<ClientName>().unwrap())
}

/// The kind of a pending request, which determines how its response is handled.
#[derive(Debug, Clone, Copy)]
enum Purpose {
    Fence,
    List,
    Begin(TxnId),
    Data,
    Prepare(TxnId),
    /// A commit or an abort.
    ApplyDecision(TxnId),
}

enum Phase {
    /// The process waits for its fence to be written, and then for the list of ongoing transactions.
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
    phase: Phase,
    pending_requests: BTreeMap<RequestId, Purpose>,
    /// The process was fenced or a write failed. The simulation restarts a client whose current owner has stopped.
    pub(crate) has_stopped: bool,
}

impl Owner {
    /// Starts a process for the client with this index. It gets a new epoch from the coordinator, and submits the
    /// fence. `defect` is the run's *planted defect*: a deliberate bug that the simulation must detect.
    pub(crate) fn start(client: usize, defect: Option<Defect>, coordinator: &mut Coordinator, rng: &mut Rng) -> Self {
        let epoch = coordinator.open(client);
        let mut owner = Self {
            client,
            epoch,
            buffers: Buffers::new(defect),
            phase: Phase::Opening,
            pending_requests: BTreeMap::new(),
            has_stopped: false,
        };
        owner.submit(client, LaneRequest::Fence(epoch), Purpose::Fence, rng);
        owner
    }

    fn submit(&mut self, client: usize, request: LaneRequest, purpose: Purpose, rng: &mut Rng) {
        let request_id = self.buffers.submit(&client_lane(client), request, rng);
        self.pending_requests.insert(request_id, purpose);
    }

    /// Returns whether the process has finished step 1.
    pub(crate) fn is_open(&self) -> bool {
        !matches!(self.phase, Phase::Opening)
    }

    /// Takes the writer's next step: begins a transaction, writes a chunk of one to three messages, or prepares.
    pub(crate) fn write(&mut self, coordinator: &mut Coordinator, rng: &mut Rng) {
        let client = self.client;
        let epoch = self.epoch;
        match &mut self.phase {
            Phase::Idle => match coordinator.begin(client, epoch) {
                Some(txn_id) => {
                    self.phase = Phase::Beginning;
                    self.submit(client, LaneRequest::Begin(txn_id, epoch), Purpose::Begin(txn_id), rng);
                }
                // The coordinator rejects the begin if a newer process has taken over the client.
                None => self.has_stopped = true,
            },
            Phase::Writing(txn_id, chunks) => {
                let txn_id = *txn_id;
                // Write another chunk with a probability of 70%, up to four in all. Otherwise prepare.
                if chunks.chunks() < 4 && rng.chance_per_mille(700) {
                    for _ in 0..=rng.below(3) {
                        let payload = coordinator.add_message(&txn_id).to_be_bytes().to_vec();
                        // `push` returns a chunk only once it is full, which three small messages never make it.
                        assert_eq!(chunks.push(Message::new(payload)), Ok(None));
                    }
                    let chunk = chunks.take().unwrap();
                    self.submit(client, LaneRequest::Data(chunk), Purpose::Data, rng);
                } else {
                    let request =
                        LaneRequest::Prepare { txn_id, epoch, chunks: chunks.chunks(), messages: chunks.messages() };
                    self.phase = Phase::Preparing;
                    self.submit(client, request, Purpose::Prepare(txn_id), rng);
                }
            }
            Phase::Opening | Phase::Beginning | Phase::Preparing => {}
        }
    }

    /// Submits the commit or abort of a decided transaction, which may belong to any client.
    pub(crate) fn apply_decision(
        &mut self,
        txn_id: TxnId,
        defect: Option<Defect>,
        coordinator: &Coordinator,
        log: &mut Log,
        rng: &mut Rng,
    ) {
        let txn = &coordinator.txns[&txn_id];
        let lane = client_lane(txn.client);
        let request = match txn.state {
            TxnState::Committed(staged) => LaneRequest::Commit(txn_id, staged),
            TxnState::Aborted => LaneRequest::Abort(txn_id),
            TxnState::Open | TxnState::Prepared(_) => return,
        };
        // Planted defect: append the marker directly, without the buffer's check for an existing one. The coordinator
        // never learns that the commit was applied, so the simulation repeats it, and this appends a second marker.
        if defect == Some(Defect::CommitsTwice)
            && let TxnState::Committed(staged) = txn.state
        {
            append_commit_marker_unchecked(log, &lane, txn_id, staged, rng);
            return;
        }
        self.submit(txn.client, request, Purpose::ApplyDecision(txn_id), rng);
    }

    /// Returns whether the transaction still needs its commit marker, but is missing from this process's cached state
    /// of the lane. The planted defect `TrustsStaleRead` uses this: it reports such a transaction as lost, instead of
    /// reading the log.
    pub(crate) fn is_commit_missing_from_view(
        &mut self,
        txn_id: &TxnId,
        coordinator: &Coordinator,
        rng: &mut Rng,
    ) -> bool {
        let txn = &coordinator.txns[txn_id];
        let state = self.buffers.buffer(&client_lane(txn.client), rng).state();
        matches!(txn.state, TxnState::Committed(_)) && txn.commit_count == 0 && !state.ongoing().contains_key(txn_id)
    }

    /// Handles a transaction buffer's response to a request of this process. Fails if the response is impossible.
    pub(crate) fn handle_response(
        &mut self,
        request_id: RequestId,
        response: LaneResponse,
        coordinator: &mut Coordinator,
        rng: &mut Rng,
    ) -> Result<(), String> {
        let Some(purpose) = self.pending_requests.remove(&request_id) else { return Ok(()) };
        let client = self.client;
        match (purpose, response) {
            (Purpose::Fence, LaneResponse::Done) => self.submit(client, LaneRequest::List, Purpose::List, rng),
            // The log rejected the fence, so retry it.
            (Purpose::Fence, LaneResponse::NotWritten) => {
                self.submit(client, LaneRequest::Fence(self.epoch), Purpose::Fence, rng)
            }
            // `Staged` is the list of ongoing transactions.
            (Purpose::List, LaneResponse::Staged(ongoing)) => {
                self.phase = Phase::Idle;
                // A transaction that the coordinator has aborted, but that is still ongoing, needs an abort marker. The
                // simulation calls `apply_decision` for decided transactions whose `is_applied` is false, so clear that
                // flag. The SDK likewise aborts such transactions when it starts.
                for txn_id in ongoing {
                    let txn = coordinator.txns.get_mut(&txn_id).unwrap();
                    if txn.state == TxnState::Aborted {
                        txn.is_applied = false;
                    }
                }
            }
            (Purpose::Begin(txn_id), LaneResponse::Done) => {
                self.phase = Phase::Writing(txn_id, Box::new(Chunks::new(txn_id, self.epoch, limits())));
            }
            (Purpose::Data, LaneResponse::Done) => {}
            (Purpose::Prepare(txn_id), LaneResponse::Prepared(staged)) => {
                self.phase = Phase::Idle;
                match staged {
                    Some(staged) => coordinator.prepare(&txn_id, self.epoch, staged),
                    // An empty transaction wrote nothing, so it needs no marker.
                    None if coordinator.txns[&txn_id].messages.is_empty() => {
                        let txn = coordinator.txns.get_mut(&txn_id).unwrap();
                        txn.state = TxnState::Aborted;
                        txn.is_applied = true;
                    }
                    None => return Err(format!("{txn_id} was prepared without its messages")),
                }
            }
            (
                Purpose::Begin(_) | Purpose::Data | Purpose::Prepare(_),
                LaneResponse::NotWritten | LaneResponse::Rejected(_),
            ) => {
                self.has_stopped = true;
            }
            (Purpose::ApplyDecision(txn_id), response) => {
                return check_and_record_applied(txn_id, &response, coordinator);
            }
            (purpose, response) => return Err(format!("unexpected response to {purpose:?}: {response:?}")),
        }
        Ok(())
    }
}

/// Appends a commit marker without checking whether the transaction has one. This is [`Defect::CommitsTwice`].
fn append_commit_marker_unchecked(log: &mut Log, lane: &LaneName, txn_id: TxnId, staged: StagedAt, rng: &mut Rng) {
    let Some((after, last_frame)) = log.last(lane, log.end()) else { return };
    let marker =
        TxnMarker { txn_id, outcome: Outcome::Committed, prepared: Some(staged.prepared), first: Some(staged.first) };
    let id = FrameId { writer: Uuid::from_u128(u128::from(rng.next_u64())), counter: 0 };
    // Each frame points to the lane's previous frame (`after`), and to the newest snapshot of the lane's state
    // (`previous_snapshot`). This frame adds no snapshot, so it copies that pointer from the previous frame.
    let previous_snapshot = Frame::decode(&last_frame).unwrap().previous_snapshot;
    let frame = Frame { id, after: Some(after), previous_snapshot, items: vec![Item::End(marker)] };
    log.append_unconditionally(lane, &frame.encode());
}
