//! What a partition serves: clients with an epoch, and transactions with an outcome.

use std::{collections::BTreeMap, ops::Bound};

use bytes::Bytes;
use ratified_cluster::schema::{Change, Layout, Placement};
use ratified_protocol::{ClientItem, ClientName, Decision, DecisionsAnswer, Epoch, List, Outcome, TxnId};
use uuid::Uuid;

use crate::faults::Defect;

/// `m...` is the partition's, `p<client>` the client's, `c<client>/<txn>` in its cell.
pub(crate) const LAYOUT: Layout = Layout(|key| {
    let name = |key: &[u8]| key.iter().position(|b| *b == b'/').unwrap_or(key.len());
    match key.split_first() {
        Some((b'p', rest)) => Placement::Client(&rest[..name(rest)]),
        Some((b'c', rest)) => Placement::Cell(&rest[..name(rest)]),
        _ => Placement::Partition,
    }
});

/// The number of the newest batch.
const BATCH: &str = "mbatch";
/// Items of a page, and decisions of an answer.
pub(crate) const PAGE_SIZE: usize = 2;

/// What is asked of a partition.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Call {
    /// Raises the epoch of a client.
    Open,
    /// Decides a transaction, unless it is decided.
    Decide(u8, bool),
    /// Asks for its outcome.
    Get(u8),
    /// Lists clients behind a token.
    ListClients(Option<String>),
    /// Pulls decisions behind a cursor.
    PollDecisions(Option<String>),
}

/// What is answered.
#[derive(Debug, Clone, PartialEq)]
pub(crate) enum Response {
    Epoch(u64),
    Outcome(bool),
    Absent,
    Clients(List<ClientItem>),
    Decisions(DecisionsAnswer),
    /// The load that the caller knows was none of this store.
    StoreChanged,
    /// Nothing is known: ask again.
    Unknown,
}

/// What a request comes to.
pub(crate) struct StepResult {
    pub(crate) response: Response,
    /// The batch that it depends on.
    pub(crate) required_batch: u64,
    /// Whether it may be otherwise by now at another owner.
    pub(crate) needs_confirmation: bool,
}

pub(crate) struct StateMachine {
    records: BTreeMap<Bytes, Bytes>,
    /// Which batch has written a key; those that were loaded are not here.
    written: BTreeMap<Bytes, u64>,
    /// Decided transactions by their numbers, which begin anew with each load.
    decided: Vec<Bytes>,
    loads: u64,
    /// What the next batch changes.
    pub(crate) pending_changes: BTreeMap<Bytes, Option<Bytes>>,
    /// Its number.
    pub(crate) next_batch: u64,
}

pub(crate) fn txn_id(number: u8) -> TxnId {
    let id = Uuid::from_u128(0x0190_f2c4_7a61_7c3e_9d0a_0d0f_6b1c_2e00 + u128::from(number));
    id.to_string().parse().unwrap()
}

impl StateMachine {
    pub(crate) fn new(records: BTreeMap<Bytes, Bytes>, loads: u64) -> Self {
        let decided = records.keys().filter(|key| key.starts_with(b"c")).cloned().collect();
        let batch = records.get(BATCH.as_bytes()).map_or(0, |number| text(number).parse::<u64>().unwrap());
        let (written, changes) = (BTreeMap::new(), BTreeMap::new());
        Self { records, written, decided, loads, pending_changes: changes, next_batch: batch + 1 }
    }

    /// Notes this load: later ones know that it was one.
    pub(crate) fn record_load(&mut self) {
        self.put(format!("mloads/{}", self.loads), String::new());
    }

    pub(crate) fn has_load(&self, loads: u64) -> bool {
        loads <= self.loads && self.records.contains_key(format!("mloads/{loads}").as_bytes())
    }

    fn put(&mut self, key: String, value: String) {
        let (key, value) = (Bytes::from(key), Bytes::from(value));
        self.written.insert(key.clone(), self.next_batch);
        self.records.insert(key.clone(), value.clone());
        self.pending_changes.insert(key, Some(value));
    }

    /// What is to be appended.
    pub(crate) fn take_batch(&mut self) -> (u64, Vec<Change>) {
        let number = self.next_batch;
        self.put(BATCH.to_owned(), number.to_string());
        self.next_batch += 1;
        let changes = std::mem::take(&mut self.pending_changes);
        (number, changes.into_iter().map(|(key, value)| Change { key, value }).collect())
    }

    /// The newest batch that anything depends on.
    pub(crate) fn newest_batch(&self) -> u64 {
        if self.pending_changes.is_empty() { self.next_batch - 1 } else { self.next_batch }
    }

    pub(crate) fn step(&mut self, client: Option<&ClientName>, call: &Call, fault: Option<Defect>) -> StepResult {
        let name = client.map_or("", ClientName::as_str);
        let told = match call {
            Call::Open => {
                let key = format!("p{name}");
                let epoch = self.records.get(key.as_bytes()).map_or(0, |epoch| text(epoch).parse::<u64>().unwrap()) + 1;
                self.put(key, epoch.to_string());
                Response::Epoch(epoch)
            }
            Call::Decide(txn, outcome) => {
                let key = format!("c{name}/{txn}");
                if !self.records.contains_key(key.as_bytes()) {
                    self.put(key.clone(), outcome.to_string());
                    self.decided.push(key.clone().into());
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
            Call::ListClients(after) => Response::Clients(self.clients(after.as_deref())),
            Call::PollDecisions(after) => Response::Decisions(self.pull(after.as_deref(), fault)),
        };
        StepResult { response: told, required_batch: self.newest_batch(), needs_confirmation: true }
    }

    /// What is decided is true for ever.
    fn outcome(&self, key: &str) -> StepResult {
        let outcome = text(&self.records[key.as_bytes()]).parse().unwrap();
        let after = self.written.get(key.as_bytes()).copied().unwrap_or_default();
        StepResult { response: Response::Outcome(outcome), required_batch: after, needs_confirmation: false }
    }

    fn clients(&self, after: Option<&str>) -> List<ClientItem> {
        let from = after.map_or_else(|| Bytes::from_static(b"p"), |after| format!("p{after}").into());
        let all = self.records.range((Bound::Excluded(from), Bound::Unbounded)).map(|(key, _)| key);
        let mut names = all.take_while(|key| key.starts_with(b"p")).map(|key| text(&key[1..]));
        let page: Vec<_> = names.by_ref().take(PAGE_SIZE).collect();
        let token = page.last().filter(|_| names.next().is_some()).map(|last| (*last).to_owned());
        List::new(page.iter().map(|name| ClientItem::new(name.parse().unwrap(), Epoch::FIRST)).collect(), token)
    }

    fn pull(&self, after: Option<&str>, fault: Option<Defect>) -> DecisionsAnswer {
        let (loads, number) = after.map_or(("0", "0"), |after| after.split_once('.').unwrap());
        let is_ours = loads == self.loads.to_string() || fault == Some(Defect::CursorOfOtherLoad);
        let heard = if is_ours { number.parse().unwrap() } else { 0 };
        let next: Vec<_> = self.decided.iter().skip(heard).take(PAGE_SIZE).collect();
        let decision = |key: &&Bytes| {
            let (client, txn) = text(&key[1..]).split_once('/').unwrap();
            let outcome = if text(&self.records[*key]) == "true" { Outcome::Committed } else { Outcome::Aborted };
            Decision::new(client.parse().unwrap(), txn_id(txn.parse().unwrap()), outcome, None)
        };
        let cursor = format!("{}.{}", self.loads, heard + next.len());
        DecisionsAnswer::new(next.iter().map(decision).collect(), cursor)
    }
}

fn text(bytes: &[u8]) -> &str {
    std::str::from_utf8(bytes).unwrap()
}
