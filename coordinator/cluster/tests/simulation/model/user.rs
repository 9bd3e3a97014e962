//! The workload of the cluster simulation. Each user makes one *call*, such as a commit, at a time. It sends requests
//! for that call until it gets a definite response. `invariants/responses.rs` checks the responses.

use std::{collections::BTreeSet, time::Duration};

use ratified_cluster::partition::Partitions;
use ratified_protocol::ClientName;

use super::{node::Node, request::Request, state_machine::Call};
use crate::{
    invariants::{History, HistoryAtSend},
    rng::Rng,
};

/// The number of transaction ids that each client uses. It is small, so that users often decide the same transaction.
pub(crate) const TXNS_PER_CLIENT: u8 = 4;

/// The kind of calls that a user makes.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Role {
    /// Opens clients, decides transactions and reads outcomes, under a random client name for each call.
    Client,
    /// Polls for the decisions of all partitions.
    Participant,
    /// Lists all clients, page by page.
    Lister,
}

pub(crate) struct User {
    role: Role,
    /// The client of the current call. It is always `None` for the participant and the lister.
    pub(crate) client: Option<ClientName>,
    /// The current call. It stays set across retries.
    pub(crate) call: Option<Call>,
    /// The pending attempt at `call`, and the history when it was sent.
    pub(crate) request: Option<(Request, HistoryAtSend)>,
    /// The lister's token for the next page, or `None` to start a new listing.
    pub(crate) page_token: Option<String>,
    /// The clients that the current listing has returned so far.
    pub(crate) listed: Vec<ClientName>,
    /// The clients that the current listing must return, because they were opened before it began.
    pub(crate) expected: BTreeSet<ClientName>,
    /// The participant's cursor, or `None` before its first response.
    pub(crate) cursor: Option<String>,
}

/// Returns the client names of the workload: two in each partition.
fn client_names() -> Vec<ClientName> {
    let partitions = Partitions::new(2).unwrap();
    let letters = || (b'a'..=b'z').map(|letter| char::from(letter).to_string().parse::<ClientName>().unwrap());
    let names_in = |partition| letters().filter(move |name| partitions.of(name) == partition).take(2);
    partitions.all().flat_map(names_in).collect()
}

impl User {
    pub(crate) fn new(role: Role) -> Self {
        Self {
            role,
            client: None,
            call: None,
            request: None,
            page_token: None,
            listed: Vec::new(),
            expected: BTreeSet::new(),
            cursor: None,
        }
    }

    /// Sets the next call. In the run's final phase, which has no faults, clients read the known outcomes again and
    /// decide no new transactions.
    fn choose_call(&mut self, rng: &mut Rng, history: &History, is_final_phase: bool) {
        match self.role {
            Role::Participant => self.call = Some(Call::PollDecisions(self.cursor.clone())),
            Role::Lister => {
                // A new listing begins. It must return every client that has been opened, and so has an epoch.
                if self.page_token.is_none() {
                    self.expected = history.epochs.keys().cloned().collect();
                    self.listed.clear();
                }
                self.call = Some(Call::ListClients(self.page_token.clone()));
            }
            Role::Client => {
                // In the final phase, first read each known outcome that has not been read again.
                let to_reread: Vec<_> =
                    history.outcomes.keys().filter(|txn| !history.reread_outcomes.contains(*txn)).collect();
                if is_final_phase && !to_reread.is_empty() {
                    let (client, txn) = to_reread[rng.below(to_reread.len())].clone();
                    self.client = Some(client);
                    self.call = Some(Call::Get(txn));
                    return;
                }
                // Otherwise pick a random client and transaction. Open the client (30%), commit or abort the
                // transaction (30%), or read its outcome.
                let names = client_names();
                self.client = Some(names[rng.below(names.len())].clone());
                let txn = rng.below(usize::from(TXNS_PER_CLIENT)) as u8;
                self.call = Some(match rng.below(10) {
                    0..=2 => Call::Open,
                    3..=5 if !is_final_phase => Call::Decide(txn, rng.chance_per_mille(500)),
                    _ => Call::Get(txn),
                });
            }
        }
    }

    pub(crate) fn pending_request(&mut self) -> Option<&mut Request> {
        self.request.as_mut().map(|(request, _)| request)
    }

    /// Sends a request to `node`. It retries the previous call if that got no definite response.
    pub(crate) fn send_request(
        &mut self,
        node: &Node,
        rng: &mut Rng,
        history: &History,
        now: Duration,
        is_final_phase: bool,
    ) {
        if self.call.is_none() {
            self.choose_call(rng, history, is_final_phase);
        }
        let Some(call) = self.call.clone() else { return };
        let txn = match (&self.client, &call) {
            (Some(client), Call::Get(txn) | Call::Decide(txn, _)) => Some((client.clone(), *txn)),
            _ => None,
        };
        // Record what the users know now. The response is stale if it reports anything older.
        let at_send = HistoryAtSend {
            outcome: txn.and_then(|txn| history.outcomes.get(&txn).copied()),
            epoch: self.client.as_ref().and_then(|client| history.epochs.get(client).copied()).unwrap_or_default(),
            loads: history.loads.clone(),
        };
        let request = Request::new(node, self.client.clone(), call, &history.loads, now);
        self.request = Some((request, at_send));
    }
}
