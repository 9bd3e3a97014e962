//! What is known of a client's transactions: read from the compacted topic of markers, the proof of every commit.
//!
//! | key | value | written |
//! |---|---|---|
//! | `<owner>` | a [`Marker`] | by the Kafka transaction that shows the rows |
//! | `<owner> <txnId>` | where its staged rows begin at the earliest: begun, and not ended | by `begin`; removed by the same Kafka transaction, or by `abort` |
//! | `<owner> .` | nothing | before reading, so that reading knows where to end |
//! | `<owner>!<txnId>` | `1`: aborted | by `abort`, before it removes the note; pruned by a commit |
//! | `<owner>!` | a receipt: the offset of a committed marker | after a direct commit, or if an open Kafka transaction hides that marker |
//! | `<owner>#<key>` | a [claim](super::claims), or a [slot](super::slots) | by the runtime |
//!
//! A direct commit writes no note. Other keys without a space are ignored, also by 35a2bae.

use std::{
    collections::{BTreeMap, BTreeSet},
    fmt,
    sync::{Mutex, MutexGuard, PoisonError},
};

use ratified_runtime::{ClientName, Outcome, TxnId};

use super::{
    outputs::Outputs,
    proof::{Marker, read_note},
};

/// Abort records that an owner keeps. A commit stays provable until this many later transactions have been aborted.
const KEPT_ABORTS: usize = 1024;
/// Transactions that a process remembers to have noted.
const MAX_NOTED: usize = 1024;
/// Partitions of the topic of markers, and of the one that rows are staged in. An owner has the same number in both, so that one
/// partition of markers tells what is needed of one partition of rows. It never changes.
pub(super) const PARTITIONS: i32 = 16;

/// Whose transactions they are: a client, within one of the sinks that it writes to at once. `/` is in no client's name.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Owner(String);

impl Owner {
    /// The client in the sink of this name; `main` goes without saying.
    pub(super) fn new(client: &ClientName, sink: &str) -> Self {
        Self(if sink == super::names::MAIN { client.to_string() } else { format!("{client}/{sink}") })
    }

    pub(super) fn as_str(&self) -> &str {
        &self.0
    }

    /// Which partition is its own.
    pub(super) fn partition(&self) -> i32 {
        let positive = i32::try_from(crc32fast::hash(self.0.as_bytes()) >> 1).unwrap_or_default();
        positive % PARTITIONS
    }

    /// The key of the note that a transaction was begun.
    pub(super) fn note(&self, txn_id: TxnId) -> String {
        format!("{} {txn_id}", self.0)
    }

    pub(super) fn abort_record(&self, txn_id: TxnId) -> String {
        format!("{}!{txn_id}", self.0)
    }

    pub(super) fn receipt(&self) -> String {
        format!("{}!", self.0)
    }

    /// Without this record, readers of the marker at this offset wait for the open transactions of other clients.
    pub(super) fn receipt_for(&self, offset: i64) -> (String, Option<Vec<u8>>) {
        (self.receipt(), Some(offset.to_string().into_bytes()))
    }

    /// The key of what ends a reading.
    pub(super) fn barrier(&self) -> String {
        format!("{} .", self.0)
    }
}

impl fmt::Display for Owner {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

/// What is to be done about a commit.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Verdict {
    /// Its marker says that it is visible.
    Committed,
    /// It was begun and not ended.
    Open,
    /// Its note lies behind what was read.
    Unread,
    /// It was aborted, or committed longer ago than markers tell, or its note is lost.
    Ended,
}

/// Transactions that this process has noted and not ended. Nobody else can have committed one that was noted after others were
/// fenced, without fencing this process; so its note need not be read.
#[derive(Debug, Default)]
pub(super) struct Noted(Mutex<BTreeSet<(TxnId, Owner)>>);

impl Noted {
    fn all(&self) -> MutexGuard<'_, BTreeSet<(TxnId, Owner)>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(super) fn begun(&self, owner: &Owner, txn_id: TxnId) {
        let mut all = self.all();
        all.insert((txn_id, owner.clone()));
        // Somebody else commits the oldest ones: their notes are read.
        if all.len() > MAX_NOTED {
            all.pop_first();
        }
    }

    pub(super) fn ended(&self, owner: &Owner, txn_id: TxnId) {
        self.all().remove(&(txn_id, owner.clone()));
    }

    pub(super) fn contains(&self, owner: &Owner, txn_id: TxnId) -> bool {
        self.all().contains(&(txn_id, owner.clone()))
    }
}

/// What was read of an owner, and what this committer has done since.
#[derive(Debug, Clone, Default)]
pub(super) struct Known {
    marker: Marker,
    begun: BTreeSet<TxnId>,
    aborted: BTreeSet<TxnId>,
    /// Everything below was read.
    read_to: i64,
}

impl Known {
    /// Where to go on reading; 0 if nothing was read.
    pub(super) fn read_to(&self) -> i64 {
        self.read_to
    }

    /// Notes that everything below `end` was read.
    pub(super) fn passed(&mut self, end: i64) {
        self.read_to = self.read_to.max(end);
    }

    pub(super) fn outputs(&self) -> &Outputs {
        &self.marker.outputs
    }

    pub(super) fn marker(&self) -> &Marker {
        &self.marker
    }

    pub(super) fn is_aborted(&self, txn_id: TxnId) -> bool {
        self.aborted.contains(&txn_id)
    }

    /// The outcome of a direct commit whose Kafka transaction has ended. `None` if it is too old to be known.
    pub(super) fn direct_outcome(&self, txn_id: TxnId) -> Option<Outcome> {
        if self.is_committed(txn_id) {
            Some(Outcome::Committed)
        } else if self.is_aborted(txn_id) || self.marker.would_list(txn_id) {
            Some(Outcome::Aborted)
        } else {
            self.marker.range_contains(txn_id).then_some(Outcome::Committed)
        }
    }

    /// The abort records that the next commit deletes.
    pub(super) fn surplus_aborts(&self) -> Vec<TxnId> {
        self.aborted.iter().rev().skip(KEPT_ABORTS).copied().collect()
    }

    pub(super) fn aborted_ids(&self) -> Vec<TxnId> {
        self.aborted.iter().copied().collect()
    }

    /// Takes a record of the partition.
    ///
    /// # Errors
    /// A marker or a note that cannot be read.
    pub(super) fn take(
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
            // A client whose name only begins like this one.
            _ => {}
        }
        Ok(())
    }

    /// What to do about a commit of a transaction whose note has this offset, and may have been [noted](Noted) here.
    pub(super) fn verdict(&self, txn_id: TxnId, noted_at: i64, is_noted_here: bool) -> Verdict {
        if self.is_committed(txn_id) {
            Verdict::Committed
        } else if self.aborted.contains(&txn_id) {
            Verdict::Ended
        } else if self.begun.contains(&txn_id) {
            Verdict::Open
        } else if noted_at < self.read_to {
            if self.marker.range_contains(txn_id) { Verdict::Committed } else { Verdict::Ended }
        } else if is_noted_here {
            Verdict::Open
        } else {
            Verdict::Unread
        }
    }

    /// Whether its marker says that it is visible.
    pub(super) fn is_committed(&self, txn_id: TxnId) -> bool {
        self.marker.committed.contains(&txn_id)
    }

    /// The marker that a commit writes, and the abort records that it deletes.
    pub(super) fn marker_with(&self, txn_id: TxnId) -> (Marker, Vec<TxnId>) {
        let pruned = self.surplus_aborts();
        (self.marker.with(txn_id).pruning(&pruned), pruned)
    }

    /// An abort has succeeded.
    pub(super) fn aborted(&mut self, txn_id: TxnId) {
        self.begun.remove(&txn_id);
        self.aborted.insert(txn_id);
    }

    /// What was begun and not ended, in ascending order.
    pub(super) fn open_ids(&self) -> Vec<TxnId> {
        self.begun.iter().copied().filter(|id| !self.is_committed(*id)).collect()
    }

    /// The newest that are visible, in ascending order.
    pub(super) fn committed_ids(&self) -> Vec<TxnId> {
        self.marker.committed.iter().copied().collect::<BTreeSet<_>>().into_iter().collect()
    }
}

/// The transactions of all owners of a partition that were begun and not ended, with where their staged rows begin at the earliest.
#[derive(Debug, Default)]
pub(super) struct Unfinished {
    begins: BTreeMap<Vec<u8>, i64>,
    read_to: i64,
}

impl Unfinished {
    /// Where to go on reading; 0 if nothing was read.
    pub(super) fn read_to(&self) -> i64 {
        self.read_to
    }

    /// Takes a record of the partition.
    pub(super) fn take(&mut self, offset: i64, key: Option<&[u8]>, value: Option<&[u8]>) {
        self.read_to = self.read_to.max(offset.saturating_add(1));
        let Some(key) = key.filter(|key| key.contains(&b' ') && !key.ends_with(b" .")) else { return };
        match value {
            // What cannot be read keeps everything.
            Some(note) => drop(self.begins.insert(key.to_owned(), read_note(note).unwrap_or_default())),
            None => drop(self.begins.remove(key)),
        }
    }

    /// Below which offset no staged row is needed any more, of those below `end`.
    ///
    /// Rows are staged after their note was acknowledged. So if `end` was looked up before the barrier was written up to which was
    /// read here, whatever lies below it is of a transaction that is known here.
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

    fn note(known: &mut Known, offset: i64, number: usize, value: Option<&[u8]>) {
        let owner = owner("a.1");
        known.take(&owner, offset, Some(owner.note(id(number)).as_bytes()), value).unwrap();
    }

    #[test]
    fn an_owner_is_a_client_in_one_of_its_sinks() {
        let client = "shop.sink.0".parse().unwrap();
        assert_eq!(Owner::new(&client, "main").as_str(), "shop.sink.0");
        let other = Owner::new(&client, "sums");
        assert_eq!((other.as_str(), other.barrier().as_str()), ("shop.sink.0/sums", "shop.sink.0/sums ."));
        assert_eq!(other.note(id(1)), "shop.sink.0/sums 0190f2c4-7a61-7c3e-9d0a-000000000001");
    }

    #[test]
    fn a_client_is_found_in_the_same_partition_for_ever() {
        // crc32 of the name, without its lowest bit, among 16. Another result would lose every proof.
        assert_eq!((owner("123456789").partition(), PARTITIONS), ((0x3926 >> 1) % 16, 16));
    }

    fn commit(known: &mut Known, number: usize) {
        let (ours, (marker, pruned)) = (owner("a.1"), known.marker_with(id(number)));
        known.take(&ours, 8, Some(b"a.1"), Some(&serde_json::to_vec(&marker).unwrap())).unwrap();
        pruned.into_iter().for_each(|id| known.take(&ours, 8, Some(ours.abort_record(id).as_bytes()), None).unwrap());
    }

    #[test]
    fn every_commit_stays_provable_and_nothing_else_passes_for_one() {
        let mut known = Known::default();
        let expected = |n| match n {
            0 | 3000 => Verdict::Ended,
            _ if n % 100 == 7 => Verdict::Open,
            _ if n % 5 == 0 => Verdict::Ended,
            _ => Verdict::Committed,
        };
        // Out of order. The notes of 0 and 3000 are lost.
        for n in (1..3000).map(|n| n * 7 % 3000) {
            note(&mut known, 1, n, Some(b"0"));
            match expected(n) {
                Verdict::Committed => commit(&mut known, n),
                Verdict::Ended => known.aborted(id(n)),
                _ => {}
            }
        }
        (0..=3000).for_each(|n| assert_eq!(known.verdict(id(n), 1, false), expected(n), "{n}"));
        assert_eq!(known.committed_ids().len(), crate::KEPT_COMMITS);

        (4000..4000 + KEPT_ABORTS).for_each(|n| known.aborted(id(n)));
        commit(&mut known, 9000);
        assert_eq!(known.aborted.len(), KEPT_ABORTS);
        (0..3000).step_by(5).for_each(|n| assert_eq!(known.verdict(id(n), 1, false), Verdict::Ended, "{n}"));
    }

    #[test]
    fn a_direct_commit_that_has_left_the_list_is_never_reported_as_aborted() {
        let mut known = Known::default();
        known.aborted(id(5));
        (2..200).filter(|n| ![5, 190].contains(n)).for_each(|n| commit(&mut known, n));
        let (committed, aborted) = (Some(Outcome::Committed), Some(Outcome::Aborted));
        let outcomes = [1, 2, 5, 190, 199, 200].map(|n| known.direct_outcome(id(n)));
        assert_eq!(outcomes, [None, committed, aborted, aborted, committed, aborted]);
    }

    #[test]
    fn what_was_begun_is_open_until_it_is_ended() {
        let mut known = Known::default();
        note(&mut known, 5, 1, Some(b"1"));
        note(&mut known, 6, 2, Some(b"1"));
        note(&mut known, 7, 2, None);
        assert_eq!((known.open_ids(), known.read_to()), (vec![id(1)], 8));
        for is_noted_here in [false, true] {
            let verdict = |n| known.verdict(id(n), 7, is_noted_here);
            assert_eq!([1, 2, 3].map(verdict), [Verdict::Open, Verdict::Ended, Verdict::Ended]);
        }
        // Begun since: by this process, or by another one, whose note must be read.
        assert_eq!([true, false].map(|here| known.verdict(id(3), 8, here)), [Verdict::Open, Verdict::Unread]);
        commit(&mut known, 1);
        assert_eq!((known.verdict(id(1), 5, false), known.open_ids()), (Verdict::Committed, vec![]));
        assert_eq!(known.committed_ids(), [id(1)]);
        note(&mut known, 9, 3, Some(b"1"));
        known.aborted(id(3));
        assert_eq!(known.verdict(id(3), 9, true), Verdict::Ended);
    }

    #[test]
    fn what_was_noted_here_is_known_until_it_is_ended_or_too_old() {
        let (noted, owners) = (Noted::default(), [owner("a"), owner("b")]);
        noted.begun(&owners[0], id(0));
        assert_eq!(owners.each_ref().map(|owner| noted.contains(owner, id(0))), [true, false]);
        (1..=MAX_NOTED).for_each(|number| noted.begun(&owners[0], id(number)));
        noted.ended(&owners[0], id(2));
        assert_eq!(
            [0, 1, 2, MAX_NOTED].map(|number| noted.contains(&owners[0], id(number))),
            [false, true, false, true]
        );
    }

    #[test]
    fn clients_whose_names_begin_alike_are_told_apart() {
        let (ours, mut known) = (owner("a.1"), Known::default());
        let marker = serde_json::to_vec(&Marker::default().with(id(1))).unwrap();
        for other in ["a.10", "a.1-x", "a", "A.1"].map(owner) {
            known.take(&ours, 0, Some(other.as_str().as_bytes()), Some(&marker)).unwrap();
            known.take(&ours, 0, Some(other.note(id(2)).as_bytes()), Some(b"1")).unwrap();
        }
        let of_another_sink = Owner::new(&"a.1".parse().unwrap(), "sums");
        known.take(&ours, 0, Some(of_another_sink.as_str().as_bytes()), Some(&marker)).unwrap();
        known.take(&ours, 9, Some(ours.barrier().as_bytes()), None).unwrap();
        known.take(&ours, 3, None, None).unwrap();
        assert_eq!((known.committed_ids(), known.open_ids(), known.read_to()), (vec![], vec![], 10));
        known.take(&ours, 10, Some(b"a.1"), Some(&marker)).unwrap();
        assert_eq!(known.committed_ids(), [id(1)]);
    }

    #[test]
    fn rows_are_needed_from_where_the_first_unfinished_transaction_of_any_owner_may_begin() {
        let mut all = Unfinished::default();
        let (one, other) = (owner("a").note(id(1)), owner("b").note(id(1)));
        assert_eq!(all.needed_from(9), 9);
        all.take(3, Some(one.as_bytes()), Some(b"5"));
        all.take(4, Some(other.as_bytes()), Some(b"7"));
        all.take(5, Some(b"a"), Some(b"{}"));
        all.take(6, Some(b"c ."), None);
        assert_eq!((all.needed_from(9), all.needed_from(2), all.read_to()), (5, 2, 7));
        all.take(7, Some(one.as_bytes()), None);
        assert_eq!(all.needed_from(9), 7);
        all.take(8, Some(one.as_bytes()), Some(b"what?"));
        assert_eq!(all.needed_from(9), 0);
    }

    #[test]
    fn a_marker_that_is_removed_or_unknown_is_refused() {
        let (ours, mut known) = (owner("a.1"), Known::default());
        assert!(known.take(&ours, 0, Some(b"a.1"), None).unwrap_err().contains("removed the marker of a.1"));
        assert!(known.take(&ours, 0, Some(b"a.1"), Some(b"{}")).unwrap_err().contains("cannot be read"));
        assert!(known.take(&ours, 0, Some(b"a.1 x"), Some(b"1")).unwrap_err().contains("names no transaction"));
    }
}
