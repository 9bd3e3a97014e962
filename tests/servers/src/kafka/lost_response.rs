//! A proxy that lets the broker store a batch, and makes the producer retry it, as an election does.

use std::{
    io::{self, Write as _},
    net::{SocketAddr, TcpStream},
    sync::{Arc, Mutex},
};

use super::{
    Kafka,
    late_end::{END_TXN, read_frame},
    local,
};
use crate::proxy::{Relay, Side};

const PRODUCE: [u8; 2] = [0, 0];
const NOT_LEADER: [u8; 2] = [0, 6];
const INIT_PRODUCER_ID: [u8; 2] = [0, 22];

/// See [`Kafka::lost_response`].
#[derive(Debug)]
pub struct LostResponse {
    relay: Relay,
    state: Arc<Mutex<State>>,
}

#[derive(Debug, Default)]
struct State {
    text: Option<String>,
    is_stored: bool,
    has_seen_abort: bool,
    new_epochs: usize,
}

impl Kafka {
    /// Like [`cutter`](Self::cutter), for a proxy that can leave a stored batch unacknowledged.
    pub fn lost_response(&self, node: usize) -> LostResponse {
        let server = local(self.nodes[node].behind_proxy);
        let state = Arc::new(Mutex::default());
        let shared = state.clone();
        let relay = Relay::listen(local(self.nodes[node].proxy), move |connection| {
            connection.splice(server, |side, mut from, mut to| match side {
                Side::Caller => drop(forward_requests(&shared, from, to)),
                Side::Server => drop(io::copy(&mut from, &mut to)),
            });
        });
        LostResponse { relay, state }
    }
}

impl LostResponse {
    /// The value of `bootstrap.servers`.
    pub fn address(&self) -> SocketAddr {
        self.relay.address()
    }

    /// Delivers each batch that contains `text` but responds with an error, until a transaction is aborted.
    pub fn lose_until_abort(&self, text: &str) {
        *self.state.lock().unwrap() = State { text: Some(text.to_owned()), ..State::default() };
    }

    /// Whether the broker has stored such a batch.
    pub fn is_stored(&self) -> bool {
        self.state.lock().unwrap().is_stored
    }

    /// Whether an abort has followed.
    pub fn has_seen_abort(&self) -> bool {
        self.state.lock().unwrap().has_seen_abort
    }

    /// The number of `InitProducerId` requests since the last [`lose_until_abort`](Self::lose_until_abort).
    pub fn new_epochs(&self) -> usize {
        self.state.lock().unwrap().new_epochs
    }
}

fn forward_requests(state: &Mutex<State>, mut from: &TcpStream, mut to: &TcpStream) -> io::Result<()> {
    loop {
        let request = read_frame(from)?;
        let mut state = state.lock().unwrap();
        let has_text = |text: &String| request.windows(text.len()).any(|bytes| bytes == text.as_bytes());
        match [request[4], request[5]] {
            PRODUCE if state.text.as_ref().is_some_and(has_text) => {
                let mut server = TcpStream::connect(to.peer_addr()?)?;
                server.write_all(&request)?;
                let mut response = read_frame(&server)?;
                // In versions 9 to 12, the error code follows the topic's name and the partition's number.
                let at = 15 + usize::from(response[10]);
                state.is_stored |= response[at..at + 2] == [0, 0];
                response[at..at + 2].copy_from_slice(&NOT_LEADER);
                from.write_all(&response)?;
                continue;
            }
            // The last byte is 0 for an abort.
            END_TXN if state.is_stored && request.ends_with(&[0]) => {
                state.text = None;
                state.has_seen_abort = true;
            }
            INIT_PRODUCER_ID => state.new_epochs += 1,
            _ => {}
        }
        drop(state);
        to.write_all(&request)?;
    }
}
