//! Moves all clients off a broker that has left the cluster.
//!
//! A frozen broker keeps its connections open. A client waits `socket.timeout.ms` for it, and even sends its metadata
//! requests there. A job has several clients, which would each wait in turn. A shorter timeout would break slow links.
//!
//! One thread therefore lists the live brokers regularly. If a client still knows another one, the thread makes it
//! fetch that list from a live broker. librdkafka then closes the connection, and sends its requests to the new
//! leaders.

use std::{
    io,
    sync::{Arc, Weak},
    thread,
    time::Duration,
};

use rdkafka::{ClientContext, client::Client};

use crate::{events::close, ffi, mutex::Mutex};

const INTERVAL: Duration = Duration::from_secs(2);
const REQUEST_TIMEOUT: Duration = Duration::from_secs(1);
/// The brokers that one round tries.
const ATTEMPTS: usize = 3;

/// The clients of one cluster. The thread runs exactly while there are any.
#[derive(Default)]
pub(crate) struct Departures(Mutex<Vec<Arc<dyn Watched>>>);

impl Departures {
    /// Watches a client until it is dropped.
    pub(crate) fn watch<T: Send + Sync + 'static, C: ClientContext + 'static>(
        self: &Arc<Self>,
        owner: &Arc<T>,
        client: fn(&T) -> &Client<C>,
    ) -> io::Result<()> {
        let mut clients = self.0.lock();
        if clients.is_empty() {
            let departures = self.clone();
            thread::Builder::new().name("ratified-kafka-brokers".to_owned()).spawn(move || departures.run())?;
        }
        clients.push(Arc::new(WeakClient { owner: Arc::downgrade(owner), client }));
        Ok(())
    }

    fn run(&self) {
        let mut turn = 0;
        loop {
            thread::sleep(INTERVAL);
            let mut clients = self.0.lock();
            clients.retain(|client| client.is_open());
            if clients.is_empty() {
                return;
            }
            let open = clients.clone();
            drop(clients);
            refresh(&open, &mut turn);
        }
    }
}

/// One round. `turn` selects the broker. It stays the same in a healthy cluster, so that one connection is enough.
fn refresh(clients: &[Arc<dyn Watched>], turn: &mut usize) {
    let Some((informed, live)) = (0..ATTEMPTS).find_map(|_| list_brokers(clients, turn)) else { return };
    let mut has_changed = false;
    for client in clients {
        let (remaining, departed): (Vec<_>, Vec<_>) = client.known().into_iter().partition(|id| live.contains(id));
        let broker = remaining.iter().find(|id| **id == informed).or(remaining.first());
        if let Some(broker) = broker
            && !departed.is_empty()
        {
            tracing::debug!(?departed, "moving a Kafka client off brokers that have left the cluster");
            client.fetch_brokers(*broker);
            has_changed = true;
        }
    }
    if has_changed {
        // A broker with outdated metadata must not cause this again and again.
        *turn += 1;
    }
}

/// A broker that responds, and its list. A client that knows only one broker has no alternative, and sends nothing.
fn list_brokers(clients: &[Arc<dyn Watched>], turn: &mut usize) -> Option<(i32, Vec<i32>)> {
    let (client, known) = clients.iter().map(|client| (client, client.known())).find(|(_, known)| known.len() > 1)?;
    let broker = *known.get(*turn % known.len())?;
    let live = client.fetch_brokers(broker);
    if live.is_none() {
        *turn += 1;
    }
    Some((broker, live?))
}

trait Watched: Send + Sync {
    fn is_open(&self) -> bool;
    /// The ids of the brokers in the client's metadata.
    fn known(&self) -> Vec<i32>;
    /// Replaces those with the list of this broker, and returns it. Blocks.
    fn fetch_brokers(&self, from: i32) -> Option<Vec<i32>>;
}

struct WeakClient<T, C: ClientContext> {
    owner: Weak<T>,
    client: fn(&T) -> &Client<C>,
}

impl<T: Send + 'static, C: ClientContext> WeakClient<T, C> {
    fn with<R>(&self, call: impl FnOnce(&Client<C>) -> R) -> Option<R> {
        let owner = self.owner.upgrade()?;
        let result = call((self.client)(&owner));
        // Closing can block, and this may have become the last reference.
        if let Some(last) = Arc::into_inner(owner) {
            close(last);
        }
        Some(result)
    }
}

impl<T: Send + Sync + 'static, C: ClientContext> Watched for WeakClient<T, C> {
    fn is_open(&self) -> bool {
        self.owner.strong_count() > 0
    }

    fn known(&self) -> Vec<i32> {
        self.with(ffi::known_brokers).unwrap_or_default()
    }

    fn fetch_brokers(&self, from: i32) -> Option<Vec<i32>> {
        self.with(|client| ffi::fetch_brokers(client, from, REQUEST_TIMEOUT))?.ok()
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Mutex;

    use super::*;

    /// A client of a cluster whose broker 1 is frozen.
    struct Fake {
        known: Mutex<Vec<i32>>,
        requests: Mutex<Vec<i32>>,
    }

    impl Watched for Fake {
        fn is_open(&self) -> bool {
            true
        }

        fn known(&self) -> Vec<i32> {
            self.known.lock().unwrap().clone()
        }

        fn fetch_brokers(&self, from: i32) -> Option<Vec<i32>> {
            self.requests.lock().unwrap().push(from);
            (from != 1).then(|| {
                *self.known.lock().unwrap() = vec![2, 3];
                self.known()
            })
        }
    }

    fn requests_of_one_round(known: &[&[i32]]) -> Vec<Vec<i32>> {
        let fake = |known: &&[i32]| Arc::new(Fake { known: known.to_vec().into(), requests: Mutex::default() });
        let fakes = Vec::from_iter(known.iter().map(fake));
        refresh(&Vec::from_iter(fakes.iter().map(|fake| fake.clone() as Arc<dyn Watched>)), &mut 0);
        fakes.iter().map(|fake| fake.requests.lock().unwrap().clone()).collect()
    }

    #[test]
    fn only_clients_that_know_a_departed_broker_are_refreshed() {
        let requests = requests_of_one_round(&[&[1, 2, 3], &[1, 2, 3], &[2, 3], &[1, 3]]);
        assert_eq!(requests, [vec![1, 2], vec![2], vec![], vec![3]]);
    }

    #[test]
    fn a_single_broker_gets_no_request() {
        assert!(requests_of_one_round(&[&[2], &[]]).concat().is_empty());
    }
}
