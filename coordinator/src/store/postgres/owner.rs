//! The *owner row*, which names the one coordinator that may append to the log in PostgreSQL, and the rules that
//! distinguish a takeover by another coordinator from writes that PostgreSQL lost.
//!
//! Each start of a coordinator (a *load*) writes the next load number, which is like a Raft term, to the owner row. A
//! coordinator that later finds a higher number there has been taken over. A lower number or a missing batch means that
//! PostgreSQL was restored, or failed over to a lagging standby. The error for such lost writes is
//! `StoreError::Restored`, and an operator accepts the loss with `ratifyd accept-restore`.
//!
//! After a loss, load numbers and batch numbers are used again. Each load therefore also writes a random nonce to the
//! owner row and to each of its batches. The load number and the nonce together are the load's *claim*.

use ratified_protocol::LoadNonce;
use uuid::Uuid;

use crate::store::{Claim, StoreError};

const LOST_WRITES: &str = "PostgreSQL failed over to a lagging standby or was restored. Switch to a server that has \
     the writes, or run `ratifyd accept-restore`";
const LOST_STORE: &str = "the PostgreSQL schema no longer holds this store. Switch to a server that has it, or \
     restore a backup";

/// The state in the owner row. Only a `Ready` store may be served.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum StoreState {
    Ready,
    /// A migration into this schema is unfinished.
    Importing,
    /// The store was migrated to a data directory.
    Moved,
    /// Acknowledged writes are missing.
    Halted,
    /// `ratifyd accept-restore` is unfinished.
    Accepting,
}

impl StoreState {
    pub(super) const fn as_str(self) -> &'static str {
        match self {
            Self::Ready => "ready",
            Self::Importing => "importing",
            Self::Moved => "moved",
            Self::Halted => "halted",
            Self::Accepting => "accepting",
        }
    }

    pub(super) fn parse(text: &str) -> Option<Self> {
        let all = [Self::Ready, Self::Importing, Self::Moved, Self::Halted, Self::Accepting];
        all.into_iter().find(|state| state.as_str() == text)
    }

    /// Rejects a store that must not be served.
    pub(crate) fn check_servable(self) -> Result<(), StoreError> {
        let problem = match self {
            Self::Ready => return Ok(()),
            Self::Halted => return Err(StoreError::Restored { problem: LOST_WRITES }),
            Self::Importing => "a move into this schema is unfinished; rerun `ratifyd move --to-postgres`",
            Self::Moved => "the store was moved to a data directory; serve it there, or set another postgres_schema",
            Self::Accepting => "a restore is unfinished; rerun `ratifyd accept-restore --yes`",
        };
        Err(StoreError::rejected("use of the PostgreSQL store", problem))
    }
}

/// The owner row. Only the process that wrote it may append to the log.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Owner {
    pub(crate) store_id: Uuid,
    pub(crate) state: StoreState,
    /// The load number.
    pub(crate) load_count: u64,
    pub(crate) nonce: LoadNonce,
}

impl Owner {
    pub(crate) const fn claim(&self) -> Claim {
        Claim { load_count: self.load_count, nonce: self.nonce }
    }

    /// Returns the owner row for the load after `previous`, or for a new store if there is no previous owner.
    pub(crate) fn successor_of(previous: Option<Self>, nonce: LoadNonce) -> Self {
        match previous {
            Some(previous) => Self { load_count: previous.load_count.saturating_add(1), nonce, ..previous },
            None => Self { store_id: Uuid::new_v4(), state: StoreState::Ready, load_count: 1, nonce },
        }
    }
}

/// The newest row of the log.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct LogEnd {
    pub(super) batch: u64,
    /// The batches from this one on contain every live record.
    pub(super) needs_from: u64,
    /// The nonce of the load that wrote it.
    pub(super) nonce: LoadNonce,
}

/// The owner row and the end of the log, as one statement read them from a primary. An absent row is `None`.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct Observation {
    pub(super) owner: Option<Owner>,
    pub(super) end: Option<LogEnd>,
    /// The query also looks up one batch by its number. This is that batch's nonce.
    pub(super) requested_nonce: Option<LoadNonce>,
}

/// The owner row and the end of the log that this process knows to be committed.
#[derive(Debug, Clone, Copy)]
pub(super) struct Ownership {
    pub(super) owner: Owner,
    /// `None` if the log is empty, or has not been read yet.
    pub(super) end: Option<LogEnd>,
}

impl Ownership {
    pub(super) fn last_batch(&self) -> u64 {
        self.end.map_or(0, |end| end.batch)
    }

    /// Checks that this process still owns the store, and that none of its writes is lost.
    ///
    /// The query that returned `observed` must have looked up the batch [`Self::last_batch`].
    pub(super) fn check(&self, observed: &Observation) -> Result<(), StoreError> {
        let ours = self.owner;
        let Some(stored) = observed.owner else { return Err(StoreError::Restored { problem: LOST_STORE }) };
        // A successor has a higher load number. Any other claim means that ours was rolled back.
        let has_lost_claim = stored.load_count <= ours.load_count && stored.nonce != ours.nonce;
        let superseded = StoreError::LostOwnership { ours: ours.load_count, found: stored.load_count };
        if stored.store_id != ours.store_id {
            // `accept-restore` gives the store a new ID and a higher load number, which counts as a takeover.
            return Err(if has_lost_claim { StoreError::Restored { problem: LOST_STORE } } else { superseded });
        }
        if has_lost_claim || self.has_lost_batch(observed) || stored.state == StoreState::Halted {
            return Err(StoreError::Restored { problem: LOST_WRITES });
        }
        if stored == ours { Ok(()) } else { Err(superseded) }
    }

    /// Returns whether the log has lost the last batch that this process knows of.
    fn has_lost_batch(&self, observed: &Observation) -> bool {
        let Some(ours) = self.end else { return false };
        match observed.requested_nonce {
            // After a loss, a successor may have written another batch with the same number.
            Some(nonce) => nonce != ours.nonce,
            // A missing batch is not lost if a successor's compaction has made it obsolete.
            None => observed.end.is_none_or(|end| end.needs_from <= ours.batch),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn nonce(number: u128) -> LoadNonce {
        LoadNonce::new(Uuid::from_u128(number))
    }

    fn owner(store: u128, load_count: u64, nonce_number: u128) -> Owner {
        Owner { store_id: Uuid::from_u128(store), state: StoreState::Ready, load_count, nonce: nonce(nonce_number) }
    }

    #[test]
    fn takeover_is_distinguished_from_lost_writes() {
        // The arguments are the store's ID, the load number and the nonce.
        let ours = owner(1, 5, 50);
        let ownership = Ownership { owner: ours, end: Some(LogEnd { batch: 10, needs_from: 1, nonce: ours.nonce }) };
        // This process has written batches 1 to 10. Each case is what it then finds in the database: the owner row, the
        // newest batch, the oldest batch that is still needed, and the nonce of batch 10 if that row exists. The result
        // is "ours" (still the owner), "restored" (lost writes) or "superseded" (a takeover).
        for (case, owner, batch, needs_from, tenth_batch_nonce, expected) in [
            ("unchanged", Some(ours), 10, 1, Some(50), "ours"),
            ("a write in doubt has landed", Some(ours), 11, 1, Some(50), "ours"),
            ("a batch is lost", Some(ours), 9, 1, None, "restored"),
            ("the claim is lost", Some(owner(1, 4, 40)), 10, 1, Some(50), "restored"),
            ("the load number was reused", Some(owner(1, 5, 51)), 20, 15, None, "restored"),
            ("a successor", Some(owner(1, 6, 60)), 12, 1, Some(50), "superseded"),
            ("a successor has compacted", Some(owner(1, 6, 60)), 20, 11, None, "superseded"),
            ("a successor on a shorter log", Some(owner(1, 6, 60)), 9, 1, None, "restored"),
            ("a successor on a diverged log", Some(owner(1, 6, 60)), 12, 1, Some(60), "restored"),
            ("halted by a predecessor", Some(Owner { state: StoreState::Halted, ..ours }), 10, 1, Some(50), "restored"),
            ("the loss was accepted", Some(owner(2, 99, 70)), 10, 1, Some(70), "superseded"),
            ("a new store", Some(owner(2, 1, 70)), 1, 1, None, "restored"),
            ("no store", None, 10, 1, Some(50), "restored"),
        ] {
            let end = Some(LogEnd { batch, needs_from, nonce: nonce(0) });
            let result =
                match ownership.check(&Observation { owner, end, requested_nonce: tenth_batch_nonce.map(nonce) }) {
                    Ok(()) => "ours",
                    Err(StoreError::Restored { .. }) => "restored",
                    Err(_) => "superseded",
                };
            assert_eq!(result, expected, "{case}");
        }
    }
}
