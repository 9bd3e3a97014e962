//! The byte stream between a socket and hyper, the HTTP library. It adds what hyper lacks:
//!
//! - A write timeout, for clients that stop reading.
//! - A JSON body for the errors that hyper sends by itself when it cannot parse a request head.
//! - A lingering close: it discards unread input first, so that a TCP reset does not destroy the last response.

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

/// A vectored write up to this size is copied into one buffer. The copy is cheaper than the kernel's vectored write.
const MAX_COALESCED_BYTES: usize = 1024;

/// A plain (`Left`) or TLS (`Right`) socket.
pub(super) type Socket = Either<TcpStream, TlsStream<TcpStream>>;

pub(super) struct ConnectionStream {
    socket: Socket,
    state: Arc<ConnectionState>,
    frontend: Frontend,
    /// The unsent part of the response that replaces hyper's own parse error.
    pending_error: Bytes,
    /// Set once the lingering close has begun.
    linger: Option<Linger>,
    /// Set while a write is blocked.
    write_timer: Option<WriteTimer>,
}

/// The timeout of a blocked write.
struct WriteTimer {
    deadline: Pin<Box<Sleep>>,
    /// Whether the coordinator was stopping when the timer started.
    is_stopping: bool,
}

/// The limits on discarding input after the last response.
struct Linger {
    remaining_bytes: usize,
    deadline: Pin<Box<Sleep>>,
}

impl ConnectionStream {
    pub(super) fn new(socket: Socket, state: Arc<ConnectionState>, frontend: Frontend) -> Self {
        Self { socket, state, frontend, pending_error: Bytes::new(), linger: None, write_timer: None }
    }

    /// Replaces hyper's own error response, which has no body, with ours. Returns whether `head` was such a response.
    fn intercept_parse_error(&mut self, head: &[u8]) -> bool {
        // Hyper writes outside a request only to reject a head that it cannot parse.
        if !self.state.is_awaiting_request() {
            return false;
        }
        // The status code follows `HTTP/1.1 `.
        let status = head.get(9..12).and_then(|digits| std::str::from_utf8(digits).ok()?.parse().ok());
        self.pending_error = raw_response::for_malformed_request(&self.frontend, status.unwrap_or(400));
        self.state.mark_unread_input();
        self.state.mark_responded();
        true
    }

    /// Returns `result`, or `TimedOut` once writing has been blocked for too long. A response that the client does not
    /// read holds memory and a connection permit, and delays shutdown.
    fn with_write_timeout<T>(&mut self, cx: &mut Context<'_>, result: Poll<io::Result<T>>) -> Poll<io::Result<T>> {
        if result.is_ready() {
            self.write_timer = None;
            return result;
        }
        let limits = *self.frontend.limits();
        let is_stopping = self.frontend.is_closed();
        let timeout =
            if is_stopping { limits.discard_timeout().min(limits.write_timeout()) } else { limits.write_timeout() };
        // A timer from before the shutdown is restarted with the shutdown's timeout.
        let running = self.write_timer.take().filter(|timer| timer.is_stopping == is_stopping);
        let timer = running.unwrap_or_else(|| WriteTimer { deadline: Box::pin(sleep(timeout)), is_stopping });
        let timer = self.write_timer.insert(timer);
        ready!(timer.deadline.as_mut().poll(cx));
        Poll::Ready(Err(io::ErrorKind::TimedOut.into()))
    }

    fn poll_write_pending_error(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        while self.pending_error.has_remaining() {
            let result = Pin::new(&mut self.socket).poll_write(cx, &self.pending_error);
            let written = ready!(self.with_write_timeout(cx, result))?;
            if written == 0 {
                return Poll::Ready(Err(io::ErrorKind::WriteZero.into()));
            }
            self.pending_error.advance(written);
        }
        Poll::Ready(Ok(()))
    }

    /// Discards input until the client closes its side, or `max_discard_bytes` or `discard_timeout_ms` is reached.
    fn poll_linger(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        let limits = *self.frontend.limits();
        let linger = self.linger.get_or_insert_with(|| Linger {
            remaining_bytes: limits.max_discard_bytes,
            deadline: Box::pin(sleep(limits.discard_timeout())),
        });
        let mut buffer = [0; 4096];
        loop {
            if linger.remaining_bytes == 0 || linger.deadline.as_mut().poll(cx).is_ready() {
                return Poll::Ready(());
            }
            let mut discarded = ReadBuf::new(&mut buffer);
            let has_failed = ready!(Pin::new(&mut self.socket).poll_read(cx, &mut discarded)).is_err();
            if has_failed || discarded.filled().is_empty() {
                return Poll::Ready(());
            }
            linger.remaining_bytes = linger.remaining_bytes.saturating_sub(discarded.filled().len());
        }
    }
}

impl AsyncRead for ConnectionStream {
    fn poll_read(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.socket).poll_read(cx, buf)
    }
}

impl AsyncWrite for ConnectionStream {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &[u8]) -> Poll<io::Result<usize>> {
        // Hyper's own error is discarded, but reported as written. Our replacement is sent at the next flush.
        if self.intercept_parse_error(buf) {
            return Poll::Ready(Ok(buf.len()));
        }
        let written = Pin::new(&mut self.socket).poll_write(cx, buf);
        self.with_write_timeout(cx, written)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bufs: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let total_bytes = bufs.iter().map(|buf| buf.len()).sum();
        if self.intercept_parse_error(bufs.first().map_or(&[], |first| first)) {
            return Poll::Ready(Ok(total_bytes));
        }
        let mut buffer = [0; MAX_COALESCED_BYTES];
        // `get_mut` returns `None` if the data does not fit in the buffer.
        let written = match buffer.get_mut(..total_bytes) {
            Some(coalesced) => {
                let mut rest = &mut *coalesced;
                for buf in bufs {
                    rest.put_slice(buf);
                }
                Pin::new(&mut self.socket).poll_write(cx, coalesced)
            }
            None => Pin::new(&mut self.socket).poll_write_vectored(cx, bufs),
        };
        self.with_write_timeout(cx, written)
    }

    fn is_write_vectored(&self) -> bool {
        self.socket.is_write_vectored()
    }

    /// Hyper calls this when it has written all that it has buffered.
    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        ready!(self.poll_write_pending_error(cx))?;
        // The TLS layer has its own buffer.
        let flushed = Pin::new(&mut self.socket).poll_flush(cx);
        ready!(self.with_write_timeout(cx, flushed))?;
        self.state.mark_flushed();
        Poll::Ready(Ok(()))
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        // Once lingering has begun, the write side is already shut down.
        if self.linger.is_none() {
            ready!(self.poll_write_pending_error(cx))?;
            let result = Pin::new(&mut self.socket).poll_shutdown(cx);
            ready!(self.with_write_timeout(cx, result))?;
            self.state.mark_closing();
        }
        let skip_linger = self.frontend.is_closed() || !self.state.has_unread_input();
        if skip_linger { Poll::Ready(Ok(())) } else { self.poll_linger(cx).map(Ok) }
    }
}
