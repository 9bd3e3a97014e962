//! Delays the bytes of any protocol, and records them.

use std::{
    io::{Read as _, Write as _},
    net::{SocketAddr, TcpStream},
    sync::{Arc, Mutex, mpsc},
    thread,
    time::{Duration, Instant},
};

use super::{Relay, Side};

/// Bytes as the caller has sent them, or as they were delivered to it.
#[derive(Debug, Clone)]
pub struct Piece {
    /// The number of the connection.
    pub connection: u64,
    /// The sender.
    pub side: Side,
    /// The content.
    pub bytes: Vec<u8>,
}

impl Piece {
    /// How often this text occurs in it.
    pub fn count(&self, text: &str) -> usize {
        self.bytes.windows(text.len()).filter(|window| *window == text.as_bytes()).count()
    }
}

/// A network with latency and without a limit of bandwidth.
#[derive(Debug)]
pub struct Meter {
    relay: Relay,
    log: Arc<Mutex<Vec<Piece>>>,
}

impl Meter {
    /// Adds this time to each round trip.
    ///
    /// # Panics
    /// When it cannot listen.
    pub fn start(server: SocketAddr, round_trip: Duration) -> Self {
        Self::start_at(Relay::ANY_PORT, server, round_trip)
    }

    pub(crate) fn start_at(address: SocketAddr, server: SocketAddr, round_trip: Duration) -> Self {
        let log = Arc::new(Mutex::new(Vec::new()));
        let written = log.clone();
        let relay = Relay::listen(address, move |connection| {
            connection.splice(server, |side, from, to| {
                let note = |seen_by: Side, bytes: &[u8]| {
                    if seen_by == side {
                        written.lock().unwrap().push(Piece {
                            connection: connection.number(),
                            side,
                            bytes: bytes.to_vec(),
                        });
                    }
                };
                copy(from, to, round_trip / 2, |bytes| note(Side::Caller, bytes), |bytes| note(Side::Server, bytes));
            });
        });
        Self { relay, log }
    }

    /// The address for callers.
    pub fn address(&self) -> SocketAddr {
        self.relay.address()
    }

    /// Removes and returns what was recorded, in the order in which the callers saw it.
    ///
    /// # Panics
    /// When a connection has panicked.
    pub fn take(&self) -> Vec<Piece> {
        std::mem::take(&mut *self.log.lock().unwrap())
    }
}

impl Drop for Meter {
    fn drop(&mut self) {
        self.relay.close();
    }
}

fn copy(
    mut from: &TcpStream,
    mut to: &TcpStream,
    delay: Duration,
    received: impl Fn(&[u8]),
    delivering: impl Fn(&[u8]) + Send,
) {
    let (sender, receiver) = mpsc::channel::<(Instant, Vec<u8>)>();
    thread::scope(|scope| {
        scope.spawn(move || {
            for (due, bytes) in receiver {
                thread::sleep(due.saturating_duration_since(Instant::now()));
                delivering(&bytes);
                if to.write_all(&bytes).is_err() {
                    break;
                }
            }
        });
        let mut buffer = vec![0; 64 * 1024];
        while let Ok(length @ 1..) = from.read(&mut buffer) {
            received(&buffer[..length]);
            if sender.send((Instant::now() + delay, buffer[..length].to_vec())).is_err() {
                break;
            }
        }
        drop(sender);
    });
}
