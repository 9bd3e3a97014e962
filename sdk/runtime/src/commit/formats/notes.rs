//! What a job remembers besides its position. Each commit passes it on to the next.

use ratified_protocol::{ClientName, TxnId};
use serde::{Deserialize, Serialize};

use crate::connector::LineSample;

const MAX_REPLAYS: usize = 4;

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Notes {
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) sample: Option<LineSample>,
    /// Distinguishes deployments of one name that keep their state in different destinations. A restore keeps it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) deployment: Option<u32>,
    /// Whether the output has rows that the position does not account for. Set by a first start or a command.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) has_other_input: Option<bool>,
    /// The input at which the job is blocked by a temporary error, and that error.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) failing_input: Option<String>,
    /// The names under which the job ran before, the newest first.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(crate) earlier_names: Vec<ClientName>,
    /// The commits whose input a command has made the job read again, ascending.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    replayed: Vec<Commits>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
struct Commits {
    after: Option<TxnId>,
    through: TxnId,
}

impl Notes {
    pub(crate) fn is_empty(&self) -> bool {
        *self == Self::default()
    }

    pub(crate) fn has_replays(&self) -> bool {
        !self.replayed.is_empty()
    }

    pub(crate) fn is_replayed(&self, txn: TxnId) -> bool {
        self.replayed.iter().any(|commits| commits.after < Some(txn) && txn <= commits.through)
    }

    /// Notes that the input of the commits in `(after, through]` is read again, which outdates their dead letters. If
    /// there are too many ranges, the oldest two become one that also covers the commits between them.
    pub(crate) fn replay(&mut self, after: Option<TxnId>, through: TxnId) {
        let is_covered = |old: &Commits| old.after <= after && through <= old.through;
        if after >= Some(through) || self.replayed.iter().any(is_covered) {
            return;
        }
        self.replayed.retain(|old| old.after < after || through < old.through);
        self.replayed.push(Commits { after, through });
        self.replayed.sort_unstable();
        if self.replayed.len() > MAX_REPLAYS {
            let oldest = self.replayed.remove(0);
            if let Some(next) = self.replayed.first_mut() {
                next.after = oldest.after;
            }
        }
    }

    pub(crate) fn replay_one(&mut self, txn: TxnId) {
        let before = u128::from_be_bytes(*txn.as_bytes()).saturating_sub(1);
        self.replay(TxnId::from_bytes(before.to_be_bytes()).ok(), txn);
    }

    /// Continues after a commit of the destination, which has these notes.
    pub(crate) fn adopt(&mut self, adopted: Self) {
        let own = std::mem::replace(self, adopted);
        self.has_other_input = self.has_other_input.max(own.has_other_input);
        for commits in own.replayed {
            self.replay(commits.after, commits.through);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn id(number: u8) -> TxnId {
        format!("01920000-0000-7000-8000-{number:012x}").parse().unwrap()
    }

    #[test]
    fn a_replayed_commit_stays_replayed_however_many_replays_follow() {
        let replayed = |notes: &Notes| Vec::from_iter((0..60).filter(|number| notes.is_replayed(id(*number))));
        let mut notes = Notes::default();
        for (after, through) in [(10, 12), (20, 21), (9, 9), (30, 31), (10, 11), (40, 41)] {
            notes.replay(Some(id(after)), id(through));
        }
        assert_eq!(replayed(&notes), [11, 12, 21, 31, 41]);
        notes.replay(Some(id(50)), id(51));
        assert_eq!(replayed(&notes), Vec::from_iter((11..=21).chain([31, 41, 51])));
        notes.adopt(Notes::default());
        notes.replay(None, id(45));
        assert_eq!(replayed(&notes), Vec::from_iter((0..=45).chain([51])));
    }
}
