//! A proxy that resets the connection of an `EndTxn` request, and still delivers that request later.

use std::{
    io::{self, Read as _, Write as _},
    net::{SocketAddr, TcpStream},
    sync::{Arc, Mutex},
};

use super::{Kafka, local};
use crate::proxy::{Relay, Side};

pub(super) const END_TXN: [u8; 2] = [0, 26];

/// See [`Kafka::late_end`].
#[derive(Debug)]
pub struct LateEnd {
    relay: Relay,
    server: SocketAddr,
    state: Arc<Mutex<State>>,
}

#[derive(Debug, Default)]
struct State {
    is_armed: bool,
    held: Option<Vec<u8>>,
}

impl Kafka {
    /// Like [`cutter`](Self::cutter), for a proxy that can delay the end of a transaction.
    pub fn late_end(&self, node: usize) -> LateEnd {
        let server = local(self.nodes[node].behind_proxy);
        let state = Arc::new(Mutex::default());
        let shared = state.clone();
        let relay = Relay::listen(local(self.nodes[node].proxy), move |connection| {
            connection.splice(server, |side, mut from, mut to| match side {
                Side::Caller => drop(forward_requests(&shared, from, to)),
                Side::Server => drop(io::copy(&mut from, &mut to)),
            });
        });
        LateEnd { relay, server, state }
    }
}

impl LateEnd {
    /// The value of `bootstrap.servers`.
    pub fn address(&self) -> SocketAddr {
        self.relay.address()
    }

    /// Keeps the next `EndTxn`, and closes its connection.
    pub fn hold_next(&self) {
        self.state.lock().unwrap().is_armed = true;
    }

    /// Delivers the request that was kept, and returns the error code of its response.
    pub fn deliver(&self) -> Option<i16> {
        let request = self.state.lock().unwrap().held.take()?;
        let mut server = TcpStream::connect(self.server).unwrap();
        server.write_all(&request).unwrap();
        // The code follows the length, the correlation id and the throttle time.
        let response = read_frame(&server).unwrap();
        Some(i16::from_be_bytes([response[12], response[13]]))
    }
}

fn forward_requests(state: &Mutex<State>, from: &TcpStream, mut to: &TcpStream) -> io::Result<()> {
    loop {
        let request = read_frame(from)?;
        let mut state = state.lock().unwrap();
        if state.is_armed && request[4..6] == END_TXN {
            *state = State { is_armed: false, held: Some(request) };
            return Ok(());
        }
        drop(state);
        to.write_all(&request)?;
    }
}

pub(super) fn read_frame(mut from: &TcpStream) -> io::Result<Vec<u8>> {
    let mut length = [0; 4];
    from.read_exact(&mut length)?;
    let mut frame = length.to_vec();
    frame.resize(4 + u32::from_be_bytes(length) as usize, 0);
    from.read_exact(&mut frame[4..])?;
    Ok(frame)
}
