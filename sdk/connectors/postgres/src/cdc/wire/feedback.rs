//! Status updates. A background task repeats them, because the server disconnects a silent client and a job does not
//! call its source while the sink blocks.

use std::{
    io,
    sync::{Arc, atomic::Ordering},
    time::{Duration, SystemTime},
};

use bytes::{BufMut as _, BytesMut};
use postgres_protocol::message::frontend::CopyData;
use tokio::{
    io::{AsyncWriteExt as _, WriteHalf},
    sync::Mutex,
    time::timeout,
};

use super::{Connection, Reader, Socket};
use crate::cdc::{Lsn, monitor::ServerSignals, task::Task};

const PERIOD: Duration = Duration::from_secs(1);

struct Sender {
    socket: WriteHalf<Box<dyn Socket>>,
    confirmed: Lsn,
    signals: Arc<ServerSignals>,
}

impl Sender {
    async fn send(&mut self) -> io::Result<()> {
        let mut status = vec![b'r'];
        let mut message = BytesMut::new();
        // Written, flushed and applied. A client without a flushed position is never a synchronous standby.
        let flushed = if self.signals.abstains.load(Ordering::Relaxed) { 0 } else { self.confirmed.0 };
        status.extend([self.confirmed.0, flushed, flushed].map(u64::to_be_bytes).as_flattened());
        status.put_i64(pg_walstream::system_time_to_postgres_timestamp(SystemTime::now()));
        // The requested keepalive carries the server's position, and shows that the connection works.
        status.put_u8(1);
        CopyData::new(status.as_slice())?.write(&mut message);
        self.socket.write_all(&message).await?;
        self.socket.flush().await
    }
}

pub(in crate::cdc) struct Feedback {
    sender: Arc<Mutex<Sender>>,
    _task: Task<()>,
}

impl Feedback {
    /// Takes a connection that has started replication. Closes it when the server shuts down, since a server does not
    /// finish its shutdown while a client has unconfirmed WAL.
    pub(in crate::cdc) fn start(connection: Connection, signals: Arc<ServerSignals>) -> (Reader, Self) {
        connection.is_replicating.store(true, Ordering::Relaxed);
        let period = PERIOD.min(connection.timeout / 8);
        let sender = Sender { socket: connection.writer, confirmed: Lsn::default(), signals: signals.clone() };
        let sender = Arc::new(Mutex::new(sender));
        let shared = sender.clone();
        let task = Task::spawn(async move {
            while timeout(period, signals.shutdown.notified()).await.is_err() {
                if shared.lock().await.send().await.is_err() {
                    break;
                }
            }
            // The reader reports the closed connection.
            let _ = shared.lock().await.socket.shutdown().await;
            Ok(())
        });
        (connection.reader, Self { sender, _task: task })
    }

    /// Lets the server discard the WAL before `lsn`.
    pub(in crate::cdc) async fn confirm(&self, lsn: Lsn) {
        let mut sender = self.sender.lock().await;
        sender.confirmed = lsn;
        // The reader reports a broken connection, and the next connection confirms the position again.
        let _ = sender.send().await;
    }
}
