//! The stored position, and the rules that find lost input.

use std::fmt;

use ratified_runtime::author::Version;
use serde::{Deserialize, Serialize};

use crate::message::EntryId;

/// The position of a [`PulsarSource`](crate::PulsarSource) in every partition.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct PulsarPosition {
    pub(super) version: Version<1>,
    pub(super) topic: String,
    pub(super) partitions: Vec<Cursor>,
    /// The versions that make up the Avro reader schema.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(super) schemas: Vec<u64>,
    /// How long the topic's settings kept an unread message at this time.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) lifetime_seconds: Option<u64>,
    /// The job has never reached the admin API.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(super) lacks_admin: bool,
}

/// The position in one partition.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Cursor {
    /// Reading continues after this entry, or inside it.
    pub(super) entry: EntryId,
    pub(super) state: State,
    /// Every unread message was published after this time, in milliseconds since 1970. Zero if no time is known.
    pub(super) time: u64,
    /// The revision of the partition's ledger list at a moment when nothing was unread.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) revision: Option<u64>,
    /// The first chunk of the oldest message that is still incomplete.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) chunks_from: Option<EntryId>,
    /// The partition has lost its entries up to this one, and the compacted ledger is read in their place.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) compacted_to: Option<EntryId>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum State {
    /// The subscription has yet to be moved to the entry.
    New,
    /// The subscription is at the entry, which is not a message that was read.
    Held,
    /// This many messages of the entry have been read, and it has more.
    Inside(u32),
    /// The whole entry has been read.
    Read,
}

/// What a broker knows about a partition that no longer has the ledger of a cursor.
#[derive(Debug, Clone, Copy)]
pub(super) struct Evidence {
    /// The position of the job's subscription, unless that is gone.
    pub(super) acknowledged: Option<EntryId>,
    /// The oldest message after the cursor that still exists.
    pub(super) next: Option<EntryId>,
    /// Whether the backlog has not been cleared, skipped, reset or evicted since the job last acknowledged.
    pub(super) is_sealed: bool,
    /// Whether the broker has counted expired messages since then. It forgets them when it unloads the partition.
    pub(super) has_expired: bool,
    /// The subscription's position when the partition was last unloaded, unless transaction markers may have moved it.
    /// It shows an expiry from before that unload.
    pub(super) unloaded_at: Option<EntryId>,
    pub(super) lifetime_seconds: Option<u64>,
    /// The revision of the ledger list. `None` without the permission to read it.
    pub(super) revision: Option<u64>,
    pub(super) now: u64,
}

impl Cursor {
    pub(super) const fn new(after: EntryId) -> Self {
        Self { entry: after, state: State::New, time: 0, revision: None, chunks_from: None, compacted_to: None }
    }

    /// Whether its entry is a message that was read.
    pub(super) const fn is_at_message(self) -> bool {
        matches!(self.state, State::Inside(_) | State::Read)
    }

    /// The last entry that needs no more reading.
    pub(super) const fn read_through(self) -> EntryId {
        if matches!(self.state, State::Inside(_)) { self.entry.previous() } else { self.entry }
    }

    /// The position from which the subscription must retain the partition.
    pub(super) fn oldest_needed(self) -> Self {
        let at = |entry, state| Self { state, time: self.time, ..Self::new(entry) };
        match (self.compacted_to, self.chunks_from) {
            (Some(end), _) => at(end, State::Held),
            (None, Some(first)) => at(first, State::Inside(0)),
            (None, None) => self,
        }
    }

    /// Moves to a subscription that the broker has taken to a later ledger. Nothing unread may precede it. A cursor in
    /// a ledger that still exists lets the next start prove that.
    pub(super) fn follow_to_later_ledger(&mut self, acknowledged: EntryId) {
        if acknowledged.ledger() > self.entry.ledger() {
            self.entry = acknowledged;
            self.state = State::Held;
        }
    }

    /// Whether nothing is unread in a partition with this last entry.
    pub(super) fn has_reached(self, last: EntryId) -> bool {
        self.compacted_to.is_none()
            && !matches!(self.state, State::Inside(_))
            && (!last.is_entry() || self.entry >= last)
    }

    /// Why unread messages may be gone. A broker also moves a subscription by itself, past transaction markers and to
    /// each new ledger, so its position alone proves nothing.
    pub(super) fn loss(self, found: &Evidence) -> Option<&'static str> {
        let Some(acknowledged) = found.acknowledged.filter(|acknowledged| *acknowledged >= self.read_through()) else {
            return Some("the topic was recreated or restored, or the job's subscription was deleted");
        };
        let has_skipped = matches!(self.state, State::Inside(_)) || found.next.is_some_and(|next| next <= acknowledged);
        let has_passed = found.unloaded_at.is_some_and(|at| at.is_entry() && at > self.read_through());
        if has_skipped || has_passed || found.has_expired || !found.is_sealed {
            return Some("messages have expired, were evicted or were skipped");
        }
        // Expiry keeps the seal, and an unload resets its count. But a cursor younger than the TTL has lost nothing.
        let age = found.now.saturating_sub(self.time);
        let may_have_expired = found.lifetime_seconds.is_some_and(|seconds| age >= seconds.saturating_mul(1000));
        // Deleting a newer message takes two revisions: one starts a new ledger, and one removes the old. A restart of
        // the broker takes only one.
        let is_unchanged =
            self.revision.zip(found.revision).is_some_and(|(then, now)| matches!(now.checked_sub(then), Some(0 | 1)));
        (may_have_expired && !is_unchanged).then_some(
            "the job was behind or stopped for longer than the topic's TTL or age quota, and the broker has deleted \
             the ledgers of that time",
        )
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
        let stored = concat!(
            r#"{"version":1,"topic":"persistent://t/n/a","partitions":[{"entry":[-1,-1],"state":"new","time":0},"#,
            r#"{"entry":[7,2],"state":{"inside":3},"time":9},{"entry":[8,-1],"state":"held","time":9,"#,
            r#""revision":4}]}"#,
        );
        let position: PulsarPosition = serde_json::from_str(stored).unwrap();
        assert_eq!(
            (position.to_string(), serde_json::to_string(&position).unwrap()),
            ("t/n/a after 0=start,1=7:2,2=8:-1".into(), stored.into())
        );
    }

    #[test]
    fn a_moved_subscription_is_a_loss_unless_nothing_unread_can_be_gone() {
        let cursor = Cursor { state: State::Read, time: 1000, revision: Some(7), ..Cursor::new(EntryId(5, 3)) };
        let idle = Evidence {
            acknowledged: Some(EntryId(9, 0)),
            next: Some(EntryId(9, 1)),
            is_sealed: true,
            has_expired: false,
            unloaded_at: None,
            lifetime_seconds: None,
            revision: None,
            now: 61_000,
        };
        let expirable = Evidence { lifetime_seconds: Some(60), ..idle };
        for (found, is_lost) in [
            (idle, false),
            (Evidence { acknowledged: None, ..idle }, true),
            (Evidence { acknowledged: Some(EntryId(2, 0)), ..idle }, true),
            (Evidence { next: Some(EntryId(9, 0)), ..idle }, true),
            (Evidence { is_sealed: false, ..idle }, true),
            (Evidence { has_expired: true, ..idle }, true),
            (Evidence { unloaded_at: Some(EntryId(5, 4)), ..idle }, true),
            (Evidence { unloaded_at: Some(EntryId(5, 3)), ..idle }, false),
            (Evidence { unloaded_at: Some(EntryId(8, -1)), ..idle }, false),
            (Evidence { lifetime_seconds: Some(61), ..idle }, false),
            (expirable, true),
            (Evidence { revision: Some(8), ..expirable }, false),
            (Evidence { revision: Some(9), ..expirable }, true),
        ] {
            assert_eq!(cursor.loss(&found).is_some(), is_lost, "{found:?}");
        }
        assert!(Cursor { state: State::Inside(1), ..cursor }.loss(&idle).is_some());
    }
}
