//! Changes of transactions that are durable, for those who watch.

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

/// Changes that are kept; older ones are a gap.
pub const MAX_EVENTS: usize = 10_000;
/// Most watchers that wait at once; beyond, how things stand is told at once.
const MAX_WATCHERS: usize = 1000;
/// How long a watcher that was woken waits for more, so that a busy coordinator is not asked for every change.
const GATHER: Duration = Duration::from_millis(100);

#[derive(Debug, Default)]
struct Ring {
    /// The number of the newest; the first of a load is 1.
    newest: u64,
    kept: VecDeque<(WallTime, Transition)>,
}

/// What is asked for.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct EventFilter {
    /// The load and number that an earlier answer ended with; without it the newest are told.
    pub after: Option<(u64, u64)>,
    /// Of clients whose names start so.
    pub client_prefix: String,
    /// Of clients whose transactions the caller may be shown.
    pub visible: NameSet,
    /// At most so many.
    pub size: usize,
}

/// The newest changes of one load of a store.
#[derive(Debug)]
pub struct Events {
    ring: Mutex<Ring>,
    newest: watch::Sender<u64>,
    watchers: Semaphore,
}

impl Default for Events {
    fn default() -> Self {
        Self { ring: Mutex::default(), newest: watch::Sender::new(0), watchers: Semaphore::new(MAX_WATCHERS) }
    }
}

impl Events {
    /// Takes what has become durable, oldest first.
    pub fn push(&self, time: WallTime, transitions: Vec<Transition>) {
        if transitions.is_empty() {
            return;
        }
        let mut ring = self.lock();
        ring.newest += transitions.len() as u64;
        ring.kept.extend(transitions.into_iter().map(|transition| (time, transition)));
        let surplus = ring.kept.len().saturating_sub(MAX_EVENTS);
        ring.kept.drain(..surplus);
        let newest = ring.newest;
        drop(ring);
        self.newest.send_replace(newest);
    }

    /// What has happened since, waiting so long for the first of it.
    pub async fn watch(&self, loads: u64, watched: &EventFilter, wait: Duration) -> Feed<EventItem> {
        let deadline = Instant::now() + wait;
        let mut newest = self.newest.subscribe();
        let permit = if wait.is_zero() { None } else { self.watchers.try_acquire().ok() };
        let mut watched = watched.clone();
        loop {
            let (feed, seen) = self.read(loads, &watched);
            let goes_on = feed.items.is_empty() && !feed.gap && watched.after.is_some() && permit.is_some();
            if !goes_on || Instant::now() >= deadline {
                return feed;
            }
            // What was seen is of others: it is not looked at again.
            watched.after = Some((loads, seen));
            let changed = newest.wait_for(|newest| *newest > seen);
            if !matches!(tokio::time::timeout_at(deadline, changed).await, Ok(Ok(_))) {
                return self.read(loads, &watched).0;
            }
            tokio::time::sleep_until(deadline.min(Instant::now() + GATHER)).await;
        }
    }

    /// What there is, and the number of the last change that was looked at.
    fn read(&self, loads: u64, watched: &EventFilter) -> (Feed<EventItem>, u64) {
        let ring = self.lock();
        // The number of the last one that is no longer kept.
        let dropped = ring.newest - ring.kept.len() as u64;
        let prefix = watched.client_prefix.as_str();
        let is_wanted = |(_, (_, change)): &(usize, &(WallTime, Transition))| {
            let client = change.client.as_str();
            client.starts_with(prefix) && watched.visible.covers(client)
        };
        let kept = ring.kept.iter().enumerate();
        let (found, gap): (Vec<_>, _) = match watched.after {
            None => {
                let mut newest: Vec<_> = kept.rev().filter(is_wanted).take(watched.size).collect();
                newest.reverse();
                (newest, false)
            }
            Some((of, after)) => {
                // A cursor of another load, or one of the future, has missed what it cannot name.
                let is_ours = of == loads && after <= ring.newest;
                let seen = if is_ours { after.saturating_sub(dropped) } else { 0 };
                let rest = kept.skip(usize::try_from(seen).unwrap_or(usize::MAX));
                (rest.filter(is_wanted).take(watched.size).collect(), !is_ours || after < dropped)
            }
        };
        let is_cut = watched.after.is_some() && found.len() == watched.size;
        let last = found.last().filter(|_| is_cut).map(|(index, _)| dropped + 1 + *index as u64);
        let seen = last.unwrap_or(ring.newest);
        let items = found.into_iter().map(|(_, (time, change))| item(*time, change)).collect();
        let mut feed = Feed::new(items, format!("{loads}.{seen}"), gap);
        feed.visible = watched.visible.visible_patterns(prefix);
        (feed, seen)
    }

    // A panic elsewhere leaves the ring as it was before or after one whole change.
    fn lock(&self) -> MutexGuard<'_, Ring> {
        self.ring.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

fn item(time: WallTime, change: &Transition) -> EventItem {
    let mut item = EventItem::new(time, change.client.clone(), change.txn_id, change.to);
    item.from = change.from.map(Into::into);
    item.end_reason = change.reason.map(Into::into);
    item
}

#[cfg(test)]
mod tests {
    use ratified_protocol::{ClientName, TxnId, TxnState};

    use super::*;

    fn changes(client: &str, count: u8) -> Vec<Transition> {
        let client: ClientName = client.parse().unwrap();
        let id = |n| TxnId::from_bytes([1, 1, 1, 1, 1, 1, 0x70, 1, 0x80, 1, 1, 1, 1, 1, 1, n]).unwrap();
        let begun =
            |n| Transition { client: client.clone(), txn_id: id(n), from: None, to: TxnState::Open, reason: None };
        (1..=count).map(begun).collect()
    }

    fn all(after: Option<(u64, u64)>) -> EventFilter {
        EventFilter { after, client_prefix: String::new(), visible: NameSet::all(), size: 1000 }
    }

    /// How many items, the cursor, and whether there is a gap.
    fn short(feed: &Feed<EventItem>) -> (usize, &str, bool) {
        (feed.items.len(), feed.cursor.as_str(), feed.gap)
    }

    #[test]
    fn a_cursor_goes_on_where_it_ended_and_tells_what_it_missed() {
        let events = Events::default();
        events.push(WallTime::default(), changes("a", 3));
        let (feed, _) = events.read(7, &all(None));
        assert_eq!(short(&feed), (3, "7.3", false));
        events.push(WallTime::default(), changes("b", 2));
        for (after, expected) in [
            ((7, 3), (2, "7.5", false)),
            ((7, 5), (0, "7.5", false)),
            ((7, 0), (5, "7.5", false)),
            ((6, 5), (5, "7.5", true)),
            ((7, 6), (5, "7.5", true)),
        ] {
            assert_eq!(short(&events.read(7, &all(Some(after))).0), expected, "{after:?}");
        }
    }

    #[test]
    fn a_page_ends_at_its_size_and_the_cursor_with_it() {
        let events = Events::default();
        events.push(WallTime::default(), changes("a", 4));
        events.push(WallTime::default(), changes("b", 4));
        let of_b = |after, size| EventFilter { client_prefix: "b".to_owned(), size, ..all(after) };
        assert_eq!(short(&events.read(1, &of_b(Some((1, 0)), 3)).0), (3, "1.7", false));
        assert_eq!(short(&events.read(1, &of_b(Some((1, 7)), 3)).0), (1, "1.8", false));
        assert_eq!(short(&events.read(1, &of_b(None, 1)).0), (1, "1.8", false), "the newest");
    }

    #[test]
    fn nobody_is_told_what_happens_to_clients_that_it_may_not_read() {
        let events = Events::default();
        events.push(WallTime::default(), changes("bills", 1));
        events.push(WallTime::default(), changes("orders.1", 2));
        let orders = || std::iter::once("orders.*".parse().unwrap()).collect::<NameSet>();
        let told = |prefix: &str, after| {
            let watched = EventFilter { client_prefix: prefix.to_owned(), visible: orders(), ..all(after) };
            let feed = events.read(1, &watched).0;
            (feed.items.len(), feed.cursor, feed.visible)
        };
        let cut = Some(vec!["orders.*".to_owned()]);
        assert_eq!(told("", None), (2, "1.3".to_owned(), cut.clone()));
        assert_eq!(told("", Some((1, 0))), (2, "1.3".to_owned(), cut.clone()));
        assert_eq!(told("bills", Some((1, 0))), (0, "1.3".to_owned(), cut));
        assert_eq!(told("orders.", Some((1, 0))), (2, "1.3".to_owned(), None), "nothing of that is hidden");
    }

    #[test]
    fn ten_thousand_are_kept_and_what_fell_out_is_a_gap() {
        let events = Events::default();
        for _ in 0..101 {
            events.push(WallTime::default(), changes("a", 100));
        }
        assert_eq!(events.lock().kept.len(), MAX_EVENTS);
        assert!(!events.read(1, &all(Some((1, 100)))).0.gap);
        assert!(events.read(1, &all(Some((1, 99)))).0.gap);
    }

    #[tokio::test(start_paused = true)]
    async fn a_watcher_is_woken_by_what_it_looks_for_only() {
        let events = std::sync::Arc::new(Events::default());
        let watched = EventFilter { client_prefix: "b".to_owned(), ..all(Some((1, 0))) };
        let other = events.clone();
        let watcher = tokio::spawn(async move { other.watch(1, &watched, Duration::from_secs(30)).await });
        tokio::task::yield_now().await;
        events.push(WallTime::default(), changes("a", 1));
        tokio::time::sleep(Duration::from_secs(1)).await;
        assert!(!watcher.is_finished());
        events.push(WallTime::default(), changes("b", 1));
        assert_eq!(short(&watcher.await.unwrap()), (1, "1.2", false));
        let silent = EventFilter { after: Some((1, 2)), ..all(None) };
        assert_eq!(short(&events.watch(1, &silent, Duration::from_secs(30)).await), (0, "1.2", false));
    }
}
