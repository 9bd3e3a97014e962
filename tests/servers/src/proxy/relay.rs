//! The listener and the connections of every proxy.

use std::{
    collections::BTreeMap,
    io,
    net::{Ipv4Addr, Shutdown, SocketAddr, TcpListener, TcpStream},
    sync::{
        Arc, Mutex,
        atomic::{AtomicBool, AtomicU64, Ordering},
    },
    thread::{self, JoinHandle},
};

/// The sender of bytes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Side {
    /// The client: a cut loses all or part of a request.
    Caller,
    /// The server: a cut loses all or part of a response.
    Server,
}

/// Accepts connections and serves each on a thread. It runs until it is closed or the process exits.
pub struct Relay {
    address: SocketAddr,
    shared: Arc<Shared>,
    /// `None` while the relay is closed.
    acceptor: Mutex<Option<JoinHandle<()>>>,
}

struct Shared {
    serve: Box<dyn Fn(&Connection) + Send + Sync>,
    /// The sockets of each open connection, by its number.
    open: Mutex<BTreeMap<u64, Vec<Arc<TcpStream>>>>,
    accepted: AtomicU64,
    is_closed: AtomicBool,
}

/// An accepted connection. Dropping it closes its sockets.
pub(crate) struct Connection {
    number: u64,
    caller: Arc<TcpStream>,
    shared: Arc<Shared>,
}

impl Relay {
    pub(crate) const ANY_PORT: SocketAddr = SocketAddr::new(std::net::IpAddr::V4(Ipv4Addr::LOCALHOST), 0);

    /// Connects each caller to `server`, and runs `copy(from, to)` for both directions. The connection closes when
    /// either call returns.
    ///
    /// # Panics
    /// When it cannot listen.
    pub fn start(server: SocketAddr, copy: impl Fn(&TcpStream, &TcpStream) + Send + Sync + 'static) -> Self {
        Self::listen(Self::ANY_PORT, move |connection| connection.splice(server, |_, from, to| copy(from, to)))
    }

    pub(crate) fn listen(address: SocketAddr, serve: impl Fn(&Connection) + Send + Sync + 'static) -> Self {
        let listener = TcpListener::bind(address).unwrap();
        let address = listener.local_addr().unwrap();
        let shared = Arc::new(Shared {
            serve: Box::new(serve),
            open: Mutex::default(),
            accepted: AtomicU64::new(0),
            is_closed: AtomicBool::new(false),
        });
        let acceptor = Mutex::new(Some(shared.clone().accept(listener)));
        Self { address, shared, acceptor }
    }

    /// The address for callers.
    pub fn address(&self) -> SocketAddr {
        self.address
    }

    /// Cuts every open connection.
    pub(crate) fn cut(&self) {
        self.shared.cut();
    }

    /// Stops listening, and cuts every open connection.
    pub(crate) fn close(&self) {
        let Some(acceptor) = self.acceptor.lock().unwrap().take() else { return };
        self.shared.is_closed.store(true, Ordering::SeqCst);
        // Wakes the acceptor.
        drop(TcpStream::connect(self.address));
        acceptor.join().unwrap();
        self.cut();
    }

    /// Listens at the same address again.
    pub(crate) fn reopen(&self) {
        let mut acceptor = self.acceptor.lock().unwrap();
        if acceptor.is_none() {
            self.shared.is_closed.store(false, Ordering::SeqCst);
            *acceptor = Some(self.shared.clone().accept(TcpListener::bind(self.address).unwrap()));
        }
    }
}

impl std::fmt::Debug for Relay {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Relay").field("address", &self.address).finish_non_exhaustive()
    }
}

impl Shared {
    fn accept(self: Arc<Self>, listener: TcpListener) -> JoinHandle<()> {
        thread::spawn(move || {
            for caller in listener.incoming().flatten() {
                if self.is_closed.load(Ordering::SeqCst) {
                    break;
                }
                // Otherwise each part of a message waits for the acknowledgement of the previous one.
                let _ = caller.set_nodelay(true);
                let caller = Arc::new(caller);
                let number = self.accepted.fetch_add(1, Ordering::SeqCst);
                self.open.lock().unwrap().insert(number, vec![caller.clone()]);
                let connection = Connection { number, caller, shared: self.clone() };
                thread::spawn(move || (connection.shared.serve)(&connection));
            }
        })
    }

    fn cut(&self) {
        let open = std::mem::take(&mut *self.open.lock().unwrap());
        open.values().flatten().for_each(|socket| shut(socket));
    }
}

impl Connection {
    pub(crate) fn number(&self) -> u64 {
        self.number
    }

    pub(crate) fn caller(&self) -> &TcpStream {
        &self.caller
    }

    /// Cuts every connection of the relay, including this one.
    pub(crate) fn cut_all(&self) {
        self.shared.cut();
    }

    /// Connects to `server`, and runs `copy(sender, from, to)` for both directions until either call returns.
    pub(crate) fn splice(&self, server: SocketAddr, copy: impl Fn(Side, &TcpStream, &TcpStream) + Sync) {
        let Ok(server) = self.connect(server) else { return };
        let run = |side, from: &TcpStream, to: &TcpStream| {
            copy(side, from, to);
            shut(from);
            shut(to);
        };
        thread::scope(|scope| {
            scope.spawn(|| run(Side::Server, &server, &self.caller));
            run(Side::Caller, &self.caller, &server);
        });
    }

    /// Fails if this connection was cut meanwhile, because bytes of the caller may still be buffered.
    fn connect(&self, server: SocketAddr) -> io::Result<Arc<TcpStream>> {
        let server = Arc::new(TcpStream::connect(server)?);
        server.set_nodelay(true)?;
        let mut open = self.shared.open.lock().unwrap();
        open.get_mut(&self.number).ok_or(io::ErrorKind::ConnectionAborted)?.push(server.clone());
        Ok(server)
    }
}

impl Drop for Connection {
    fn drop(&mut self) {
        self.shared.open.lock().unwrap().remove(&self.number);
    }
}

fn shut(socket: &TcpStream) {
    let _ = socket.shutdown(Shutdown::Both);
}
