//! The event feed: the most recent durable state changes of a partition's transactions, which callers can long-poll.
//!
//! The feed is a ring buffer in memory, to which each change is added after its batch is synced. Changes are numbered
//! from 1 after every start of the coordinator. A cursor therefore also has the *load number*, which counts those
//! starts: `7.3` is change 3 of start 7.
//!
//! A response reports a *gap* if the caller may have missed changes. That happens if its cursor is from another start,
//! or if changes after the cursor have been evicted.

use std::{
    collections::VecDeque,
    sync::{Mutex, MutexGuard, PoisonError},
    time::Duration,
};

use ratified_core::Transition;
use ratified_protocol::{EventItem, Feed, NameSet, WallTime};
use tokio::{
    sync::{Semaphore, watch},
    time::Instant,
};

/// The number of changes that the feed keeps. A watcher that falls further behind gets a gap.
pub(crate) const MAX_EVENTS: usize = 10_000;
/// The number of watchers that may wait at once. Any more get an immediate response, even if it is empty.
const MAX_WATCHERS: usize = 1000;
/// How long a woken watcher waits for further changes, so that a busy coordinator does not get one poll per change.
const BATCHING_DELAY: Duration = Duration::from_millis(100);

#[derive(Debug, Default)]
struct Ring {
    /// The number of the newest change; 0 before the first.
    newest: u64,
    /// The newest changes and their times, oldest first.
    changes: VecDeque<(WallTime, Transition)>,
}

struct NumberedChange<'a> {
    number: u64,
    time: WallTime,
    change: &'a Transition,
}

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct EventFilter {
    /// The cursor of an earlier response: a load number and a change number. `None` selects the newest changes.
    pub(crate) after: Option<(u64, u64)>,
    /// Selects only clients whose names start with this prefix.
    pub(crate) client_prefix: String,
    /// The clients whose transactions the caller has permission to read.
    pub(crate) visible: NameSet,
    pub(crate) size: usize,
}

#[derive(Debug)]
pub(crate) struct Events {
    ring: Mutex<Ring>,
    /// Publishes the number of the newest change, to wake the watchers.
    newest: watch::Sender<u64>,
    watchers: Semaphore,
}

impl Default for Events {
    fn default() -> Self {
        Self { ring: Mutex::default(), newest: watch::Sender::new(0), watchers: Semaphore::new(MAX_WATCHERS) }
    }
}

impl Events {
    /// Appends changes that have become durable, oldest first, and wakes the watchers.
    pub(crate) fn push(&self, time: WallTime, transitions: Vec<Transition>) {
        if transitions.is_empty() {
            return;
        }
        let mut ring = self.lock();
        ring.newest += transitions.len() as u64;
        ring.changes.extend(transitions.into_iter().map(|transition| (time, transition)));
        let excess = ring.changes.len().saturating_sub(MAX_EVENTS);
        ring.changes.drain(..excess);
        let newest = ring.newest;
        drop(ring);
        self.newest.send_replace(newest);
    }

    /// Returns the changes that match `filter`. If there is none after the filter's cursor, waits up to `wait` for one.
    /// `current_load` is the number of the store's current load.
    pub(crate) async fn watch(&self, current_load: u64, filter: &EventFilter, wait: Duration) -> Feed<EventItem> {
        let deadline = Instant::now() + wait;
        let mut newest = self.newest.subscribe();
        let permit = if wait.is_zero() { None } else { self.watchers.try_acquire().ok() };
        let mut filter = filter.clone();
        loop {
            let (feed, scanned_to) = self.read(current_load, &filter);
            let has_news = !feed.items.is_empty() || feed.gap;
            let may_wait = filter.after.is_some() && permit.is_some();
            if has_news || !may_wait || Instant::now() >= deadline {
                return feed;
            }
            // No change so far matched the filter, so the next read skips them.
            filter.after = Some((current_load, scanned_to));
            let changed = newest.wait_for(|newest| *newest > scanned_to);
            if !matches!(tokio::time::timeout_at(deadline, changed).await, Ok(Ok(_))) {
                return self.read(current_load, &filter).0;
            }
            tokio::time::sleep_until(deadline.min(Instant::now() + BATCHING_DELAY)).await;
        }
    }

    /// Returns the matching changes without waiting, and the number of the last change that it scanned.
    fn read(&self, current_load: u64, filter: &EventFilter) -> (Feed<EventItem>, u64) {
        let ring = self.lock();
        // Changes are numbered from 1. If 20 have been evicted, the oldest one in the ring has the number 21.
        let last_evicted = ring.newest - ring.changes.len() as u64;
        let numbered = ring.changes.iter().enumerate().map(|(index, (time, change))| NumberedChange {
            number: last_evicted + 1 + index as u64,
            time: *time,
            change,
        });
        let prefix = filter.client_prefix.as_str();
        let matches_filter = |entry: &NumberedChange<'_>| {
            let client = entry.change.client.as_str();
            client.starts_with(prefix) && filter.visible.covers(client)
        };

        let (page, gap): (Vec<_>, _) = match filter.after {
            None => {
                let mut newest: Vec<_> = numbered.rev().filter(matches_filter).take(filter.size).collect();
                newest.reverse();
                (newest, false)
            }
            Some((cursor_load, after)) => {
                // A cursor from another load, or beyond the newest change, may have missed anything. Start over.
                let is_valid_cursor = cursor_load == current_load && after <= ring.newest;
                let already_seen = if is_valid_cursor { after.saturating_sub(last_evicted) } else { 0 };
                let unseen = numbered.skip(usize::try_from(already_seen).unwrap_or(usize::MAX));
                let gap = !is_valid_cursor || after < last_evicted;
                (unseen.filter(matches_filter).take(filter.size).collect(), gap)
            }
        };

        // After a full page, the next one must start right after its last change.
        let stopped_at_size = filter.after.is_some() && page.len() == filter.size;
        let scanned_to = match page.last() {
            Some(last) if stopped_at_size => last.number,
            _ => ring.newest,
        };
        let items = page.into_iter().map(|entry| event_item(entry.time, entry.change)).collect();
        let mut feed = Feed::new(items, format!("{current_load}.{scanned_to}"), gap);
        feed.visible = filter.visible.visible_patterns(prefix);
        (feed, scanned_to)
    }

    // Poisoning is ignored: a panic leaves the ring either before or after a complete update.
    fn lock(&self) -> MutexGuard<'_, Ring> {
        self.ring.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

fn event_item(time: WallTime, change: &Transition) -> EventItem {
    let mut item = EventItem::new(time, change.client.clone(), change.txn_id, change.to);
    item.from = change.from.map(Into::into);
    item.end_reason = change.reason.map(Into::into);
    item
}

#[cfg(test)]
mod tests {
    use ratified_protocol::{ClientName, TxnId, TxnState};

    use super::*;

    /// Returns the state changes of `count` new transactions.
    fn changes(client: &str, count: u8) -> Vec<Transition> {
        let client: ClientName = client.parse().unwrap();
        // 0x70 and 0x80 are the version and variant bits of a UUIDv7.
        let id = |n| TxnId::from_bytes([1, 1, 1, 1, 1, 1, 0x70, 1, 0x80, 1, 1, 1, 1, 1, 1, n]).unwrap();
        let begun =
            |n| Transition { client: client.clone(), txn_id: id(n), from: None, to: TxnState::Open, reason: None };
        (1..=count).map(begun).collect()
    }

    fn unfiltered(after: Option<(u64, u64)>) -> EventFilter {
        EventFilter { after, client_prefix: String::new(), visible: NameSet::all(), size: 1000 }
    }

    /// Returns the number of items, the cursor, and whether there is a gap.
    fn summary(feed: &Feed<EventItem>) -> (usize, &str, bool) {
        (feed.items.len(), feed.cursor.as_str(), feed.gap)
    }

    #[test]
    fn cursor_resumes_after_its_change_and_an_invalid_cursor_reports_a_gap() {
        let events = Events::default();
        events.push(WallTime::default(), changes("a", 3));
        let (feed, _) = events.read(7, &unfiltered(None));
        assert_eq!(summary(&feed), (3, "7.3", false));
        events.push(WallTime::default(), changes("b", 2));
        // The current load is 7. Each case has a cursor (load, change number) and the expected summary.
        for (after, expected) in [
            ((7, 3), (2, "7.5", false)),
            ((7, 5), (0, "7.5", false)),
            ((7, 0), (5, "7.5", false)),
            ((6, 5), (5, "7.5", true)),
            ((7, 6), (5, "7.5", true)),
        ] {
            assert_eq!(summary(&events.read(7, &unfiltered(Some(after))).0), expected, "{after:?}");
        }
    }

    #[test]
    fn cursor_of_a_full_page_points_at_its_last_change() {
        let events = Events::default();
        events.push(WallTime::default(), changes("a", 4));
        events.push(WallTime::default(), changes("b", 4));
        // The changes of client "b" have the numbers 5 to 8.
        let only_b = |after, size| EventFilter { client_prefix: "b".to_owned(), size, ..unfiltered(after) };
        assert_eq!(summary(&events.read(1, &only_b(Some((1, 0)), 3)).0), (3, "1.7", false));
        assert_eq!(summary(&events.read(1, &only_b(Some((1, 7)), 3)).0), (1, "1.8", false));
        assert_eq!(
            summary(&events.read(1, &only_b(None, 1)).0),
            (1, "1.8", false),
            "without a cursor, the newest change is returned"
        );
    }

    #[test]
    fn feed_hides_clients_that_the_caller_may_not_read() {
        let events = Events::default();
        events.push(WallTime::default(), changes("bills", 1));
        events.push(WallTime::default(), changes("orders.1", 2));
        let orders = || std::iter::once("orders.*".parse().unwrap()).collect::<NameSet>();
        let read = |prefix: &str, after| {
            let filter = EventFilter { client_prefix: prefix.to_owned(), visible: orders(), ..unfiltered(after) };
            let feed = events.read(1, &filter).0;
            (feed.items.len(), feed.cursor, feed.visible)
        };
        let patterns = Some(vec!["orders.*".to_owned()]);
        assert_eq!(read("", None), (2, "1.3".to_owned(), patterns.clone()));
        assert_eq!(read("", Some((1, 0))), (2, "1.3".to_owned(), patterns.clone()));
        assert_eq!(read("bills", Some((1, 0))), (0, "1.3".to_owned(), patterns));
        assert_eq!(read("orders.", Some((1, 0))), (2, "1.3".to_owned(), None), "no client with this prefix is hidden");
    }

    #[test]
    fn feed_keeps_ten_thousand_changes_and_reports_evicted_ones_as_a_gap() {
        let events = Events::default();
        for _ in 0..101 {
            events.push(WallTime::default(), changes("a", 100));
        }
        assert_eq!(events.lock().changes.len(), MAX_EVENTS);
        // Of 10,100 changes, 1 to 100 were evicted. A caller that has seen only 99 has missed one.
        assert!(!events.read(1, &unfiltered(Some((1, 100)))).0.gap);
        assert!(events.read(1, &unfiltered(Some((1, 99)))).0.gap);
    }

    #[tokio::test(start_paused = true)]
    async fn watcher_returns_only_for_a_matching_change_or_at_its_deadline() {
        let events = std::sync::Arc::new(Events::default());
        let filter = EventFilter { client_prefix: "b".to_owned(), ..unfiltered(Some((1, 0))) };
        let watcher_events = events.clone();
        let watcher = tokio::spawn(async move { watcher_events.watch(1, &filter, Duration::from_secs(30)).await });
        tokio::task::yield_now().await;
        events.push(WallTime::default(), changes("a", 1));
        tokio::time::sleep(Duration::from_secs(1)).await;
        assert!(!watcher.is_finished());
        events.push(WallTime::default(), changes("b", 1));
        assert_eq!(summary(&watcher.await.unwrap()), (1, "1.2", false));
        let up_to_date = EventFilter { after: Some((1, 2)), ..unfiltered(None) };
        assert_eq!(summary(&events.watch(1, &up_to_date, Duration::from_secs(30)).await), (0, "1.2", false));
    }
}
