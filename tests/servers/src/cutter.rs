//! A proxy of bytes that cuts connections, or keeps back what goes one way: for servers of any protocol.

use std::{
    io::{Read, Write},
    net::{SocketAddr, TcpStream},
    sync::{
        Arc, Condvar, Mutex, MutexGuard,
        atomic::{AtomicU64, Ordering},
    },
};

pub use crate::proxy::Side;
use crate::proxy::{Connection, Relay};

/// Forwards bytes between its callers and a server, and cuts all connections when one side has sent so many bytes, or at
/// once; or carries nothing one way for a while. It ends with the process.
#[derive(Debug)]
pub struct Cutter {
    relay: Relay,
    shared: Arc<Shared>,
}

#[derive(Debug, Default)]
struct Shared {
    /// How many bytes callers, and the server, may still send; `u64::MAX`: any number.
    allowances: [AtomicU64; 2],
    /// What does not get through, and how many troubles there have been.
    trouble: Mutex<(u64, Trouble)>,
    delivered: Condvar,
    stopped: AtomicU64,
}

/// What does not get through.
#[derive(Debug, Default)]
enum Trouble {
    #[default]
    None,
    /// Everything behind the first piece of a caller that has this text.
    From(String),
    /// What these sides send on connections whose callers have sent this text since; on all if it is empty.
    On { sides: &'static [Side], whose: String, is_lost: bool },
}

impl Cutter {
    /// A proxy in front of this address that cuts nothing yet.
    ///
    /// # Panics
    /// When it cannot listen.
    pub fn start(server: SocketAddr) -> Self {
        Self::start_at(Relay::ANY_PORT, server)
    }

    /// The same at an address of one's choice, for servers that tell their clients where to connect.
    ///
    /// # Panics
    /// When it cannot listen there.
    pub fn start_at(address: SocketAddr, server: SocketAddr) -> Self {
        let shared = Arc::new(Shared { allowances: [u64::MAX; 2].map(AtomicU64::new), ..Shared::default() });
        let serving = shared.clone();
        Self { relay: Relay::listen(address, move |connection| serving.serve(connection, server)), shared }
    }

    /// Where callers connect.
    pub fn address(&self) -> SocketAddr {
        self.relay.address()
    }

    /// Cuts every connection as soon as this side has sent so many bytes from now on, on all connections together. Later
    /// connections pass.
    pub fn cut_after(&self, side: Side, bytes: u64) {
        self.shared.allowances[side as usize].store(bytes, Ordering::SeqCst);
    }

    /// Cuts every connection now. Later connections pass.
    ///
    /// # Panics
    /// When a connection has panicked.
    pub fn cut(&self) {
        self.relay.cut();
    }

    /// Refuses callers, as where nothing listens, and cuts every connection.
    ///
    /// # Panics
    /// When a connection has panicked.
    pub fn close(&self) {
        self.relay.close();
    }

    /// Takes callers again after [`close`](Self::close).
    ///
    /// # Panics
    /// When somebody else has taken the address.
    pub fn reopen(&self) {
        self.relay.reopen();
    }

    /// Keeps from the server what callers send, from the first piece on that has this text: a network that is slow.
    ///
    /// # Panics
    /// When a connection has panicked.
    pub fn hold_from(&self, text: &str) {
        self.shared.set(Trouble::From(text.to_owned()));
    }

    /// Keeps back what these sides send, as a network that carries nothing that way: on connections whose callers send this
    /// text from now on; on all of them if it is empty.
    ///
    /// # Panics
    /// When a connection has panicked.
    pub fn hold(&self, sides: &'static [Side], whose: &str) {
        self.shared.set(Trouble::On { sides, whose: whose.to_owned(), is_lost: false });
    }

    /// Cuts a connection instead of passing on the answer to a request that has this text: what it asks for is done, and
    /// nobody hears of it.
    ///
    /// # Panics
    /// When a connection has panicked.
    pub fn lose_answers(&self, to: &str) {
        self.shared.set(Trouble::On { sides: &[Side::Server], whose: to.to_owned(), is_lost: true });
    }

    /// Whether something is kept from the server.
    ///
    /// # Panics
    /// When a connection has panicked.
    pub fn is_holding(&self) -> bool {
        matches!(self.shared.trouble().1, Trouble::On { .. })
    }

    /// How many pieces were kept back, or lost, so far.
    pub fn stopped(&self) -> u64 {
        self.shared.stopped.load(Ordering::SeqCst)
    }

    /// Delivers what was kept back, and keeps back and loses nothing more.
    ///
    /// # Panics
    /// When a connection has panicked.
    pub fn deliver(&self) {
        self.shared.set(Trouble::None);
    }

    /// Whether the cut that was asked for has happened. Takes back what was asked for.
    pub fn has_cut(&self) -> bool {
        let left = self.shared.allowances.iter().map(|allowance| allowance.swap(u64::MAX, Ordering::SeqCst));
        left.collect::<Vec<_>>() == [u64::MAX; 2]
    }
}

impl Shared {
    fn serve(&self, connection: &Connection, server: SocketAddr) {
        let named = AtomicU64::new(0);
        connection.splice(server, |side, from, to| {
            copy(from, to, |piece| {
                self.admits(side, piece, &named) && self.spend(connection, side, piece.len() as u64)
            });
        });
    }

    fn trouble(&self) -> MutexGuard<'_, (u64, Trouble)> {
        self.trouble.lock().unwrap()
    }

    fn set(&self, next: Trouble) {
        let mut trouble = self.trouble();
        *trouble = (trouble.0 + 1, next);
        drop(trouble);
        self.delivered.notify_all();
    }

    /// Returns when the piece gets through; `false` if it never does. `named` is the last trouble under which the caller of
    /// this connection has sent the text that it is about.
    fn admits(&self, side: Side, piece: &[u8], named: &AtomicU64) -> bool {
        let has = |text: &str| text.is_empty() || piece.windows(text.len()).any(|window| window == text.as_bytes());
        let mut trouble = self.trouble();
        if let Trouble::From(text) = &trouble.1
            && side == Side::Caller
            && has(text)
        {
            trouble.1 = Trouble::On { sides: &[Side::Caller], whose: String::new(), is_lost: false };
        }
        let number = trouble.0;
        let Trouble::On { sides, whose, is_lost } = &trouble.1 else { return true };
        if side == Side::Caller && has(whose) {
            named.store(number, Ordering::SeqCst);
        }
        let is_concerned = whose.is_empty() || named.load(Ordering::SeqCst) == number;
        if !is_concerned || !sides.contains(&side) {
            return true;
        }
        self.stopped.fetch_add(1, Ordering::SeqCst);
        if *is_lost {
            return false;
        }
        drop(self.delivered.wait_while(trouble, |trouble| trouble.0 == number).unwrap());
        true
    }

    /// Whether the bytes may pass.
    fn spend(&self, connection: &Connection, side: Side, bytes: u64) -> bool {
        let allowance = &self.allowances[side as usize];
        let spent = allowance.fetch_update(Ordering::SeqCst, Ordering::SeqCst, |left| match left {
            u64::MAX => None,
            left => Some(left.saturating_sub(bytes)),
        });
        if spent.is_ok_and(|left| left <= bytes) {
            allowance.store(u64::MAX, Ordering::SeqCst);
            connection.cut_all();
            return false;
        }
        true
    }
}

fn copy(mut from: &TcpStream, mut to: &TcpStream, may_pass: impl Fn(&[u8]) -> bool) {
    let mut buffer = [0; 4096];
    while let Ok(bytes @ 1..) = from.read(&mut buffer) {
        if !may_pass(&buffer[..bytes]) || to.write_all(&buffer[..bytes]).is_err() {
            break;
        }
    }
}
