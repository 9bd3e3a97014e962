//! A relay that reads whole HTTP requests.

use std::{
    io::{self, BufReader, Write as _},
    net::{SocketAddr, TcpStream},
    time::Duration,
};

use socket2::SockRef;

use super::{Relay, Request, Response};

/// How a proxy ends a connection instead of responding. Clients report the two as different errors.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Hangup {
    /// With a TCP FIN.
    Close,
    /// With a TCP RST.
    Reset,
}

/// Passes each request to a handler, which usually [sends](Request::send) it to a server. Stops when dropped.
#[derive(Debug)]
pub struct HttpProxy(Relay);

impl HttpProxy {
    /// Starts a proxy on a free loopback port. The handler may block. If it fails, the caller's connection is closed.
    ///
    /// # Panics
    /// When it cannot listen.
    pub fn start(handler: impl Fn(Request) -> io::Result<Response> + Send + Sync + 'static) -> Self {
        Self::start_raw(Hangup::Close, move |request, mut caller| {
            caller.write_all(&handler(request.clone())?.encode(request))
        })
    }

    /// The handler writes the response itself.
    pub(super) fn start_raw(
        hangup: Hangup,
        handler: impl Fn(&Request, &TcpStream) -> io::Result<()> + Send + Sync + 'static,
    ) -> Self {
        Self(Relay::listen(Relay::ANY_PORT, move |connection| {
            let caller = connection.caller();
            let mut requests = BufReader::new(caller);
            while let Ok(request) = Request::read(&mut requests) {
                if handler(&request, caller).is_err() {
                    let _ = SockRef::from(caller).set_linger((hangup == Hangup::Reset).then_some(Duration::ZERO));
                    return;
                }
            }
        }))
    }

    /// The address for callers.
    pub fn address(&self) -> SocketAddr {
        self.0.address()
    }

    /// The base URL for callers.
    pub fn url(&self) -> String {
        format!("http://{}", self.address())
    }
}

impl Drop for HttpProxy {
    fn drop(&mut self) {
        self.0.close();
    }
}
