//! The state of the last commit, and the order of writes that keeps it readable: store, commit, clean up.
//!
//! A snapshot is encoded into one buffer, which moves to the state store. The job keeps a copy only up to 4 MiB, and
//! reads a larger one from the store when it returns to its last commit.
//!
//! Every snapshot is deserialized before it commits. Above 4 MiB, `connector/position/pieces.rs` does that in pieces,
//! each with a part of one large collection, to save the memory of a second state. If a piece fails, the whole snapshot
//! is deserialized instead.

use std::{
    collections::{BTreeSet, VecDeque},
    hash::{DefaultHasher, Hasher as _},
    ops::RangeInclusive,
    sync::Arc,
    time::SystemTime,
};

use super::{
    Checkpointed, StateStore,
    format::{self, Clock, Reference, Sequence},
    hold,
};
use crate::{
    error::{Cause, CauseExt as _},
    redact::escaped,
};

/// Leaves most of a commit's 64 KiB to the sink's handle and the position.
const MAX_INLINE_BYTES: usize = 16 << 10;
/// States whose limits add up to this never need a store. The rest is for their headers.
pub(in crate::job) const MAX_INLINE_LIMIT: usize = 16_000;
const MAX_KEPT_BYTES: usize = 4 << 20;
/// The superseded snapshots that a job keeps: as many as fit in `SPARE_BYTES`, within this range.
const SPARES: RangeInclusive<u64> = 2..=32;
const SPARE_BYTES: u64 = 64 << 20;
const RELOAD: &str = "Only if it is lost and the source has all input, empty the destination and use `seek --to start`";

/// A snapshot that a commit can carry or refer to.
pub(in crate::job) struct Saved {
    /// Empty if only the store has it.
    snapshot: Vec<u8>,
    /// Shows whether the next snapshot is the same.
    hash: u64,
    reference: Option<Reference>, // Names the snapshot in the store. `None` if the commit carries it.
    pub(in crate::job) clock: Option<Clock>,
}

impl Saved {
    pub(in crate::job) fn encode(&self) -> Vec<u8> {
        let mut encoded = self.clock.map(Clock::encode).unwrap_or_default();
        encoded.extend(self.reference.map_or_else(|| self.snapshot.clone(), Reference::encode));
        encoded
    }

    fn has(&self, snapshot: &[u8], hash: u64) -> bool {
        match self.reference {
            Some(reference) => self.hash == hash && reference.matches(snapshot),
            None => self.snapshot == snapshot,
        }
    }
}

fn hash_of(snapshot: &[u8]) -> u64 {
    let mut hasher = DefaultHasher::new();
    hasher.write(snapshot);
    hasher.finish()
}

fn spare_count(snapshot_bytes: u64) -> usize {
    (SPARE_BYTES / snapshot_bytes.max(1)).clamp(*SPARES.start(), *SPARES.end()) as usize
}

struct Tracked {
    has_output: bool,
    reference: Option<Reference>,
}

pub(in crate::job) struct CommittedState {
    client_name: String,
    snapshot_prefix: String,
    store: Option<Arc<dyn StateStore>>,
    /// `None` before the job's first commit.
    last: Option<Saved>,
    /// The clock of the next commit. `None` for a job without timers.
    pub(in crate::job) clock: Option<Clock>,
    /// The unpublished commits, newest first, and then the destination's last one. A job that loses its coordinator
    /// returns to the last commit with output, and needs its snapshot.
    recent: VecDeque<Tracked>,
    /// The snapshots that the last cleanup kept.
    kept: BTreeSet<String>,
    /// Whether a cleanup leaves some superseded snapshots. A failover of the destination can bring their commits back.
    pub(in crate::job) keeps_spares: bool,
    /// The bytes of state that the last commit carried or stored.
    pub(in crate::job) written_bytes: u64,
}

impl CommittedState {
    /// Loads the state that the last commit, if there is one, carries or refers to.
    pub(in crate::job) async fn load(
        client: String,
        store: Option<Arc<dyn StateStore>>,
        stored: Option<&[u8]>,
    ) -> Result<Self, Cause> {
        let mut state = Self {
            snapshot_prefix: format::prefix(&client),
            client_name: client,
            store,
            last: None,
            clock: None,
            recent: VecDeque::new(),
            kept: BTreeSet::new(),
            keeps_spares: false,
            written_bytes: 0,
        };
        if let Some(stored) = stored {
            let (clock, stored) = Clock::split(stored).map_err(Cause::new)?;
            state.clock = clock;
            let reference = Reference::decode(stored).map_err(Cause::new)?;
            let snapshot = match reference {
                Some(reference) => state.fetch(reference).await?,
                None => stored.to_vec(),
            };
            state.last = Some(Saved { hash: hash_of(&snapshot), snapshot, reference, clock });
        }
        state.kept = state.needed();
        Ok(state)
    }

    async fn fetch(&self, reference: Reference) -> Result<Vec<u8>, Cause> {
        let name = reference.name(&self.snapshot_prefix);
        let problem = match self.store()?.get(&name).await? {
            Some(snapshot) if reference.matches(&snapshot) => return Ok(snapshot),
            Some(_) => "does not match its checksum; restore it from a backup",
            None => {
                "is not in the state store; configure the store that the previous run used, or restore it from a backup"
            }
        };
        Err(Cause::new(format!("the last commit's snapshot {name} {problem}")).with_remedy(RELOAD))
    }

    fn store(&self) -> Result<&dyn StateStore, Cause> {
        self.store.as_deref().ok_or_else(|| {
            Cause::new(format!(
                "the state exceeds the {MAX_INLINE_BYTES} bytes that fit in a commit; set state_store to a directory, \
                 an object store or a PostgreSQL database"
            ))
        })
    }

    pub(in crate::job) async fn restore(&mut self, states: Vec<&mut dyn Checkpointed>) -> Result<(), Cause> {
        let Some(last) = &mut self.last else {
            states.into_iter().for_each(|state| state.reset());
            return Ok(());
        };
        // A large snapshot is in memory only from `load` to the first restore. Later restores fetch it again.
        let snapshot = match last.reference {
            Some(reference) if last.snapshot.is_empty() => self.fetch(reference).await?,
            _ if last.snapshot.len() > MAX_KEPT_BYTES => std::mem::take(&mut last.snapshot),
            _ => last.snapshot.clone(),
        };
        format::restore(states, &snapshot).map_err(Cause::new)
    }

    /// Takes a snapshot for the next commit, and stores it durably if it is large. `next` is its epoch and checkpoint.
    pub(in crate::job) async fn save(
        &self,
        states: Vec<&mut dyn Checkpointed>,
        next: Sequence,
    ) -> Result<Saved, Cause> {
        let snapshot = format::snapshot(states).await.map_err(Cause::new)?;
        let hash = hash_of(&snapshot);
        let kept = if snapshot.len() <= MAX_KEPT_BYTES { snapshot.clone() } else { Vec::new() };
        let reference = match &self.last {
            Some(last) if last.has(&snapshot, hash) => last.reference,
            _ if snapshot.len() <= MAX_INLINE_BYTES => None,
            _ => {
                let reference = Reference::new(next, &snapshot);
                let name = reference.name(&self.snapshot_prefix);
                self.store()?.put_for_commit(&self.client_name, &name, snapshot).await?;
                Some(reference)
            }
        };
        Ok(Saved { snapshot: kept, hash, reference, clock: self.clock })
    }

    /// Keeps the snapshot of the destination's last commit, which an earlier run made.
    pub(in crate::job) fn keep_published(&mut self, stored: &[u8]) {
        self.recent = [Tracked { has_output: true, reference: Reference::decode(stored).ok().flatten() }].into();
        self.kept = self.needed();
    }

    /// Keeps the snapshot of a decided commit until a later one with output is published. `unpublished` includes it.
    pub(in crate::job) fn track(&mut self, saved: &Saved, has_output: bool, unpublished: usize) {
        self.recent.push_front(Tracked { has_output, reference: saved.reference });
        self.forget_published(unpublished);
    }

    fn forget_published(&mut self, unpublished: usize) {
        let published = self.recent.split_off(unpublished.min(self.recent.len()));
        self.recent.extend(published.into_iter().find(|commit| commit.has_output));
    }

    /// Records that a commit with this snapshot is decided.
    pub(in crate::job) async fn committed(&mut self, saved: Saved, next: Sequence) {
        let earlier = self.last.as_ref().and_then(|last| last.reference);
        self.written_bytes = match saved.reference {
            Some(reference) if Some(reference) == earlier => 0,
            Some(reference) => reference.length(),
            None => saved.snapshot.len() as u64,
        };
        self.last = Some(saved);
        self.clean_up_if_changed(next).await;
    }

    /// Records that every commit is published.
    pub(in crate::job) async fn published(&mut self, next: Sequence) {
        self.forget_published(0);
        self.clean_up_if_changed(next).await;
    }

    async fn clean_up_if_changed(&mut self, next: Sequence) {
        let needed = self.needed();
        if needed != self.kept {
            self.kept = needed;
            self.clean_up(next).await;
        }
    }

    fn needed(&self) -> BTreeSet<String> {
        let recent = self.recent.iter().filter(|commit| commit.has_output).map(|commit| commit.reference);
        let references = self.last.iter().map(|last| last.reference).chain(recent);
        references.flatten().map(|reference| reference.name(&self.snapshot_prefix)).collect()
    }

    /// Removes superseded and aborted snapshots, unless a backup holds them. This is safe in a fenced job too: its
    /// successor starts from this job's last commit, and writes under a greater epoch.
    pub(in crate::job) async fn clean_up(&self, next: Sequence) {
        let (Some(store), Some(_)) = (&self.store, &self.last) else { return };
        let spares = if self.keeps_spares { spare_count(self.bytes()) } else { 0 };
        let removal = async {
            let names = store.list().await?;
            let needed = self.needed();
            let now = SystemTime::now();
            // A *hold* is an empty object that a backup writes while it copies the snapshots. Its name has its expiry.
            if names.iter().filter_map(|name| hold::expiry(name)).any(|expires| expires > now) {
                return Ok(());
            }
            let holds = names.iter().filter(|name| hold::expiry(name).is_some());
            let unneeded = names.iter().filter(|name| !needed.contains(*name));
            let obsolete: Vec<_> =
                holds.chain(format::written_before(unneeded, &self.snapshot_prefix, next).skip(spares)).collect();
            for name in obsolete {
                store.delete(name).await?;
            }
            Ok::<_, Cause>(())
        };
        if let Err(error) = removal.await {
            tracing::warn!(
                error = %escaped(&error),
                "cannot remove old state snapshots; retrying after the next snapshot"
            );
        }
    }

    pub(in crate::job) fn bytes(&self) -> u64 {
        self.last.as_ref().map_or(0, |last| last.reference.map_or(last.snapshot.len() as u64, Reference::length))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn spare_snapshots_fill_64_mib_and_number_2_to_32() {
        assert_eq!([0, 2 << 20, 8 << 20, 1 << 30].map(spare_count), [32, 32, 8, 2]);
    }
}
