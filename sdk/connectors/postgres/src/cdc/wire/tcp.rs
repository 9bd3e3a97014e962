//! A TCP stream that batches its reads.
//!
//! The server sends one packet per row. Each packet for a registered socket wakes the runtime's I/O thread, even if no
//! task is reading, and that costs both sides more than decoding does. This stream pauses briefly once it has drained
//! the socket, and registers it only if it is still empty then.

use std::{
    io::{self, Read as _, Write as _},
    net::{self, Shutdown},
    pin::Pin,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    task::{Context, Poll, ready},
    time::Duration,
};

use tokio::{
    io::{AsyncRead, AsyncWrite, ReadBuf},
    net::TcpStream,
    time::{Sleep, sleep},
};

use super::READ_BYTES;

const SMALL_READ_BYTES: usize = 32 * 1024;
const PAUSE: Duration = Duration::from_millis(1);
/// Long enough for the server's kernel to merge rows into large packets, which doubles the rate of a backlog.
const REPLICATION_PAUSE: Duration = Duration::from_millis(20);

pub(super) struct BatchingStream {
    socket: net::TcpStream,
    is_replicating: Arc<AtomicBool>,
    pause: Option<Pin<Box<Sleep>>>,
    /// Registered duplicates of the socket, which exist only during a wait.
    reading: Option<TcpStream>,
    writing: Option<TcpStream>,
}

impl BatchingStream {
    pub(super) fn new(socket: TcpStream, is_replicating: Arc<AtomicBool>) -> io::Result<Self> {
        socket.set_nodelay(true)?;
        Ok(Self { socket: socket.into_std()?, is_replicating, pause: None, reading: None, writing: None })
    }
}

fn poll_io(
    socket: &net::TcpStream,
    waiting: &mut Option<TcpStream>,
    mut poll_ready: impl FnMut(&TcpStream) -> Poll<io::Result<()>>,
    mut transfer: impl FnMut(&net::TcpStream) -> io::Result<usize>,
) -> Poll<io::Result<usize>> {
    loop {
        if let Some(registered) = waiting {
            ready!(poll_ready(registered))?;
            *waiting = None;
        }
        match transfer(socket) {
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => {
                *waiting = Some(TcpStream::from_std(socket.try_clone()?)?);
            }
            result => return Poll::Ready(result),
        }
    }
}

impl AsyncRead for BatchingStream {
    fn poll_read(self: Pin<&mut Self>, cx: &mut Context<'_>, buffer: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        let Self { socket, is_replicating, pause, reading, .. } = self.get_mut();
        if let Some(pause) = pause {
            ready!(pause.as_mut().poll(cx));
        }
        let space = buffer.remaining().min(READ_BYTES);
        let read = |mut socket: &net::TcpStream| socket.read(buffer.initialize_unfilled_to(space));
        let bytes = ready!(poll_io(socket, reading, |socket| socket.poll_read_ready(cx), read))?;
        buffer.advance(bytes);
        let length = if is_replicating.load(Ordering::Relaxed) { REPLICATION_PAUSE } else { PAUSE };
        *pause = (bytes < space.min(SMALL_READ_BYTES)).then(|| Box::pin(sleep(length)));
        Poll::Ready(Ok(()))
    }
}

impl AsyncWrite for BatchingStream {
    fn poll_write(self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        let Self { socket, writing, .. } = self.get_mut();
        poll_io(socket, writing, |socket| socket.poll_write_ready(cx), |mut socket| socket.write(bytes))
    }

    fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn poll_shutdown(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(self.socket.shutdown(Shutdown::Write))
    }
}
