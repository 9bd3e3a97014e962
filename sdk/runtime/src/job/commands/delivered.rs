//! What `redrive` remembers. It commits under a client of its own, whose state is the set of delivered letters.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use siphasher::sip128::SipHasher13;

use super::{
    part::Part,
    planned::{Move, resolve_in_place},
};
use crate::{
    commit::Notes,
    connector::{
        author::Version,
        position::{Checkpoint, RecentRejections},
    },
    job::{DeadLetter, JobError, decode_position, encode_position},
};

pub(super) const IN_DOUBT: &str =
    "a dead letter that may have been redriven before is sent only with `redrive --again`";

/// By the hash of a letter's position and id: the hash of its content, and [`Memory::replays`] at its delivery.
pub(super) type Delivered = BTreeMap<u128, (u64, u32)>;

/// How far [`Delivered`] can be trusted. It is the client's position.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Memory {
    version: Version<1>,
    /// Counts the commands after which delivered rows may be gone, or a position may mean another input.
    pub(super) replays: u32,
    /// Letters may have been delivered that the set does not have.
    pub(super) has_gaps: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Verdict {
    New,
    Delivered,
    DeliveredWithOtherContent,
    /// Only the operator can tell whether the destination has it.
    Doubtful,
}

fn hash(text: &str) -> u128 {
    SipHasher13::new().hash(text.as_bytes()).as_u128()
}

/// The key of a letter in [`Delivered`], and the hash of its content. Letters of release 0.3.0 have no id.
pub(super) fn identity(letter: &DeadLetter) -> (u128, u64) {
    let id = letter.stored_details().map(|details| format!("\0{}", details.id)).unwrap_or_default();
    (hash(&format!("{}{id}", letter.position)), hash(&letter.content) as u64)
}

/// Whether the job has read the letter's input again since, and so may have written its row.
pub(super) fn is_outdated(letter: &DeadLetter, notes: &[Notes]) -> bool {
    let commit = letter.stored_details().and_then(|details| details.commit);
    notes.iter().any(|notes| commit.map_or_else(|| notes.has_replays(), |commit| notes.is_replayed(commit)))
}

impl Memory {
    pub(super) const LOST: Self = Self { version: Version, replays: 0, has_gaps: true };

    pub(super) fn of(stored: Option<&Checkpoint<'_>>) -> Result<Self, JobError> {
        Ok(stored.map(|stored| decode_position(stored.position)).transpose()?.unwrap_or_default())
    }

    pub(super) fn checkpoint(self, state: &[u8], description: &str) -> Result<Vec<u8>, JobError> {
        Ok(Checkpoint { position: &encode_position(&self)?, recent: RecentRejections::default(), state }
            .encode(description))
    }

    /// An entry proves a delivery only if no replay has followed it. A missing entry proves that the letter is new only
    /// if the set has no gaps, and the job has not read the letter's input again.
    pub(super) fn classify(self, delivered: &Delivered, letter: &DeadLetter, is_outdated: bool) -> Verdict {
        let (key, content) = identity(letter);
        // It may have been sent from a copy without its id.
        let without_id = || delivered.get(&hash(&letter.position)).filter(|(sent, _)| *sent == content);
        match delivered.get(&key).or_else(without_id) {
            None if !self.has_gaps && !is_outdated => Verdict::New,
            Some(entry) if *entry == (content, self.replays) => Verdict::Delivered,
            Some((_, replays)) if *replays == self.replays => Verdict::DeliveredWithOtherContent,
            _ => Verdict::Doubtful,
        }
    }
}

/// Whether the set of delivered letters still says which of them the destination has, after a command's other moves.
#[derive(PartialEq, Eq)]
pub(super) enum Deliveries {
    Trusted,
    InDoubt,
}

/// The move of `redrive`'s part. It outdates the set if that is in doubt, or if the part differs from its destination.
pub(super) fn plan_doubt(part: &Part, deliveries: Deliveries) -> Result<Option<Move>, JobError> {
    let stored = part.checkpoint()?;
    let problem = part.found.problem.as_ref();
    let has_doubtful_letters = deliveries == Deliveries::InDoubt && stored.is_some();
    if problem.is_none() && !has_doubtful_letters {
        return Ok(resolve_in_place(part)); // It moves only to accept a restored or replaced coordinator.
    }
    let mut memory = Memory::of(stored.as_ref())?;
    memory.replays = memory.replays.saturating_add(1);
    memory.has_gaps |= part.is_behind(); // The destination has output that this part's state lacks.
    let checkpoint = memory.checkpoint(stored.map_or(&[][..], |stored| stored.state), "dead letters in doubt")?;
    let repair = (problem.is_some() || part.found.has_other_store).then(|| part.repair_keeping_pending());
    Ok(Some(Move { repair, ..Move::new(checkpoint, IN_DOUBT) }))
}
