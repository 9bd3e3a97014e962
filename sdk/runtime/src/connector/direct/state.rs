//! The contents of a marker, and the rules that read them. Its `claims` are the job's records (`record_keys.rs`),
//! including *heads*, which hold the last commit of a job without a coordinator.

use std::collections::BTreeMap;

use base64::{Engine, engine::general_purpose::STANDARD};
use ratified_protocol::{Payload, TxnId, describe_position};
use serde::{Deserialize, Deserializer, Serialize, Serializer, de::Error as _};
use uuid::Uuid;

use crate::{
    connector::{Head, Key, author::VersionUpTo},
    error::SinkError,
};

/// Old commits are pruned in groups of this size, because pruning lists the spool.
const PRUNE_STEP: usize = 64;
const COMMIT_BYTES: usize = 20;
/// The tag of a direct commit. A spooled one has the random tag of its spool.
pub(super) const DIRECT_TAG: u32 = 0;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Commit {
    pub(super) txn: TxnId,
    /// Separates two sinks that share a marker and commit the same transaction.
    pub(super) tag: u32,
}

impl Commit {
    pub(super) const fn direct(txn: TxnId) -> Self {
        Self { txn, tag: DIRECT_TAG }
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Proof {
    Present,
    Absent,
    /// The commit is not listed, but it is old enough to have been pruned.
    Expired,
}

/// Changes to the claims. `None` removes a record.
pub(super) type Changes = BTreeMap<String, Option<Vec<u8>>>;

/// The fields that a commit changes come last, because PostgreSQL does not log the unchanged start of a row.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct State {
    /// 2 if the marker has a commit row (`rows.rs`).
    version: VersionUpTo<2>,
    key: String,
    /// Identifies the destination, and is shared by its backups and replicas.
    pub(super) id: Uuid,
    /// The [target](super::DirectSink::target_id) of the last direct commit.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) target: Option<String>,
    /// The values are Base64.
    claims: BTreeMap<String, String>,
    /// New at each write, so that a value never returns and a late compare-and-set always fails. It is random, or the
    /// id of the commit in the commit row.
    pub(super) revision: Uuid,
    /// No pruned id is greater.
    pruned: Option<TxnId>,
    /// In the order of their commits.
    #[serde(serialize_with = "pack", deserialize_with = "unpack")]
    commits: Vec<Commit>,
}

impl State {
    pub(super) fn new(key: &str) -> Self {
        Self {
            version: VersionUpTo::default(),
            key: key.to_owned(),
            id: Uuid::new_v4(),
            target: None,
            claims: BTreeMap::new(),
            revision: Uuid::nil(),
            pruned: None,
            commits: Vec::new(),
        }
    }

    pub(super) fn decode(key: &str, text: &str) -> Result<Self, SinkError> {
        let state: Self = serde_json::from_str(text).map_err(|error| {
            SinkError::unusable(format!(
                "cannot decode the marker of {key} ({} bytes): {error}. Store markers unchanged, with space for 1 MiB",
                text.len()
            ))
        })?;
        if state.key != key {
            let found = state.key;
            let why = format!("reading the marker of {key} returned that of {found:?}; compare keys case-sensitively");
            return Err(SinkError::unusable(why));
        }
        Ok(state)
    }

    /// Starts a new revision, and returns its text.
    pub(super) fn revise(&mut self) -> Result<String, SinkError> {
        self.revision = Uuid::new_v4();
        serde_json::to_string(self).map_err(SinkError::unusable)
    }

    pub(super) fn proof(&self, commit: Commit) -> Proof {
        if self.commits.contains(&commit) {
            Proof::Present
        } else if self.pruned >= Some(commit.txn) {
            Proof::Expired
        } else {
            Proof::Absent
        }
    }

    pub(super) fn txns(&self) -> Vec<TxnId> {
        let mut txns: Vec<_> = self.commits.iter().map(|commit| commit.txn).collect();
        txns.sort_unstable();
        txns.dedup();
        txns
    }

    /// Adds a commit, keeps at least `kept`, and returns those that it prunes.
    pub(super) fn add(&mut self, commit: Commit, kept: usize) -> Vec<Commit> {
        self.commits.push(commit);
        let excess = self.commits.len().saturating_sub(kept);
        let pruned: Vec<_> = self.commits.drain(..if excess < PRUNE_STEP { 0 } else { excess }).collect();
        self.pruned = pruned.iter().map(|commit| commit.txn).max().max(self.pruned);
        pruned
    }

    /// Prunes the direct commits before the last `kept`. A spooled commit stays, because its spool may still exist.
    pub(super) fn prune_direct(&mut self, kept: usize) {
        let mut excess = self.commits.iter().filter(|commit| commit.tag == DIRECT_TAG).count().saturating_sub(kept);
        self.commits.retain(|commit| {
            let is_pruned = commit.tag == DIRECT_TAG && excess > 0;
            if is_pruned {
                excess -= 1;
                self.pruned = self.pruned.max(Some(commit.txn));
            }
            !is_pruned
        });
    }

    pub(super) fn has_commit_row(&self) -> bool {
        self.version == VersionUpTo::LATEST
    }

    pub(super) fn last_direct_commit(&self) -> Option<TxnId> {
        self.commits.iter().rfind(|commit| commit.tag == DIRECT_TAG).map(|commit| commit.txn)
    }

    /// Makes this a marker with a commit row. That has one id, `last`, and every earlier one counts as pruned.
    pub(super) fn use_commit_row(&mut self, last: TxnId) {
        self.version = VersionUpTo::LATEST;
        self.commits.retain(|commit| commit.tag != DIRECT_TAG || commit.txn == last);
        let before = TxnId::try_from(Uuid::from_u128(last.as_uuid().as_u128().saturating_sub(1)));
        self.pruned = self.pruned.max(Some(before.unwrap_or(last)));
    }

    /// The state that a commit row means on this base: its commit, whose record has this value, replaces the base's.
    pub(super) fn after_direct_commit(&self, txn: TxnId, value: Vec<u8>) -> Self {
        let replaced = self.last_direct_commit().into_iter().flat_map(|old| [Key::Commit(old), Key::Done(old)]);
        let added = [(Key::Commit(txn), Some(value)), (Key::Done(txn), Some(Vec::new()))];
        let changes = replaced.map(|key| (key, None)).chain(added).map(|(key, value)| (key.to_string(), value));
        let mut state = Self { revision: txn.as_uuid(), ..self.clone() };
        state.change_claims(&changes.collect());
        state.commits.push(Commit::direct(txn));
        state.use_commit_row(txn);
        state
    }

    /// Removes the commit from each superseded head, where it would double the marker's size after a restart. A reader
    /// lists the records, and then reads their values. So a head keeps its commit unless a commit record that is as old
    /// is about to be replaced. A reader that sees the shorter head then misses that record, and starts again.
    pub(super) fn shorten_heads(&mut self, is_superseded: impl Fn(Head) -> bool) {
        let keys: Vec<_> = self.claims.keys().filter_map(|key| Key::parse(key)).collect();
        let commits = keys.iter().filter_map(|key| if let Key::Commit(txn) = key { Some(*txn) } else { None });
        let Some(oldest) = commits.min() else { return };
        for key in keys {
            if matches!(key, Key::Head(head) if is_superseded(head))
                && let Ok(Some(value)) = self.claim(&key.to_string())
                && let Some(shorter) = without_commit(&value, oldest)
            {
                self.claims.insert(key.to_string(), STANDARD.encode(shorter));
            }
        }
    }

    pub(super) const fn has_pruned(&self) -> bool {
        self.pruned.is_some()
    }

    /// Removes all commits. The new id keeps their handles from being settled as aborted.
    pub(super) fn forget_commits(&mut self) {
        self.id = Uuid::new_v4();
        self.pruned = None;
        self.commits = Vec::new();
    }

    pub(super) fn claim_keys(&self) -> Vec<String> {
        self.claims.keys().cloned().collect()
    }

    pub(super) fn has_claim(&self, key: &str) -> bool {
        self.claims.contains_key(key)
    }

    pub(super) fn claim(&self, key: &str) -> Result<Option<Vec<u8>>, SinkError> {
        self.claims.get(key).map(|value| STANDARD.decode(value)).transpose().map_err(SinkError::unusable)
    }

    pub(super) fn position(&self) -> Option<String> {
        #[derive(Deserialize)]
        struct Record {
            payload: Payload,
        }
        let record = self.claim(&Key::Commit(self.commits.last()?.txn).to_string()).ok()??;
        describe_position(serde_json::from_slice::<Record>(&record).ok()?.payload.as_bytes())
    }

    /// The targets in the newest head record that has a value. Heads sort by their age.
    pub(super) fn targets(&self) -> Vec<String> {
        #[derive(Deserialize)]
        struct HeadValue {
            targets: Vec<String>,
        }
        let mut keys = self.claims.keys().rev().filter(|key| matches!(Key::parse(key), Some(Key::Head(_))));
        let newest = keys.find_map(|key| serde_json::from_slice::<HeadValue>(&self.claim(key).ok()??).ok());
        newest.map(|head| head.targets).unwrap_or_default()
    }

    pub(super) fn change_claims(&mut self, changes: &Changes) {
        for (key, value) in changes {
            match value {
                Some(value) => self.claims.insert(key.clone(), STANDARD.encode(value)),
                None => self.claims.remove(key),
            };
        }
    }
}

/// A head's value without its commit. `None` unless that commit is `oldest` or a later one.
fn without_commit(head: &[u8], oldest: TxnId) -> Option<Vec<u8>> {
    let mut head: serde_json::Value = serde_json::from_slice(head).ok()?;
    let commit = head.get_mut("commit")?.take();
    let txn: TxnId = commit.get("txn")?.as_str()?.parse().ok()?;
    if txn >= oldest { serde_json::to_vec(&head).ok() } else { None }
}

fn pack<S: Serializer>(commits: &[Commit], serializer: S) -> Result<S::Ok, S::Error> {
    let mut bytes = Vec::with_capacity(commits.len() * COMMIT_BYTES);
    for commit in commits {
        bytes.extend_from_slice(commit.txn.as_bytes());
        bytes.extend_from_slice(&commit.tag.to_be_bytes());
    }
    serializer.serialize_str(&STANDARD.encode(bytes))
}

fn unpack<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Vec<Commit>, D::Error> {
    let bytes = STANDARD.decode(String::deserialize(deserializer)?).map_err(D::Error::custom)?;
    let commit = |bytes: &[u8]| {
        let (txn, tag) = bytes.split_first_chunk()?;
        Some(Commit { txn: TxnId::from_bytes(*txn).ok()?, tag: u32::from_be_bytes(tag.try_into().ok()?) })
    };
    bytes.chunks(COMMIT_BYTES).map(|bytes| commit(bytes).ok_or_else(|| D::Error::custom("invalid commit"))).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn commit(number: u8, tag: u32) -> Commit {
        Commit { txn: format!("01920000-0000-7000-8000-{number:012x}").parse().unwrap(), tag }
    }

    #[test]
    fn a_superseded_head_loses_its_commit_only_beside_a_record_that_is_as_old() {
        let head = Key::Head(Head { epoch: 2, number: 9, token: 1 }).to_string();
        let value = format!(r#"{{"commit":{{"payload":"AQ==","txn":"{}"}},"targets":["t"]}}"#, commit(5, 0).txn);
        let shortened = |record: Option<u8>, is_superseded: bool| {
            let mut state = State::new("job");
            let record = record.map(|number| (Key::Commit(commit(number, 0).txn).to_string(), Some(Vec::new())));
            state.change_claims(&record.into_iter().chain([(head.clone(), Some(value.clone().into()))]).collect());
            state.shorten_heads(|_| is_superseded);
            String::from_utf8(state.claim(&head).unwrap().unwrap()).unwrap()
        };
        for record in [4, 5] {
            assert_eq!(shortened(Some(record), true), r#"{"commit":null,"targets":["t"]}"#);
        }
        for (record, is_superseded) in [(Some(5), false), (Some(6), true), (None, true)] {
            assert_eq!(shortened(record, is_superseded), value);
        }
    }

    #[test]
    fn a_pruned_direct_commit_is_expired_and_spooled_ones_stay() {
        let mut state = State::new("job");
        for added in [commit(1, 0), commit(1, 7), commit(3, 0), commit(5, 0), commit(6, 0)] {
            state.add(added, 128);
            state.prune_direct(2);
        }
        let direct = [1, 3, 4, 5, 6, 7].map(|number| state.proof(commit(number, 0)));
        let expected = [Proof::Expired, Proof::Expired, Proof::Absent, Proof::Present, Proof::Present, Proof::Absent];
        assert_eq!((direct, state.proof(commit(1, 7))), (expected, Proof::Present));
    }
}
