//! A reference model that checks the coordinator's responses under concurrent requests and crashes.
//!
//! The [`load`](crate::load) reports each request before it is sent, and each response when it arrives. The oracle
//! distinguishes three results:
//!
//! 1. An acknowledged request has taken effect, and no later response may contradict it.
//! 2. A rejected request must never take effect.
//! 3. A request with an unknown result may or may not take effect, but all later responses must agree on which.
//!
//! Transactions are identified by a client name and a number. `client.rs` checks the responses to `open`.

mod client;
#[cfg(test)]
mod tests;

use std::{
    collections::{BTreeMap, BTreeSet},
    fmt,
};

use client::ClientModel;
pub use client::{OpenResponse, SentOpen};

/// The outcome of a transaction.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Outcome {
    /// The transaction's data is published.
    Committed,
    /// The transaction's data is discarded.
    Aborted,
}

/// The state of a transaction according to a response. A transaction never returns to an earlier state.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum State {
    /// The coordinator has no such transaction.
    Absent,
    /// `OPEN`.
    Open,
    /// `PREPARED`.
    Prepared,
    /// `COMMITTING` or `ABORTING`: the transaction is decided, and a participant has yet to acknowledge the outcome.
    Ending(Outcome),
    /// `COMMITTED` or `ABORTED`.
    Ended(Outcome),
    /// The coordinator has evicted the outcome.
    Expired,
}

impl State {
    /// Parses a state's name on the wire.
    pub fn parse(state: &str) -> Option<Self> {
        Some(match state {
            "OPEN" => Self::Open,
            "PREPARED" => Self::Prepared,
            "COMMITTING" => Self::Ending(Outcome::Committed),
            "ABORTING" => Self::Ending(Outcome::Aborted),
            "COMMITTED" => Self::Ended(Outcome::Committed),
            "ABORTED" => Self::Ended(Outcome::Aborted),
            _ => return None,
        })
    }

    /// Returns the outcome, or `None` if the state does not include one.
    pub const fn outcome(self) -> Option<Outcome> {
        match self {
            Self::Ending(outcome) | Self::Ended(outcome) => Some(outcome),
            _ => None,
        }
    }

    /// Returns the position in the lifecycle. Unlike `Ord`, it ranks both outcomes equally.
    const fn rank(self) -> u8 {
        match self {
            Self::Absent => 0,
            Self::Open => 1,
            Self::Prepared => 2,
            Self::Ending(_) => 3,
            Self::Ended(_) => 4,
            Self::Expired => 5,
        }
    }
}

/// The kind of a request about one transaction.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Request {
    /// `begin`
    Begin,
    /// `prepare`
    Prepare,
    /// `commit`
    Commit,
    /// `abort`
    Abort,
    /// `ack` of this outcome by the transaction's participant
    Ack(Outcome),
    /// A `GET`, a listing, or any other request that changes nothing
    Read,
}

/// The result of a request.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Response {
    /// A 2xx response that reported this state.
    Acknowledged(State),
    /// A rejection that reported this state. The request changed nothing.
    Rejected(State),
    /// A rejection because the caller's epoch is stale. The request changed nothing.
    Fenced,
    /// No response, or a response that does not show whether the request took effect.
    Unknown,
}

/// Describes a response that contradicts the model.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Violation(String);

impl fmt::Display for Violation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

/// A request in flight. Pass it to [`Oracle::on_response`].
#[derive(Debug, Clone)]
pub struct SentRequest {
    client: String,
    txn: u64,
    request: Request,
    /// The transaction's furthest state when the request was sent. The response is checked against this state, because
    /// concurrent responses can arrive out of order.
    furthest: State,
}

/// The oracle's knowledge of one transaction.
#[derive(Debug, Clone)]
struct TxnModel {
    /// The furthest state that any response has reported.
    furthest: State,
    /// Whether any response has shown that the transaction began.
    exists: bool,
    /// The outcome, once a response has reported it.
    outcome: Option<Outcome>,
    /// For each kind, the number of requests that were sent and not rejected. These took effect, or still may.
    possible_requests: BTreeMap<Request, u64>,
    /// Whether a newer owner's `open` may have aborted the transaction.
    may_be_fenced: bool,
    /// The logical time of the first request that could end the transaction.
    not_ended_before: Option<u64>,
    /// The logical time of the first response that showed the transaction as ended or expired.
    ended_by: Option<u64>,
}

impl TxnModel {
    /// Returns whether the transaction has this outcome, or a request so far could give it this outcome.
    fn may_be(&self, outcome: Outcome) -> bool {
        let request = match outcome {
            Outcome::Committed => Request::Commit,
            Outcome::Aborted => Request::Abort,
        };
        match self.outcome {
            Some(decided) => decided == outcome,
            None => self.is_possible(request) || (outcome == Outcome::Aborted && self.may_be_fenced),
        }
    }

    fn is_possible(&self, request: Request) -> bool {
        self.possible_requests.get(&request).is_some_and(|count| *count > 0)
    }
}

/// The number of results of each kind. Tests check them to confirm that a run covered each case.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Counts {
    /// Requests with a 2xx response.
    pub acknowledged: u64,
    /// Requests that were rejected for a reason other than fencing.
    pub rejected: u64,
    /// Requests with an unknown result.
    pub unknown: u64,
    /// Responses that reported an evicted outcome.
    pub expired: u64,
    /// Requests that were rejected because of a newer owner.
    pub fenced: u64,
}

/// The reference model of all clients.
#[derive(Debug, Clone, Default)]
pub struct Oracle {
    clients: BTreeMap<String, ClientModel>,
    /// A logical clock that advances with requests and responses.
    clock: u64,
    /// How many commits and how many aborts the coordinator must retain for each client. `None` forbids eviction.
    keep: Option<usize>,
    counts: Counts,
}

impl Oracle {
    /// Creates an oracle for a coordinator that retains `keep` commits and `keep` aborts for each client, or all
    /// outcomes if `keep` is `None`.
    pub fn new(keep: Option<usize>) -> Self {
        Self { keep, ..Self::default() }
    }

    /// Returns the counts so far.
    pub const fn counts(&self) -> Counts {
        self.counts
    }

    /// Records a request. Call this before sending it.
    pub fn on_request(&mut self, client: &str, txn: u64, request: Request) -> SentRequest {
        self.clock += 1;
        let now = self.clock;
        let known = self.client(client).on_request(txn);
        *known.possible_requests.entry(request).or_default() += 1;
        if matches!(request, Request::Commit | Request::Abort) {
            known.not_ended_before.get_or_insert(now);
        }
        SentRequest { client: client.to_owned(), txn, request, furthest: known.furthest }
    }

    /// Records and checks the result of a request.
    ///
    /// # Errors
    /// The response contradicts the model.
    pub fn on_response(&mut self, sent: &SentRequest, response: Response) -> Result<(), Violation> {
        self.clock += 1;
        let violation = |reason: &str| Violation(format!("{sent:?} got the response {response:?}: {reason}"));
        let state = match response {
            Response::Unknown => {
                self.counts.unknown += 1;
                return Ok(());
            }
            Response::Fenced => {
                self.counts.fenced += 1;
                self.retract(sent);
                let contested = self.client(&sent.client).is_contested();
                return if contested { Ok(()) } else { Err(violation("no other incarnation has opened the client")) };
            }
            Response::Rejected(state) => {
                self.counts.rejected += 1;
                self.retract(sent);
                state
            }
            Response::Acknowledged(state) => {
                self.counts.acknowledged += 1;
                if !is_valid_success(sent.request, state) {
                    return Err(violation("this request cannot succeed with that state"));
                }
                state
            }
        };
        self.observe(&sent.client, sent.txn, sent.furthest, state).map_err(|reason| violation(&reason))
    }

    /// Removes a rejected request from the possible causes of later states.
    fn retract(&mut self, sent: &SentRequest) {
        let known = self.client(&sent.client).txn(sent.txn);
        if let Some(count) = known.possible_requests.get_mut(&sent.request) {
            *count = count.saturating_sub(1);
        }
    }

    /// Checks and records a reported state. `furthest` is the state that was known when the request was sent.
    fn observe(&mut self, client: &str, txn: u64, furthest: State, state: State) -> Result<(), String> {
        if state.rank() < furthest.rank() {
            return Err(format!("an earlier response reported {furthest:?}"));
        }
        if state == State::Expired {
            self.counts.expired += 1;
            self.check_eviction(client, txn)?;
        }
        let now = self.clock;
        let known = self.client(client).txn(txn);
        match state {
            State::Absent | State::Expired => {}
            _ if !known.is_possible(Request::Begin) => return Err("the transaction was never begun".to_owned()),
            State::Prepared if !known.is_possible(Request::Prepare) => {
                return Err("the transaction was never prepared".to_owned());
            }
            _ => {}
        }
        known.exists |= !matches!(state, State::Absent | State::Expired);
        if let Some(outcome) = state.outcome() {
            if !known.may_be(outcome) {
                return Err(format!("no request explains this outcome; the known outcome is {:?}", known.outcome));
            }
            known.outcome = Some(outcome);
        }
        if state.rank() > known.furthest.rank() {
            known.furthest = state;
        }
        if matches!(state, State::Ended(_) | State::Expired) {
            known.ended_by.get_or_insert(now);
        }
        Ok(())
    }

    /// Checks that the coordinator was allowed to evict this transaction's outcome.
    ///
    /// At least `keep` other transactions with the same outcome must possibly have ended later. The client's last
    /// commit is never evicted.
    fn check_eviction(&mut self, client: &str, txn: u64) -> Result<(), String> {
        let Some(keep) = self.keep else { return Err("this coordinator must not evict outcomes".to_owned()) };
        let known = self.client(client);
        let evicted = known.txn(txn).clone();
        let mut possible_outcomes =
            [Outcome::Committed, Outcome::Aborted].into_iter().filter(|outcome| evicted.may_be(*outcome));
        let is_allowed = possible_outcomes.any(|outcome| {
            let later = known.others(txn).filter(|(_, other)| {
                other.may_be(outcome) && other.ended_by.unwrap_or(u64::MAX) > evicted.not_ended_before.unwrap_or(0)
            });
            let is_last_commit = outcome == Outcome::Committed
                && !known.others(txn).any(|(id, other)| id > txn && other.may_be(Outcome::Committed));
            !is_last_commit && later.count() >= keep
        });
        // The coordinator reports every unknown id up to the greatest evicted id as expired, even one that never began.
        if is_allowed || (evicted.outcome.is_none() && !evicted.exists) {
            return Ok(());
        }
        let others: Vec<_> = known.others(txn).map(|(id, other)| (id, other.outcome, other.ended_by)).collect();
        Err(format!(
            "evicted one of the newest {keep} outcomes of its kind, or the last commit: {evicted:?}; the other \
             transactions as (id, outcome, ended by): {others:?}"
        ))
    }

    fn client(&mut self, name: &str) -> &mut ClientModel {
        self.clients.entry(name.to_owned()).or_default()
    }

    /// Returns the numbers of all known transactions, by client.
    pub fn all(&self) -> BTreeMap<String, BTreeSet<u64>> {
        self.clients.iter().map(|(name, client)| (name.clone(), client.ids())).collect()
    }

    /// Returns the furthest state that any response has reported for a transaction.
    pub fn furthest_state(&self, client: &str, txn: u64) -> State {
        self.clients.get(client).map_or(State::Absent, |model| model.furthest(txn))
    }
}

/// Returns whether a 2xx response to this request may report this state.
fn is_valid_success(request: Request, state: State) -> bool {
    match request {
        Request::Begin | Request::Read => !matches!(state, State::Absent | State::Expired),
        Request::Prepare => {
            matches!(state, State::Prepared | State::Ending(Outcome::Committed) | State::Ended(Outcome::Committed))
        }
        Request::Commit => state.outcome() == Some(Outcome::Committed),
        Request::Abort => state.outcome() == Some(Outcome::Aborted),
        // The transactions of these tests have one participant at most.
        Request::Ack(outcome) => state == State::Ended(outcome),
    }
}
