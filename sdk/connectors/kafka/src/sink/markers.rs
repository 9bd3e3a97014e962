//! The records of the compacted marker topic, which proves every commit, and the state that is rebuilt from them.
//!
//! All records of an [`Owner`] are in one partition, under these keys:
//!
//! - `<owner>`: the commit [`Marker`], written by the Kafka transaction that publishes the rows.
//! - `<owner> <txnId>`: the *begin note* of an unfinished transaction. Its value is the lowest offset that the staged
//!   rows can have. `begin` writes it. The publishing Kafka transaction or `abort` removes it.
//! - `<owner> .`: a *barrier* without a value. A reader writes it first, so that it knows where to stop.
//! - `<owner>!<txnId>`: an *abort record* with the value `1`. `abort` writes it before it removes the note, and a later
//!   commit prunes it.
//! - `<owner>!`: a *receipt*, whose value is the offset of a committed marker. It is written after a direct commit, or
//!   if an open Kafka transaction hides that marker.
//! - `<owner>#<key>`: a [claim](super::claims) or a [slot](super::slots), written for the runtime.
//!
//! A direct commit writes no note. Other keys without a space are ignored, also by release 35a2bae.

use std::{
    collections::{BTreeMap, BTreeSet},
    fmt,
};

use ratified_runtime::{ClientName, Outcome, TxnId};

use super::proof::{Marker, read_note};
use crate::mutex::Mutex;

/// A commit stays provable until this many later transactions of its owner have been aborted.
const KEPT_ABORTS: usize = 1024;
/// The capacity of [`BegunHere`].
const MAX_NOTED: usize = 1024;
/// The number of partitions of the marker topic and of the staging topic. It must never change. An owner has the same
/// partition number in both, so the begin notes in one marker partition show which rows of one staging partition are
/// still needed.
pub(super) const PARTITIONS: i32 = 16;

/// A client in one of the sinks that it writes to. No client name contains the separator `/`.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Owner(String);

impl Owner {
    /// Returns `<client>/<sink>`, or only `<client>` for the default sink `main`.
    pub(super) fn new(client: &ClientName, sink: &str) -> Self {
        Self(if sink == super::names::MAIN { client.to_string() } else { format!("{client}/{sink}") })
    }

    pub(super) fn as_str(&self) -> &str {
        &self.0
    }

    pub(super) fn partition(&self) -> i32 {
        let positive = i32::try_from(crc32fast::hash(self.0.as_bytes()) >> 1).unwrap_or_default();
        positive % PARTITIONS
    }

    pub(super) fn note_key(&self, txn_id: TxnId) -> String {
        format!("{} {txn_id}", self.0)
    }

    pub(super) fn abort_record(&self, txn_id: TxnId) -> String {
        format!("{}!{txn_id}", self.0)
    }

    pub(super) fn receipt(&self) -> String {
        format!("{}!", self.0)
    }

    /// Returns the receipt that confirms the marker at this offset. Without it, readers of that marker wait for the
    /// open transactions of other clients.
    pub(super) fn receipt_for(&self, offset: i64) -> (String, Option<Vec<u8>>) {
        (self.receipt(), Some(offset.to_string().into_bytes()))
    }

    pub(super) fn barrier(&self) -> String {
        format!("{} .", self.0)
    }
}

impl fmt::Display for Owner {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

/// The state of a staged transaction according to the marker topic.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum StagedState {
    /// The commit marker covers it, so its rows are published.
    Committed,
    /// It was begun, and neither committed nor aborted.
    Open,
    /// Its begin note is after the last offset that was read.
    Unread,
    /// It was aborted, or its commit is too old for the marker to prove, or its begin note is lost.
    Ended,
}

/// The transactions that this process has begun and not ended.
///
/// If a transaction was begun after the owner's other committers were fenced, no other process can have committed it
/// without fencing this one. Its begin note therefore need not be read back.
#[derive(Debug, Default)]
pub(super) struct BegunHere(Mutex<BTreeSet<(TxnId, Owner)>>);

impl BegunHere {
    pub(super) fn begun(&self, owner: &Owner, txn_id: TxnId) {
        let mut all = self.0.lock();
        all.insert((txn_id, owner.clone()));
        // Another process is probably committing the oldest ones. Forgetting one only means that its note must be read.
        if all.len() > MAX_NOTED {
            all.pop_first();
        }
    }

    pub(super) fn ended(&self, owner: &Owner, txn_id: TxnId) {
        self.0.lock().remove(&(txn_id, owner.clone()));
    }

    pub(super) fn contains(&self, owner: &Owner, txn_id: TxnId) -> bool {
        self.0.lock().contains(&(txn_id, owner.clone()))
    }
}

/// An owner's transactions, as read from the marker topic and updated by this committer since.
#[derive(Debug, Clone, Default)]
pub(super) struct OwnerState {
    /// It lists the recent commits. `would_list` says that an id is new enough to be listed if it had committed. Its
    /// *range* spans the older commits, among which every abort still has its record.
    pub(super) marker: Marker,
    begun: BTreeSet<TxnId>,
    aborted: BTreeSet<TxnId>,
    /// All records before this offset have been read.
    read_to: i64,
}

impl OwnerState {
    pub(super) fn read_to(&self) -> i64 {
        self.read_to
    }

    pub(super) fn passed(&mut self, end: i64) {
        self.read_to = self.read_to.max(end);
    }

    pub(super) fn is_aborted(&self, txn_id: TxnId) -> bool {
        self.aborted.contains(&txn_id)
    }

    /// The outcome of a direct commit whose Kafka transaction has ended, or `None` if it is too old to be known.
    pub(super) fn direct_outcome(&self, txn_id: TxnId) -> Option<Outcome> {
        if self.is_committed(txn_id) {
            Some(Outcome::Committed)
        } else if self.is_aborted(txn_id) || self.marker.would_list(txn_id) {
            Some(Outcome::Aborted)
        } else {
            self.marker.range_contains(txn_id).then_some(Outcome::Committed)
        }
    }

    /// Returns the transactions whose abort records the next commit deletes.
    pub(super) fn surplus_aborts(&self) -> Vec<TxnId> {
        self.aborted.iter().rev().skip(KEPT_ABORTS).copied().collect()
    }

    pub(super) fn aborted_ids(&self) -> Vec<TxnId> {
        self.aborted.iter().copied().collect()
    }

    pub(super) fn apply(
        &mut self,
        owner: &Owner,
        offset: i64,
        key: Option<&[u8]>,
        value: Option<&[u8]>,
    ) -> Result<(), String> {
        self.read_to = self.read_to.max(offset.saturating_add(1));
        let Some(rest) = key.and_then(|key| key.strip_prefix(owner.as_str().as_bytes())) else { return Ok(()) };
        let unreadable = |what, error| {
            format!("the {what} of {owner} at offset {offset} cannot be read: {error}; use the release that wrote it")
        };
        let id = |text| {
            let parsed = std::str::from_utf8(text).ok().and_then(|id| id.parse::<TxnId>().ok());
            parsed
                .ok_or_else(|| format!("the key at offset {offset} names no transaction; only the sink may write here"))
        };
        match (rest, value) {
            ([], Some(value)) => {
                self.marker = serde_json::from_slice(value).map_err(|error| unreadable("commit marker", error))?;
                // A read may end here, before the tombstone of the note.
                if let Some(newest) = self.marker.committed.back() {
                    self.begun.remove(newest);
                }
            }
            ([], None) => {
                return Err(format!("a tombstone removed the marker of {owner}; only the sink may write here"));
            }
            (b" ." | b"!", _) => {}
            ([b' ', txn_id @ ..], Some(note)) => {
                read_note(note).map_err(|error| unreadable("begin note", error))?;
                self.begun.insert(id(txn_id)?);
            }
            ([b' ', txn_id @ ..], None) => drop(self.begun.remove(&id(txn_id)?)),
            ([b'!', txn_id @ ..], Some(_)) => drop(self.aborted.insert(id(txn_id)?)),
            ([b'!', txn_id @ ..], None) => drop(self.aborted.remove(&id(txn_id)?)),
            // The key is a claim, or belongs to a client whose name merely starts with this owner's.
            _ => {}
        }
        Ok(())
    }

    /// `noted_at` is the offset of the transaction's begin note. `is_begun_here` is whether [`BegunHere`] has it.
    pub(super) fn staged_state(&self, txn_id: TxnId, noted_at: i64, is_begun_here: bool) -> StagedState {
        if self.is_committed(txn_id) {
            StagedState::Committed
        } else if self.aborted.contains(&txn_id) {
            StagedState::Ended
        } else if self.begun.contains(&txn_id) {
            StagedState::Open
        } else if noted_at < self.read_to {
            // Its note was removed without an abort record. That proves a commit, but only within the marker's range.
            if self.marker.range_contains(txn_id) { StagedState::Committed } else { StagedState::Ended }
        } else if is_begun_here {
            StagedState::Open
        } else {
            StagedState::Unread
        }
    }

    /// Returns whether the marker lists the transaction among its recent commits.
    pub(super) fn is_committed(&self, txn_id: TxnId) -> bool {
        self.marker.committed.contains(&txn_id)
    }

    /// Returns the marker that a commit writes, and the abort records that it deletes.
    pub(super) fn marker_with(&self, txn_id: TxnId) -> (Marker, Vec<TxnId>) {
        let pruned = self.surplus_aborts();
        (self.marker.with(txn_id).pruning(&pruned), pruned)
    }

    pub(super) fn aborted(&mut self, txn_id: TxnId) {
        self.begun.remove(&txn_id);
        self.aborted.insert(txn_id);
    }

    pub(super) fn open_ids(&self) -> Vec<TxnId> {
        self.begun.iter().copied().filter(|id| !self.is_committed(*id)).collect()
    }

    pub(super) fn committed_ids(&self) -> Vec<TxnId> {
        self.marker.committed.iter().copied().collect::<BTreeSet<_>>().into_iter().collect()
    }
}

/// The unfinished transactions of all owners in one partition, with the lowest offset of each one's staged rows.
#[derive(Debug, Default)]
pub(super) struct Unfinished {
    begins: BTreeMap<Vec<u8>, i64>,
    pub(super) read_to: i64,
}

impl Unfinished {
    pub(super) fn apply(&mut self, offset: i64, key: Option<&[u8]>, value: Option<&[u8]>) {
        self.read_to = self.read_to.max(offset.saturating_add(1));
        let Some(key) = key.filter(|key| key.contains(&b' ') && !key.ends_with(b" .")) else { return };
        match value {
            // An unreadable note counts as offset 0, which keeps all staged rows.
            Some(note) => drop(self.begins.insert(key.to_owned(), read_note(note).unwrap_or_default())),
            None => drop(self.begins.remove(key)),
        }
    }

    /// Returns the offset, at most `end`, before which no staged row is needed any more.
    ///
    /// The caller must fetch `end`, then write a barrier, and then read up to that barrier. Rows are staged only after
    /// their begin note is acknowledged, so every row before `end` then belongs to a transaction whose note was read.
    pub(super) fn needed_from(&self, end: i64) -> i64 {
        self.begins.values().copied().fold(end, i64::min)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn id(number: usize) -> TxnId {
        format!("0190f2c4-7a61-7c3e-9d0a-{number:012x}").parse().unwrap()
    }

    fn owner(client: &str) -> Owner {
        Owner::new(&client.parse().unwrap(), "main")
    }

    fn note(state: &mut OwnerState, offset: i64, number: usize, value: Option<&[u8]>) {
        let owner = owner("a.1");
        state.apply(&owner, offset, Some(owner.note_key(id(number)).as_bytes()), value).unwrap();
    }

    #[test]
    fn an_owner_is_a_client_in_one_of_its_sinks() {
        let client = "shop.sink.0".parse().unwrap();
        assert_eq!(Owner::new(&client, "main").as_str(), "shop.sink.0");
        let other = Owner::new(&client, "sums");
        assert_eq!((other.as_str(), other.barrier().as_str()), ("shop.sink.0/sums", "shop.sink.0/sums ."));
        assert_eq!(other.note_key(id(1)), "shop.sink.0/sums 0190f2c4-7a61-7c3e-9d0a-000000000001");
    }

    #[test]
    fn a_clients_partition_never_changes() {
        // The CRC-32 of the name without its lowest bit, modulo 16. Any other result would lose every stored marker.
        assert_eq!((owner("123456789").partition(), PARTITIONS), ((0x3926 >> 1) % 16, 16));
    }

    fn commit(state: &mut OwnerState, number: usize) {
        let ours = owner("a.1");
        let (marker, pruned) = state.marker_with(id(number));
        state.apply(&ours, 8, Some(b"a.1"), Some(&serde_json::to_vec(&marker).unwrap())).unwrap();
        pruned.into_iter().for_each(|id| state.apply(&ours, 8, Some(ours.abort_record(id).as_bytes()), None).unwrap());
    }

    #[test]
    fn every_commit_stays_provable_and_nothing_else_passes_for_one() {
        let mut state = OwnerState::default();
        let expected = |n| match n {
            0 | 3000 => StagedState::Ended,
            _ if n % 100 == 7 => StagedState::Open,
            _ if n % 5 == 0 => StagedState::Ended,
            _ => StagedState::Committed,
        };
        // Out of order. The notes of 0 and 3000 are lost.
        for n in (1..3000).map(|n| n * 7 % 3000) {
            note(&mut state, 1, n, Some(b"0"));
            match expected(n) {
                StagedState::Committed => commit(&mut state, n),
                StagedState::Ended => state.aborted(id(n)),
                _ => {}
            }
        }
        (0..=3000).for_each(|n| assert_eq!(state.staged_state(id(n), 1, false), expected(n), "{n}"));
        assert_eq!(state.committed_ids().len(), crate::KEPT_COMMITS);

        (4000..4000 + KEPT_ABORTS).for_each(|n| state.aborted(id(n)));
        commit(&mut state, 9000);
        assert_eq!(state.aborted.len(), KEPT_ABORTS);
        (0..3000).step_by(5).for_each(|n| assert_eq!(state.staged_state(id(n), 1, false), StagedState::Ended, "{n}"));
    }

    #[test]
    fn a_direct_commit_that_has_left_the_list_is_never_reported_as_aborted() {
        let mut state = OwnerState::default();
        state.aborted(id(5));
        (2..200).filter(|n| ![5, 190].contains(n)).for_each(|n| commit(&mut state, n));
        let committed = Some(Outcome::Committed);
        let aborted = Some(Outcome::Aborted);
        let outcomes = [1, 2, 5, 190, 199, 200].map(|n| state.direct_outcome(id(n)));
        assert_eq!(outcomes, [None, committed, aborted, aborted, committed, aborted]);
    }

    #[test]
    fn a_begun_transaction_is_open_until_it_commits_or_aborts() {
        let mut state = OwnerState::default();
        note(&mut state, 5, 1, Some(b"1"));
        note(&mut state, 6, 2, Some(b"1"));
        note(&mut state, 7, 2, None);
        assert_eq!((state.open_ids(), state.read_to()), (vec![id(1)], 8));
        for is_begun_here in [false, true] {
            let state_of = |n| state.staged_state(id(n), 7, is_begun_here);
            assert_eq!([1, 2, 3].map(state_of), [StagedState::Open, StagedState::Ended, StagedState::Ended]);
        }
        // The transaction began after the last read: in this process, or in another one, whose note must be read.
        assert_eq!(
            [true, false].map(|here| state.staged_state(id(3), 8, here)),
            [StagedState::Open, StagedState::Unread]
        );
        commit(&mut state, 1);
        assert_eq!((state.staged_state(id(1), 5, false), state.open_ids()), (StagedState::Committed, vec![]));
        assert_eq!(state.committed_ids(), [id(1)]);
        note(&mut state, 9, 3, Some(b"1"));
        state.aborted(id(3));
        assert_eq!(state.staged_state(id(3), 9, true), StagedState::Ended);
    }

    #[test]
    fn a_transaction_begun_here_is_remembered_until_it_ends_or_is_evicted() {
        let begun_here = BegunHere::default();
        let owners = [owner("a"), owner("b")];
        begun_here.begun(&owners[0], id(0));
        assert_eq!(owners.each_ref().map(|owner| begun_here.contains(owner, id(0))), [true, false]);
        (1..=MAX_NOTED).for_each(|number| begun_here.begun(&owners[0], id(number)));
        begun_here.ended(&owners[0], id(2));
        assert_eq!(
            [0, 1, 2, MAX_NOTED].map(|number| begun_here.contains(&owners[0], id(number))),
            [false, true, false, true]
        );
    }

    #[test]
    fn clients_with_a_common_name_prefix_are_kept_apart() {
        let ours = owner("a.1");
        let mut state = OwnerState::default();
        let marker = serde_json::to_vec(&Marker::default().with(id(1))).unwrap();
        for other in ["a.10", "a.1-x", "a", "A.1"].map(owner) {
            state.apply(&ours, 0, Some(other.as_str().as_bytes()), Some(&marker)).unwrap();
            state.apply(&ours, 0, Some(other.note_key(id(2)).as_bytes()), Some(b"1")).unwrap();
        }
        let of_another_sink = Owner::new(&"a.1".parse().unwrap(), "sums");
        state.apply(&ours, 0, Some(of_another_sink.as_str().as_bytes()), Some(&marker)).unwrap();
        state.apply(&ours, 9, Some(ours.barrier().as_bytes()), None).unwrap();
        state.apply(&ours, 3, None, None).unwrap();
        assert_eq!((state.committed_ids(), state.open_ids(), state.read_to()), (vec![], vec![], 10));
        state.apply(&ours, 10, Some(b"a.1"), Some(&marker)).unwrap();
        assert_eq!(state.committed_ids(), [id(1)]);
    }

    #[test]
    fn rows_are_needed_from_where_the_first_unfinished_transaction_of_any_owner_may_begin() {
        let mut all = Unfinished::default();
        let one = owner("a").note_key(id(1));
        let other = owner("b").note_key(id(1));
        assert_eq!(all.needed_from(9), 9);
        all.apply(3, Some(one.as_bytes()), Some(b"5"));
        all.apply(4, Some(other.as_bytes()), Some(b"7"));
        all.apply(5, Some(b"a"), Some(b"{}"));
        all.apply(6, Some(b"c ."), None);
        assert_eq!((all.needed_from(9), all.needed_from(2), all.read_to), (5, 2, 7));
        all.apply(7, Some(one.as_bytes()), None);
        assert_eq!(all.needed_from(9), 7);
        all.apply(8, Some(one.as_bytes()), Some(b"what?"));
        assert_eq!(all.needed_from(9), 0);
    }

    #[test]
    fn a_deleted_or_invalid_marker_is_rejected() {
        let ours = owner("a.1");
        let mut state = OwnerState::default();
        assert!(state.apply(&ours, 0, Some(b"a.1"), None).unwrap_err().contains("removed the marker of a.1"));
        assert!(state.apply(&ours, 0, Some(b"a.1"), Some(b"{}")).unwrap_err().contains("cannot be read"));
        assert!(state.apply(&ours, 0, Some(b"a.1 x"), Some(b"1")).unwrap_err().contains("names no transaction"));
    }
}
