//! The workload: clients, a participant that polls for decisions, and an operator who lists clients.

use std::{collections::BTreeSet, time::Duration};

use ratified_cluster::Partitions;
use ratified_protocol::ClientName;

use super::{node::Node, request::Request, state_machine::Call};
use crate::{
    invariants::{History, HistoryAtSend},
    rng::Rng,
};

/// Transactions of a client.
pub(crate) const TXNS_PER_CLIENT: u8 = 4;

/// What somebody does.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Role {
    Client,
    Participant,
    Lister,
}

pub(crate) struct User {
    role: Role,
    pub(crate) client: Option<ClientName>,
    pub(crate) call: Option<Call>,
    pub(crate) request: Option<(Request, HistoryAtSend)>,
    /// The next page, what was listed so far, and what has to be listed.
    pub(crate) page_token: Option<String>,
    pub(crate) listed: Vec<ClientName>,
    pub(crate) expected: BTreeSet<ClientName>,
    pub(crate) cursor: Option<String>,
}

/// Two clients of each partition.
pub(crate) fn clients() -> Vec<ClientName> {
    let all = Partitions::new(2).unwrap();
    let names = || (b'a'..=b'z').map(|letter| char::from(letter).to_string().parse::<ClientName>().unwrap());
    all.all().flat_map(|partition| names().filter(move |name| all.of(name) == partition).take(2)).collect()
}

impl User {
    pub(crate) fn new(role: Role) -> Self {
        let (token, listed, expected, cursor) = (None, Vec::new(), BTreeSet::new(), None);
        Self { role, client: None, call: None, request: None, page_token: token, listed, expected, cursor }
    }

    /// Draws what is asked next; in the end, what was told before.
    fn choose_call(&mut self, rng: &mut Rng, known: &History, is_end: bool) {
        match self.role {
            Role::Participant => self.call = Some(Call::PollDecisions(self.cursor.clone())),
            Role::Lister => {
                if self.page_token.is_none() {
                    self.expected = known.epochs.keys().cloned().collect();
                    self.listed.clear();
                }
                self.call = Some(Call::ListClients(self.page_token.clone()));
            }
            Role::Client => {
                let left: Vec<_> = known.outcomes.keys().filter(|txn| !known.reread_outcomes.contains(*txn)).collect();
                if is_end && !left.is_empty() {
                    let (client, txn) = left[rng.below(left.len())].clone();
                    (self.client, self.call) = (Some(client), Some(Call::Get(txn)));
                    return;
                }
                let clients = clients();
                self.client = Some(clients[rng.below(clients.len())].clone());
                let txn = rng.below(usize::from(TXNS_PER_CLIENT)) as u8;
                self.call = Some(match rng.below(10) {
                    0..=2 => Call::Open,
                    3..=5 if !is_end => Call::Decide(txn, rng.chance_per_mille(500)),
                    _ => Call::Get(txn),
                });
            }
        }
    }

    /// What is under way.
    pub(crate) fn pending_request(&mut self) -> Option<&mut Request> {
        self.request.as_mut().map(|(request, _)| request)
    }

    /// Asks a node: the same again, if nothing is known of what was asked before.
    pub(crate) fn send_request(&mut self, node: &Node, rng: &mut Rng, known: &History, now: Duration, is_end: bool) {
        if self.call.is_none() {
            self.choose_call(rng, known, is_end);
        }
        let Some(call) = self.call.clone() else { return };
        let txn = match (&self.client, &call) {
            (Some(client), Call::Get(txn) | Call::Decide(txn, _)) => Some((client.clone(), *txn)),
            _ => None,
        };
        let before = HistoryAtSend {
            outcome: txn.and_then(|txn| known.outcomes.get(&txn).copied()),
            epoch: self.client.as_ref().and_then(|client| known.epochs.get(client).copied()).unwrap_or_default(),
            loads: known.loads.clone(),
        };
        self.request = Some((Request::new(node, self.client.clone(), call, &known.loads, now), before));
    }
}
