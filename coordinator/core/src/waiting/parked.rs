//! Holds long polls (requests with `waitMs`) until their event or their wake-up time, like Kafka's request purgatory.
//!
//! A request's wake-up time is normally the end of its `waitMs`. Only a [`CheckPoll`] may wake earlier.
//!
//! Each parked request is identified by its [`Ticket`], the correlation id that routes its response. This file only
//! indexes the requests. `requests/long_polling.rs` responds to them.

use std::collections::{BTreeMap, BTreeSet};

use ratified_protocol::{ClientName, ParticipantName, TxnId};

use crate::types::{Ticket, Uptime};

/// A poll for check-backs, in which the coordinator asks a group of producers for the outcome of prepared transactions.
///
/// Check-backs have no timer of their own, so a group that is not polling causes no wake-ups. Instead, the poll wakes
/// when the group's next check-back is due. For example, a poll with a `deadline` in 30 s wakes after 5 s if a
/// check-back is due then. If that transaction was decided meanwhile, the poll is parked again with the same
/// `deadline`.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct CheckPoll {
    pub(crate) group: ParticipantName,
    pub(crate) max_checks: usize,
    /// The end of the poll's `waitMs`. It then gets an empty response if no check-back has become due.
    pub(crate) deadline: Uptime,
}

/// The event that a parked request waits for.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum WaitFor {
    /// The transaction becomes COMMITTED or ABORTED.
    Terminal {
        client: ClientName,
        txn_id: TxnId,
        /// The `replayed` flag for the response: whether the request repeated an earlier one.
        replayed: bool,
        /// If the wait times out, a commit or abort gets status 202, whereas a GET gets 200.
        is_commit_or_abort: bool,
    },
    /// The participant has a decision to apply whose sequence number is greater than `after`.
    Decision { participant: ParticipantName, after: u64 },
    /// A check-back of the group becomes due.
    Check(CheckPoll),
}

/// The key under which an event finds the requests that wait for it.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
enum WatchKey {
    Txn(ClientName, TxnId),
    Participant(ParticipantName),
    Group(ParticipantName),
}

impl WaitFor {
    fn watch_key(&self) -> WatchKey {
        match self {
            Self::Terminal { client, txn_id, .. } => WatchKey::Txn(client.clone(), *txn_id),
            Self::Decision { participant, .. } => WatchKey::Participant(participant.clone()),
            Self::Check(poll) => WatchKey::Group(poll.group.clone()),
        }
    }
}

/// The parked requests. Each `take_*` method removes the requests that it returns from all three indexes.
#[derive(Debug, Clone, Default)]
pub(crate) struct ParkedRequests {
    /// Each request's wake-up time and the event that it waits for.
    by_ticket: BTreeMap<Ticket, (Uptime, WaitFor)>,
    by_watch_key: BTreeMap<WatchKey, BTreeSet<Ticket>>,
    by_wake_time: BTreeSet<(Uptime, Ticket)>,
}

impl ParkedRequests {
    pub(crate) fn len(&self) -> usize {
        self.by_ticket.len()
    }

    pub(crate) fn park(&mut self, ticket: Ticket, wake_at: Uptime, wait_for: WaitFor) {
        self.by_watch_key.entry(wait_for.watch_key()).or_default().insert(ticket);
        self.by_wake_time.insert((wake_at, ticket));
        self.by_ticket.insert(ticket, (wake_at, wait_for));
    }

    pub(crate) fn next_deadline(&self) -> Option<Uptime> {
        self.by_wake_time.first().map(|(wake_at, _)| *wake_at)
    }

    /// Takes the request with the earliest wake-up time, if that time is `now` or earlier.
    pub(crate) fn take_expired(&mut self, now: Uptime) -> Option<(Ticket, WaitFor)> {
        let (wake_at, ticket) = *self.by_wake_time.first()?;
        if wake_at > now { None } else { self.take(ticket) }
    }

    pub(crate) fn take_for_txn(&mut self, client: &ClientName, id: TxnId) -> Vec<(Ticket, WaitFor)> {
        self.take_watchers(&WatchKey::Txn(client.clone(), id))
    }

    pub(crate) fn take_for_participant(&mut self, name: &ParticipantName) -> Vec<(Ticket, WaitFor)> {
        self.take_watchers(&WatchKey::Participant(name.clone()))
    }

    pub(crate) fn take_for_group(&mut self, group: &ParticipantName) -> Vec<(Ticket, WaitFor)> {
        self.take_watchers(&WatchKey::Group(group.clone()))
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = &(Uptime, WaitFor)> {
        self.by_ticket.values()
    }

    fn take_watchers(&mut self, key: &WatchKey) -> Vec<(Ticket, WaitFor)> {
        let tickets = self.by_watch_key.get(key).cloned().unwrap_or_default();
        tickets.into_iter().filter_map(|ticket| self.take(ticket)).collect()
    }

    fn take(&mut self, ticket: Ticket) -> Option<(Ticket, WaitFor)> {
        let (wake_at, wait_for) = self.by_ticket.remove(&ticket)?;
        self.by_wake_time.remove(&(wake_at, ticket));
        let key = wait_for.watch_key();
        if let Some(tickets) = self.by_watch_key.get_mut(&key) {
            tickets.remove(&ticket);
            if tickets.is_empty() {
                self.by_watch_key.remove(&key);
            }
        }
        Some((ticket, wait_for))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn decision(name: &str) -> WaitFor {
        WaitFor::Decision { participant: name.parse().unwrap(), after: 0 }
    }

    #[test]
    fn parked_request_is_taken_only_once_by_event_or_deadline() {
        let mut waiting = ParkedRequests::default();
        let at = Uptime::from_millis;
        waiting.park(Ticket(1), at(5), decision("a"));
        waiting.park(Ticket(2), at(3), decision("a"));
        waiting.park(Ticket(3), at(4), decision("b"));
        assert_eq!(waiting.next_deadline(), Some(at(3)));
        assert_eq!(waiting.take_expired(at(2)), None);
        assert_eq!(waiting.take_expired(at(3)), Some((Ticket(2), decision("a"))));
        assert_eq!(waiting.take_for_participant(&"a".parse().unwrap()), [(Ticket(1), decision("a"))]);
        assert_eq!(waiting.take_for_participant(&"a".parse().unwrap()), []);
        assert_eq!(waiting.take_expired(at(9)), Some((Ticket(3), decision("b"))));
        assert_eq!((waiting.len(), waiting.next_deadline()), (0, None));
    }
}
