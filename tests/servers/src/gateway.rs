//! A mock of a provider's gateway in front of PostgreSQL or MySQL, for connections without TLS.

use std::{
    io::{Read as _, Write as _},
    net::{SocketAddr, TcpStream},
    sync::{Arc, Mutex},
};

use crate::proxy::{Relay, Side};

/// Errors that gateways of PostgreSQL send without a routine: the provider, the SQLSTATE, the message, and whether it
/// passes.
pub const POSTGRES_RESPONSES: &[(&str, &str, &str, bool)] = &[
    ("PgBouncer", "08P01", "no more connections allowed (max_client_conn)", true),
    ("PgBouncer", "08P01", "SASL authentication failed", false),
    ("PgBouncer", "08P01", "no such database: shop", false),
    ("RDS Proxy", "08000", "Timed-out waiting to acquire database connection", true),
    ("Neon", "XX000", "Couldn't connect to compute node", true),
    ("Neon", "XX000", "Control plane request failed", true),
    ("Neon", "XX000", "Too many connections to this endpoint", true),
    ("Neon", "XX000", "Authentication timed out", true),
    ("Neon", "XX000", "password authentication failed for user 'job'", false),
    ("Neon", "XX000", "Endpoint ID is not specified", false),
    ("Neon", "XX000", "The requested endpoint could not be found", false),
    ("Neon", "XX000", "This IP address 192.0.2.1 is not allowed to connect to this endpoint", false),
    ("Neon", "XX000", "connection is insecure", false),
    ("Supavisor", "XX000", "(EMAXCONN) max client connections reached, limit: 200", true),
    ("Supavisor", "XX000", "(EDBHANDLEREXITED) DbHandler exited", true),
    ("Supavisor", "XX000", "(EAUTHQUERY) authentication query failed: connection to database not available", true),
    ("Supavisor", "XX000", "(ECIRCUITBREAKER) too many authentication failures", true),
    ("Supavisor", "XX000", "(EAUTHQUERY) user not found in the database", false),
    ("Supavisor", "XX000", "(ENOTFOUND) tenant/user job.shop not found", false),
    ("Supavisor", "XX000", "Tenant or user not found", false),
    ("Supavisor", "XX000", "(ENOIDENTIFIER) no tenant identifier provided", false),
    ("Supavisor", "XX000", "(ESSLREQUIRED) SSL connection is required for user: job", false),
    ("Supavisor", "XX000", "(EADDRNOTALLOWED) address not in tenant allow_list", false),
];

/// PostgreSQL's request for TLS has this length.
const TLS_REQUEST_BYTES: usize = 8;
const READY_FOR_QUERY: &[u8] = b"Z\0\0\0\x05I";

/// An error of the gateway itself.
#[derive(Debug, Clone, Copy)]
pub enum Refusal {
    /// An SQLSTATE and a message. It answers logins and requests, and ends the connection.
    Postgres(&'static str, &'static str),
    /// An error number and a message. It answers queries.
    MySql(u16, &'static str),
}

#[derive(Debug)]
struct State {
    server: SocketAddr,
    refusal: Option<Refusal>,
    refused: usize,
    connections: usize,
    parameter: Option<&'static str>,
}

/// Forwards connections to a server, or responds with a configured error.
pub struct Gateway {
    relay: Relay,
    state: Arc<Mutex<State>>,
}

impl Gateway {
    /// Starts in front of this server.
    pub fn start(server: SocketAddr) -> Self {
        let state = Arc::new(Mutex::new(State { server, refusal: None, refused: 0, connections: 0, parameter: None }));
        let shared = state.clone();
        let relay = Relay::listen(Relay::ANY_PORT, move |connection| {
            shared.lock().unwrap().connections += 1;
            let server = shared.lock().unwrap().server;
            connection.splice(server, |side, from, to| {
                let _closed = forward(&shared, side, from, to);
            });
        });
        Self { relay, state }
    }

    /// The address for clients.
    pub fn address(&self) -> SocketAddr {
        self.relay.address()
    }

    /// Sends this error instead of forwarding, or with `None` forwards again.
    pub fn refuse(&self, refusal: Option<Refusal>) {
        self.state.lock().unwrap().refusal = refusal;
    }

    /// How many errors it has sent.
    pub fn refused(&self) -> usize {
        self.state.lock().unwrap().refused
    }

    /// How many connections it has accepted.
    pub fn connections(&self) -> usize {
        self.state.lock().unwrap().connections
    }

    /// Ends all connections, and forwards new ones to this server.
    pub fn lead_to(&self, server: SocketAddr) {
        self.state.lock().unwrap().server = server;
        self.relay.cut();
    }

    /// Reports a further parameter of PostgreSQL whenever the server is idle.
    pub fn report_parameter(&self, name: &'static str) {
        self.state.lock().unwrap().parameter = Some(name);
    }
}

fn forward(state: &Mutex<State>, side: Side, mut from: &TcpStream, mut to: &TcpStream) -> std::io::Result<()> {
    let mut buffer = vec![0; 1 << 16];
    loop {
        let length = from.read(&mut buffer)?;
        let data = &buffer[..length];
        let State { refusal, parameter, .. } = *state.lock().unwrap();
        match (side, refusal, parameter.zip(data.strip_suffix(READY_FOR_QUERY))) {
            _ if data.is_empty() => return Ok(()),
            (Side::Caller, Some(Refusal::Postgres(code, message)), _) if length > TLS_REQUEST_BYTES => {
                state.lock().unwrap().refused += 1;
                return from.write_all(&postgres_message(b'E', &format!("SFATAL\0C{code}\0M{message}\0\0")));
            }
            (Side::Caller, Some(Refusal::MySql(number, message)), _) if data.get(3..5) == Some(&[0, 3]) => {
                state.lock().unwrap().refused += 1;
                let body = [&[0xff], &number.to_le_bytes()[..], b"#HY000", message.as_bytes()].concat();
                let header = u32::try_from(body.len()).unwrap() | 1 << 24;
                from.write_all(&[&header.to_le_bytes()[..], &body].concat())?;
            }
            (Side::Server, _, Some((name, before))) => {
                let status = postgres_message(b'S', &format!("{name}\0on\0"));
                to.write_all(&[before, &status, READY_FOR_QUERY].concat())?;
            }
            _ => to.write_all(data)?,
        }
    }
}

fn postgres_message(kind: u8, body: &str) -> Vec<u8> {
    let length = u32::try_from(body.len() + 4).unwrap();
    [&[kind], &length.to_be_bytes()[..], body.as_bytes()].concat()
}
