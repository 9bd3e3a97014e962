//! What goes on on one connection, seen from below HTTP: whether a request runs, whether all of its answer has left, and
//! how the connection ends.

use std::{
    future::Future,
    io::{self, IoSlice},
    pin::Pin,
    sync::Arc,
    task::{Context, Poll, ready},
};

use bytes::{Buf, BufMut, Bytes};
use tokio::{
    io::{AsyncRead, AsyncWrite, ReadBuf},
    net::TcpStream,
    time::{Sleep, sleep},
};
use tokio_rustls::server::TlsStream;
use tokio_util::either::Either;

use super::raw_response;
use crate::http::{connection::ConnectionState, frontend::Frontend};

/// Head and body of an answer of no more bytes are sent as one piece: to copy them costs less than what the system does to gather
/// them.
const SMALL_BYTES: usize = 1024;

/// What a connection goes over: as it is, or through TLS.
pub(super) type Socket = Either<TcpStream, TlsStream<TcpStream>>;

/// The stream of a connection.
///
/// What is written while no request runs is a refusal by the HTTP layer itself, of a head it cannot read, and has no
/// body: a problem goes out in its place.
pub(super) struct ConnectionStream {
    tcp: Socket,
    conversation: Arc<ConnectionState>,
    frontend: Frontend,
    refusal: Bytes,
    lingering: Option<Lingering>,
    stalled: Option<Stalled>,
}

/// A peer that takes nothing of what is said to it.
struct Stalled {
    end: Pin<Box<Sleep>>,
    is_stopping: bool,
}

/// Reading on after the last answer.
struct Lingering {
    left: usize,
    end: Pin<Box<Sleep>>,
}

impl ConnectionStream {
    pub(super) fn new(tcp: Socket, conversation: Arc<ConnectionState>, frontend: Frontend) -> Self {
        Self { tcp, conversation, frontend, refusal: Bytes::new(), lingering: None, stalled: None }
    }

    /// Takes over what the HTTP layer says by itself. Whether it did.
    fn replace(&mut self, head: &[u8]) -> bool {
        if !self.conversation.is_awaiting_request() {
            return false;
        }
        let status = head.get(9..12).and_then(|digits| std::str::from_utf8(digits).ok()?.parse().ok());
        self.refusal = raw_response::for_malformed_request(&self.frontend, status.unwrap_or(400));
        self.conversation.mark_unread_input();
        self.conversation.mark_responded();
        true
    }

    /// Passes on how a write went. One that does not get on within bounds has failed: an answer that nobody takes holds
    /// memory and a place, and at a shutdown everybody else.
    fn bounded<T>(&mut self, cx: &mut Context<'_>, written: Poll<io::Result<T>>) -> Poll<io::Result<T>> {
        if written.is_ready() {
            self.stalled = None;
            return written;
        }
        let (limits, is_stopping) = (*self.frontend.limits(), self.frontend.is_closed());
        let bound =
            if is_stopping { limits.discard_timeout().min(limits.write_timeout()) } else { limits.write_timeout() };
        let stalled = self.stalled.take().filter(|stalled| stalled.is_stopping == is_stopping);
        let stalled =
            self.stalled.insert(stalled.unwrap_or_else(|| Stalled { end: Box::pin(sleep(bound)), is_stopping }));
        ready!(stalled.end.as_mut().poll(cx));
        Poll::Ready(Err(io::ErrorKind::TimedOut.into()))
    }

    fn poll_refusal(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        while self.refusal.has_remaining() {
            let written = Pin::new(&mut self.tcp).poll_write(cx, &self.refusal);
            let written = ready!(self.bounded(cx, written))?;
            if written == 0 {
                return Poll::Ready(Err(io::ErrorKind::WriteZero.into()));
            }
            self.refusal.advance(written);
        }
        Poll::Ready(Ok(()))
    }

    /// Reads and forgets until the peer has ended, too, within bounds.
    fn poll_linger(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        let limits = *self.frontend.limits();
        let lingering = self.lingering.get_or_insert_with(|| Lingering {
            left: limits.max_discard_bytes,
            end: Box::pin(sleep(limits.discard_timeout())),
        });
        let mut buffer = [0; 4096];
        loop {
            if lingering.left == 0 || lingering.end.as_mut().poll(cx).is_ready() {
                return Poll::Ready(());
            }
            let mut unread = ReadBuf::new(&mut buffer);
            let has_failed = ready!(Pin::new(&mut self.tcp).poll_read(cx, &mut unread)).is_err();
            if has_failed || unread.filled().is_empty() {
                return Poll::Ready(());
            }
            lingering.left = lingering.left.saturating_sub(unread.filled().len());
        }
    }
}

impl AsyncRead for ConnectionStream {
    fn poll_read(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.tcp).poll_read(cx, buf)
    }
}

impl AsyncWrite for ConnectionStream {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &[u8]) -> Poll<io::Result<usize>> {
        if self.replace(buf) {
            return Poll::Ready(Ok(buf.len()));
        }
        let written = Pin::new(&mut self.tcp).poll_write(cx, buf);
        self.bounded(cx, written)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bufs: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let bytes = bufs.iter().map(|buf| buf.len()).sum();
        if self.replace(bufs.first().map_or(&[], |first| first)) {
            return Poll::Ready(Ok(bytes));
        }
        let mut whole = [0; SMALL_BYTES];
        let written = match whole.get_mut(..bytes) {
            Some(whole) => {
                let mut rest = &mut *whole;
                bufs.iter().for_each(|buf| rest.put_slice(buf));
                Pin::new(&mut self.tcp).poll_write(cx, whole)
            }
            None => Pin::new(&mut self.tcp).poll_write_vectored(cx, bufs),
        };
        self.bounded(cx, written)
    }

    fn is_write_vectored(&self) -> bool {
        self.tcp.is_write_vectored()
    }

    /// The HTTP layer asks for this when it has handed over all it has.
    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        ready!(self.poll_refusal(cx))?;
        // Through TLS, what was written may not have left yet.
        let flushed = Pin::new(&mut self.tcp).poll_flush(cx);
        ready!(self.bounded(cx, flushed))?;
        self.conversation.mark_flushed();
        Poll::Ready(Ok(()))
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        if self.lingering.is_none() {
            ready!(self.poll_refusal(cx))?;
            let ended = Pin::new(&mut self.tcp).poll_shutdown(cx);
            ready!(self.bounded(cx, ended))?;
            self.conversation.mark_closing();
        }
        let is_cut = self.frontend.is_closed() || !self.conversation.has_unread_input();
        if is_cut { Poll::Ready(Ok(())) } else { self.poll_linger(cx).map(Ok) }
    }
}
