//! The stored position, and the rules that find lost input.

use std::fmt;

use ratified_runtime::author::Version;
use serde::{Deserialize, Serialize};

use crate::{admin::Expiry, message::EntryId};

/// The position of a [`PulsarSource`](crate::PulsarSource) in every partition.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct PulsarPosition {
    pub(super) version: Version<1>,
    pub(super) topic: String,
    pub(super) partitions: Vec<Cursor>,
}

/// The position in one partition.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Cursor {
    /// Reading continues after this entry, or inside it.
    pub(super) entry: EntryId,
    pub(super) state: State,
    /// Every unread message was published after this time, in milliseconds since 1970.
    pub(super) time: u64,
    /// The revision of the partition's ledger list at a moment when nothing was unread.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) revision: Option<u64>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum State {
    /// The subscription has yet to be moved to the entry.
    New,
    /// The subscription is at the entry, and no message has been read.
    Held,
    /// This many messages of the entry have been read, and it has more.
    Inside(u32),
    /// The whole entry has been read.
    Read,
}

/// What a broker knows about a partition whose cursor has no message to prove its continuity.
#[derive(Debug)]
pub(super) struct Evidence {
    /// The position of the job's subscription, unless that is gone.
    pub(super) acknowledged: Option<EntryId>,
    /// Whether nobody has cleared, skipped, reset or evicted its backlog since the job last acknowledged.
    pub(super) is_sealed: bool,
    /// `None` without the permission to read it.
    pub(super) expiry: Option<Expiry>,
    /// Whether the subscription's messages have expired since the broker loaded the partition.
    pub(super) has_expired: bool,
    pub(super) is_empty: bool,
    /// The revision of the ledger list. `None` without the permission to read it.
    pub(super) revision: Option<u64>,
    /// Whether the current settings are the only cause of expiry that must be considered.
    pub(super) trusts_settings: bool,
    pub(super) now: u64,
}

impl Cursor {
    pub(super) const fn new(after: EntryId) -> Self {
        Self { entry: after, state: State::New, time: 0, revision: None }
    }

    /// Whether its entry was read, and so must still exist.
    pub(super) const fn is_anchored(self) -> bool {
        matches!(self.state, State::Inside(_) | State::Read)
    }

    /// Whether nothing is unread in a partition with this last entry.
    pub(super) fn has_reached(self, last: EntryId) -> bool {
        !matches!(self.state, State::Inside(_)) && (!last.is_entry() || self.entry >= last)
    }

    /// Why unread messages may be gone, for a cursor that is held or whose entry no longer exists.
    pub(super) fn loss(self, found: &Evidence) -> Option<&'static str> {
        let Some(acknowledged) = found.acknowledged else {
            return Some("the topic was recreated, or the job's subscription was deleted");
        };
        let ttl = found.expiry.as_ref().and_then(|expiry| expiry.ttl_seconds);
        let is_too_old = ttl.map(|seconds| found.now.saturating_sub(self.time) >= seconds.saturating_mul(1000));
        let may_have_evicted = found.expiry.as_ref().is_some_and(|expiry| expiry.evicts_backlog) && !found.is_empty;
        // A broker moves a subscription to entry -1 of a new ledger whether or not it has dropped anything.
        let has_skipped = acknowledged > self.entry && (acknowledged.is_entry() || !found.is_sealed);
        // Deleting a newer message takes two revisions: one replaces its ledger, and one removes it.
        let is_proved =
            self.revision.zip(found.revision).is_some_and(|(then, now)| matches!(now.checked_sub(then), Some(0 | 1)));
        let settings_keep = match self.state {
            State::New => return None,
            State::Held if acknowledged <= self.entry => return None,
            State::Held => !may_have_evicted && !is_too_old.unwrap_or(found.has_expired),
            // Only its own expiry explains a missing entry.
            State::Read => !may_have_evicted && is_too_old == Some(false),
            State::Inside(_) => false,
        };
        if has_skipped || !(is_proved || settings_keep) {
            return Some("messages have expired, were evicted or were skipped");
        }
        (!is_proved && !found.trusts_settings).then_some(
            "the partition was idle, and the broker has since replaced its ledgers, which would hide expired messages \
             (Pulsar::trust_settings(true) declares that nobody expires messages or shortens the TTL)",
        )
    }

    /// Whether `seen`, a later cursor of this partition, was idle without having read anything more.
    pub(super) fn stayed_idle(self, seen: Self) -> bool {
        seen.revision.is_some() && seen.state == self.state && (self.state == State::Held || seen.entry == self.entry)
    }
}

impl fmt::Display for PulsarPosition {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        const SHOWN: usize = 8;
        f.write_str(self.topic.trim_start_matches("persistent://"))?;
        for (index, cursor) in self.partitions.iter().enumerate().take(SHOWN) {
            let entry = if cursor.entry == EntryId::EARLIEST { "start".to_owned() } else { cursor.entry.to_string() };
            write!(f, "{}{index}={entry}", if index == 0 { " after " } else { "," })?;
        }
        f.write_str(if self.partitions.len() > SHOWN { ",..." } else { "" })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn version_1_is_read_and_written_unchanged() {
        let stored = r#"{"version":1,"topic":"persistent://t/n/a","partitions":[{"entry":[-1,-1],"state":"new","time":0},{"entry":[7,2],"state":{"inside":3},"time":9},{"entry":[8,-1],"state":"held","time":9,"revision":4}]}"#;
        let position: PulsarPosition = serde_json::from_str(stored).unwrap();
        assert_eq!(
            (position.to_string(), serde_json::to_string(&position).unwrap()),
            ("t/n/a after 0=start,1=7:2,2=8:-1".into(), stored.into())
        );
    }

    #[test]
    fn a_moved_subscription_is_a_loss_unless_nothing_unread_can_have_expired() {
        let (at, rolled, skipped) = (Some(EntryId(5, 3)), Some(EntryId(9, -1)), Some(EntryId(5, 4)));
        for (state, acknowledged, ttl_seconds, evicts_backlog, is_lost) in [
            (State::Held, None, None, false, true),
            (State::Held, at, Some(1), true, false),
            (State::Held, rolled, None, false, false),
            (State::Held, rolled, Some(61), false, false),
            (State::Held, rolled, Some(60), false, true),
            (State::Held, rolled, None, true, true),
            (State::Held, skipped, None, false, true),
            (State::Read, rolled, None, false, true),
            (State::Read, rolled, Some(61), false, false),
            (State::Read, rolled, Some(60), false, true),
            (State::Read, skipped, Some(61), false, true),
            (State::Inside(1), rolled, Some(61), false, true),
        ] {
            let expiry = Some(Expiry { ttl_seconds, evicts_backlog });
            let mut found = Evidence {
                acknowledged,
                is_sealed: true,
                expiry,
                has_expired: false,
                is_empty: false,
                revision: None,
                trusts_settings: true,
                now: 61_000,
            };
            let cursor =
                Cursor { entry: EntryId(5, 3), state, time: 1000, revision: (state != State::Inside(1)).then_some(7) };
            assert_eq!(cursor.loss(&found).is_some(), is_lost, "{state:?} {found:?}");
            assert_eq!(
                cursor.loss(&Evidence { is_sealed: false, expiry: None, ..found }).is_some(),
                acknowledged != at
            );
            found.trusts_settings = false;
            for (revision, is_proved) in [(6, false), (9, false), (8, true), (7, true)] {
                found.revision = Some(revision);
                let is_safe = acknowledged == at || (is_proved && acknowledged == rolled && cursor.revision.is_some());
                assert_eq!(cursor.loss(&found).is_none(), is_safe, "{state:?} {found:?}");
            }
        }
    }
}
