//! A small stand-in for the coordinator's state machine of one partition. A *client*, like a Kafka `transactional.id`,
//! has an epoch and a few transactions, each of which is decided once.
//!
//! The state is a map of text records. The node that owns the partition writes changes to a log in etcd, in numbered
//! *batches*. Each new owner *loads* the records from etcd under a new *load number*, an owner epoch like a Raft term.
//!
//! | Key | Value |
//! |---|---|
//! | `p<client>` | The client's epoch |
//! | `c<client>/<txn>` | `true` if the transaction committed, `false` if it aborted |
//! | `mloads/<number>` | Empty. The key records that an owner had this load number |
//! | `mbatch` | The number of the newest batch |
//!
//! The first letter of a key only selects the record's place in etcd. See `LAYOUT`.

use std::{collections::BTreeMap, ops::Bound};

use bytes::Bytes;
use ratified_cluster::schema::{Change, Layout, Placement};
use ratified_protocol::{ClientItem, ClientName, Decision, DecisionsResponse, Epoch, List, Outcome, TxnId};
use uuid::Uuid;

use crate::faults::Defect;

/// Says where log compaction stores each record in etcd:
///
/// - `p`: under its own key, which belongs to the client.
/// - `c`: in the client's *cell*, a single etcd value that holds all its outcomes.
/// - `m`: under its own key, which belongs to the partition.
pub(crate) const LAYOUT: Layout = Layout(|key| {
    let name_len = |key: &[u8]| key.iter().position(|byte| *byte == b'/').unwrap_or(key.len());
    match key.split_first() {
        Some((b'p', rest)) => Placement::Client(&rest[..name_len(rest)]),
        Some((b'c', rest)) => Placement::Cell(&rest[..name_len(rest)]),
        _ => Placement::Partition,
    }
});

const BATCH_NUMBER_KEY: &str = "mbatch";
/// The maximum number of clients in a page, and of decisions in the response to a poll.
pub(crate) const PAGE_SIZE: usize = 2;

/// An operation that a user requests. A `u8` is the number of one of the client's transactions.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Call {
    /// Increments the client's epoch.
    Open,
    /// Commits (`true`) or aborts (`false`) a transaction, unless it is already decided.
    Decide(u8, bool),
    /// Reads a transaction's outcome.
    Get(u8),
    /// Lists the clients after a page token, or from the start.
    ListClients(Option<String>),
    /// Reads the decisions after a cursor, or from the start.
    PollDecisions(Option<String>),
}

/// The response to a [`Call`].
#[derive(Debug, Clone, PartialEq)]
pub(crate) enum Response {
    /// The client's new epoch.
    Epoch(u64),
    /// The transaction's outcome: `true` if it committed.
    Outcome(bool),
    /// The transaction is not decided.
    Absent,
    Clients(List<ClientItem>),
    Decisions(DecisionsResponse),
    /// The caller sent a load number from an earlier response, and no record of that number exists, so data was lost.
    StoreChanged,
    /// The call may or may not have been applied. The caller must retry it.
    Unknown,
}

/// A response, and the conditions under which the owner may return it.
pub(crate) struct StepResult {
    pub(crate) response: Response,
    /// The batch that must be durable first.
    pub(crate) required_batch: u64,
    /// Whether a newer owner could have changed this state. The node must then check in etcd that it is still the owner
    /// before it responds. `ownership_term.rs` enforces both conditions.
    pub(crate) needs_confirmation: bool,
}

pub(crate) struct StateMachine {
    /// The current records, including those that are not yet durable.
    records: BTreeMap<Bytes, Bytes>,
    /// The batch that last wrote each key. Keys that are unchanged since the load have no entry.
    batch_of_key: BTreeMap<Bytes, u64>,
    /// The keys of the decided transactions, in the order in which polls return them: first those that were loaded,
    /// sorted by key, and then the newer ones in the order of their decisions.
    decided_keys: Vec<Bytes>,
    /// The number of the current load.
    load: u64,
    /// The changes that the next batch will contain.
    pub(crate) pending_changes: BTreeMap<Bytes, Option<Bytes>>,
    /// The number of the next batch.
    pub(crate) next_batch: u64,
}

/// Returns the protocol's id for a transaction number.
pub(crate) fn txn_id(number: u8) -> TxnId {
    let id = Uuid::from_u128(0x0190_f2c4_7a61_7c3e_9d0a_0d0f_6b1c_2e00 + u128::from(number));
    id.to_string().parse().unwrap()
}

impl StateMachine {
    /// Creates the state machine from the records that the load with number `load` has read.
    pub(crate) fn new(records: BTreeMap<Bytes, Bytes>, load: u64) -> Self {
        let decided_keys = records.keys().filter(|key| key.starts_with(b"c")).cloned().collect();
        let last_batch = records.get(BATCH_NUMBER_KEY.as_bytes()).map_or(0, |value| parse_number(value));
        Self {
            records,
            batch_of_key: BTreeMap::new(),
            decided_keys,
            load,
            pending_changes: BTreeMap::new(),
            next_batch: last_batch + 1,
        }
    }

    /// Writes the record of the current load, so that later owners recognize its number.
    pub(crate) fn record_load(&mut self) {
        self.put(format!("mloads/{}", self.load), String::new());
    }

    /// Returns whether `load` is the current load, or an earlier one that this store has recorded.
    pub(crate) fn has_load(&self, load: u64) -> bool {
        load <= self.load && self.records.contains_key(format!("mloads/{load}").as_bytes())
    }

    fn put(&mut self, key: String, value: String) {
        let key = Bytes::from(key);
        let value = Bytes::from(value);
        self.batch_of_key.insert(key.clone(), self.next_batch);
        self.records.insert(key.clone(), value.clone());
        self.pending_changes.insert(key, Some(value));
    }

    /// Closes the next batch, and returns its number and its changes.
    pub(crate) fn take_batch(&mut self) -> (u64, Vec<Change>) {
        let number = self.next_batch;
        self.put(BATCH_NUMBER_KEY.to_owned(), number.to_string());
        self.next_batch += 1;
        let changes = std::mem::take(&mut self.pending_changes);
        (number, changes.into_iter().map(|(key, value)| Change { key, value }).collect())
    }

    /// Returns the number of the batch that contains the newest change.
    pub(crate) fn newest_batch(&self) -> u64 {
        if self.pending_changes.is_empty() { self.next_batch - 1 } else { self.next_batch }
    }

    /// Applies a call. `client` is `None` for a listing or a poll. `defect` is the run's deliberate bug, if any.
    pub(crate) fn step(&mut self, client: Option<&ClientName>, call: &Call, defect: Option<Defect>) -> StepResult {
        let name = client.map_or("", ClientName::as_str);
        let response = match call {
            Call::Open => {
                let key = format!("p{name}");
                let epoch = self.records.get(key.as_bytes()).map_or(0, |value| parse_number(value)) + 1;
                self.put(key, epoch.to_string());
                Response::Epoch(epoch)
            }
            Call::Decide(txn, is_commit) => {
                let key = format!("c{name}/{txn}");
                // The first decision wins. A later one only gets the stored outcome.
                if !self.records.contains_key(key.as_bytes()) {
                    self.put(key.clone(), is_commit.to_string());
                    self.decided_keys.push(key.clone().into());
                }
                return self.outcome(&key);
            }
            Call::Get(txn) => {
                let key = format!("c{name}/{txn}");
                if self.records.contains_key(key.as_bytes()) {
                    return self.outcome(&key);
                }
                Response::Absent
            }
            Call::ListClients(page_token) => Response::Clients(self.list_clients(page_token.as_deref())),
            Call::PollDecisions(cursor) => Response::Decisions(self.poll_decisions(cursor.as_deref(), defect)),
        };
        // Unlike an outcome, these responses can become stale. They wait for all changes so far to be durable, and for
        // confirmation of ownership.
        StepResult { response, required_batch: self.newest_batch(), needs_confirmation: true }
    }

    /// Returns a transaction's outcome. A durable outcome never changes, so even a fenced owner may return it.
    fn outcome(&self, key: &str) -> StepResult {
        let is_committed = text(&self.records[key.as_bytes()]).parse().unwrap();
        // An outcome that was loaded from etcd is already durable, so it requires only batch 0.
        let required_batch = self.batch_of_key.get(key.as_bytes()).copied().unwrap_or_default();
        StepResult { response: Response::Outcome(is_committed), required_batch, needs_confirmation: false }
    }

    /// Returns the next page of clients. A page token is the last name of the previous page.
    fn list_clients(&self, page_token: Option<&str>) -> List<ClientItem> {
        let start = page_token.map_or_else(|| Bytes::from_static(b"p"), |name| format!("p{name}").into());
        let later_keys = self.records.range((Bound::Excluded(start), Bound::Unbounded)).map(|(key, _)| key);
        let mut names = later_keys.take_while(|key| key.starts_with(b"p")).map(|key| text(&key[1..]));
        let page: Vec<_> = names.by_ref().take(PAGE_SIZE).collect();
        let has_more = names.next().is_some();
        let next_token = page.last().filter(|_| has_more).map(|last| (*last).to_owned());
        List::new(page.iter().map(|name| ClientItem::new(name.parse().unwrap(), Epoch::FIRST)).collect(), next_token)
    }

    /// Returns the next decisions. A cursor is `<load>.<position in decided_keys>`.
    fn poll_decisions(&self, cursor: Option<&str>, defect: Option<Defect>) -> DecisionsResponse {
        let (cursor_load, position) = cursor.map_or(("0", "0"), |cursor| cursor.split_once('.').unwrap());
        // A new owner sorts the decisions by key, so a position from an earlier owner now means another decision. A
        // cursor from another load therefore restarts the poll from the beginning. The planted defect continues at the
        // cursor's position, and so can skip decisions.
        let accepts_cursor = cursor_load == self.load.to_string() || defect == Some(Defect::CursorOfOtherLoad);
        let start = if accepts_cursor { position.parse().unwrap() } else { 0 };
        let keys: Vec<_> = self.decided_keys.iter().skip(start).take(PAGE_SIZE).collect();
        let decision_of = |key: &&Bytes| {
            let (client, txn) = text(&key[1..]).split_once('/').unwrap();
            let outcome = if text(&self.records[*key]) == "true" { Outcome::Committed } else { Outcome::Aborted };
            Decision::new(client.parse().unwrap(), txn_id(txn.parse().unwrap()), outcome, None)
        };
        let next_cursor = format!("{}.{}", self.load, start + keys.len());
        DecisionsResponse::new(keys.iter().map(decision_of).collect(), next_cursor)
    }
}

fn text(bytes: &[u8]) -> &str {
    std::str::from_utf8(bytes).unwrap()
}

fn parse_number(bytes: &[u8]) -> u64 {
    text(bytes).parse().unwrap()
}
