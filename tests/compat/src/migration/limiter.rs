//! Passes a job's requests to its servers up to a chosen write, so that the job can be killed just after that write.

use std::{
    io::{self, Read as _, Write as _},
    net::{SocketAddr, TcpStream},
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering::SeqCst},
    },
};

use ratified_servers::proxy::Relay;

const WRITES: [&str; 6] = ["INSERT ", "UPDATE ", "DELETE ", "COMMIT", "POST /", "PUT /"];
/// PostgreSQL's message that runs a prepared statement, and so has no SQL.
const BIND: u8 = b'B';

/// The number of writes that may still pass, to all servers together.
#[derive(Clone, Default)]
pub(super) struct Limiter(Arc<AtomicUsize>);

impl Limiter {
    pub(super) fn allow(&self, writes: usize) {
        self.0.store(writes, SeqCst);
    }

    pub(super) fn is_used_up(&self) -> bool {
        self.0.load(SeqCst) == 0
    }

    /// Returns a server's URL with the address of a new relay.
    pub(super) fn relay(&self, url: &str) -> String {
        let address = url.split(['/', '@']).find(|part| part.starts_with("127.0.0.1:")).unwrap();
        let server: SocketAddr = address.parse().unwrap();
        let limiter = self.clone();
        let relay = Relay::start(server, move |mut from, mut to| {
            // An error means that one side has closed the connection.
            if to.peer_addr().is_ok_and(|peer| peer == server) {
                let _ = limiter.pass_requests(from, to);
            } else {
                let _ = io::copy(&mut from, &mut to);
            }
        });
        url.replace(address, &relay.address().to_string())
    }

    fn pass_requests(&self, mut from: &TcpStream, mut to: &TcpStream) -> io::Result<()> {
        let mut buffer = vec![0; 1 << 16];
        loop {
            let length = from.read(&mut buffer)?;
            let request = &buffer[..length];
            let cost = usize::from(may_write(request));
            if length == 0 || self.0.fetch_update(SeqCst, SeqCst, |left| (left > 0).then(|| left - cost)).is_err() {
                // The connection stays open until the job is killed.
                return io::copy(&mut from, &mut io::sink()).map(drop);
            }
            to.write_all(request)?;
        }
    }
}

fn may_write(request: &[u8]) -> bool {
    let text = String::from_utf8_lossy(request);
    request.first() == Some(&BIND) || WRITES.iter().any(|word| text.contains(word))
}
