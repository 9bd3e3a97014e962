//! Checks that the broker still has every message after a cursor. This changes nothing at the broker.
//!
//! The source runs the check at each start, and when it finds its subscription ahead of the cursor. A broker deletes a
//! ledger once all subscriptions have passed it, so the check takes the first of these steps that decides:
//!
//! 1. A rebuilt cluster gives the same ids to other messages. If those are too new, the old ones are lost.
//! 2. If the subscription is still at the cursor, it has retained everything.
//! 3. If the cursor's own ledger still exists, so do all later ones. The caller can then move the subscription back.
//! 4. Otherwise `Cursor::loss` decides from indirect evidence. A broker moves an idle subscription to each new ledger,
//!    which looks the same as a backlog that was cleared and deleted. Only the latter erases the property `SEAL`.
//!
//! A cursor `is_at_message` if its entry was read, at least in part. Otherwise it only notes where the subscription
//! was. `read_through` is the last entry that needs no more reading.

use std::time::SystemTime;

use super::{
    position::{Cursor, Evidence, State},
    subscription::{EXPIRED, NO_TRANSACTIONS, SEAL, Stats, Subscription},
};
use crate::{
    error::{Error, Result},
    message::{EntryId, unix_millis},
};

/// What a successful check has seen.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct Checked {
    /// The subscription's position, if that is known.
    pub(super) acknowledged: Option<EntryId>,
    /// It is looked up only if the subscription is not at the cursor.
    first_unread: Option<EntryId>,
}

impl Checked {
    /// The first unread message, if a subscription at this position has skipped it.
    pub(super) fn skipped_by(self, acknowledged: EntryId) -> Option<EntryId> {
        self.first_unread.filter(|first| *first <= acknowledged)
    }
}

/// What a reader that starts at a cursor receives.
#[derive(Default)]
struct Probe {
    has_cursor_ledger: bool,
    first_unread: Option<EntryId>,
}

impl Subscription {
    /// Fails with [`Error::Lost`] if messages after the cursor may be gone. `reported` is the subscription's position,
    /// if its consumer has just reported that. Otherwise the admin API supplies it.
    pub(super) async fn check_loss(&self, cursor: Cursor, reported: Option<EntryId>) -> Result<Checked> {
        if cursor.state == State::New {
            return Ok(Checked::default()); // The subscription has yet to be moved to the cursor.
        }
        let stats = if reported.is_none() { self.stats().await? } else { None };
        let acknowledged = reported.or_else(|| stats.as_ref()?.acknowledged);
        let mut checked = Checked { acknowledged, first_unread: None };
        let lost =
            |why| Error::Lost(format!("unread messages of {} after {} may be gone: {why}", self.topic, cursor.entry));

        // Step 1. A rebuilt cluster has a new subscription, which lacks the seal and starts at the oldest entry.
        let may_be_rebuilt = match &stats {
            Some(stats) => stats.partition_exists && !stats.has(SEAL),
            None => reported.is_some_and(|at| at < cursor.read_through()),
        };
        if may_be_rebuilt && self.is_rebuilt(cursor).await? {
            return Err(lost("the cluster was rebuilt, and has given the same ids to other messages"));
        }

        // Step 2.
        let needs_no_probe = match acknowledged {
            // A subscription before a message that was read may belong to a restored topic, so that needs step 3.
            Some(at) if at < cursor.entry && !cursor.is_at_message() => true,
            Some(at) => at == cursor.read_through(),
            // Without the admin API, `Partition::open` checks again with the position that its consumer reports.
            None => stats.is_none(),
        };
        if needs_no_probe {
            return Ok(checked);
        }

        // Step 3.
        if stats.is_none_or(|stats| stats.partition_exists) {
            let probe = self.probe(cursor).await?;
            checked.first_unread = probe.first_unread;
            if probe.has_cursor_ledger {
                return Ok(checked);
            }
        }
        // A reader cannot see an empty ledger. List the ledgers after the probe, since one may be deleted at any time.
        let stats = self.stats().await?;
        let is_listed = stats.as_ref().is_some_and(|stats| stats.ledgers.contains(&cursor.entry.ledger()));
        if is_listed && !cursor.is_at_message() {
            return Ok(checked);
        }

        // Step 4.
        let evidence = self.evidence(checked, stats.as_ref()).await?;
        cursor.loss(&evidence).map_or(Ok(checked), |why| Err(lost(why)))
    }

    /// Whether a message up to the cursor was published after the cursor had passed it.
    pub(super) async fn is_rebuilt(&self, cursor: Cursor) -> Result<bool> {
        // `Inside(0)` is the first chunk of an incomplete message. The cursor's time may be that of another entry.
        if cursor.time == 0 || cursor.state == State::Inside(0) {
            return Ok(false);
        }
        let after = if cursor.is_at_message() { cursor.entry.previous() } else { EntryId::EARLIEST };
        let first = self.reader(after).await?.next_after(after).await?;
        Ok(first.is_some_and(|first| first.id <= cursor.entry && first.metadata.publish_time > cursor.time))
    }

    /// A reader that is asked for a deleted entry silently starts at a later one, so this asks for the cursor's own.
    async fn probe(&self, cursor: Cursor) -> Result<Probe> {
        let after = if cursor.entry.is_entry() { cursor.entry.previous() } else { cursor.entry };
        let mut reader = self.reader(after).await?;
        let Some(first) = reader.next_after(after).await?.map(|entry| entry.id) else { return Ok(Probe::default()) };
        let has_cursor_ledger =
            if cursor.is_at_message() { first == cursor.entry } else { first.ledger() == cursor.entry.ledger() };
        if first > cursor.read_through() {
            return Ok(Probe { has_cursor_ledger, first_unread: Some(first) });
        }
        Ok(Probe { has_cursor_ledger, first_unread: reader.next_after(first).await?.map(|entry| entry.id) })
    }

    async fn evidence(&self, checked: Checked, stats: Option<&Stats>) -> Result<Evidence> {
        let (expired, ledgers) = tokio::try_join!(self.expired_count(), self.client.admin.ledgers(&self.topic))?;
        let has_no_transactions = stats.is_some_and(|stats| stats.has(NO_TRANSACTIONS));
        let unloaded_at = ledgers.as_ref().and_then(|ledgers| ledgers.stored_position(&self.name));
        Ok(Evidence {
            unloaded_at: unloaded_at.filter(|_| has_no_transactions),
            acknowledged: checked.acknowledged,
            next: checked.first_unread,
            is_sealed: stats.is_none_or(|stats| stats.has(SEAL)),
            has_expired: expired > 0 && stats.and_then(|stats| stats.property(EXPIRED)) != Some(expired),
            lifetime_seconds: self.lifetime_seconds,
            revision: ledgers.map(|ledgers| ledgers.version),
            now: unix_millis(SystemTime::now()),
        })
    }
}
