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
    sync::{Mutex, Notify},
    task::JoinHandle,
    time::timeout,
};

use super::{Connection, Reader, Socket};
use crate::cdc::Lsn;

const PERIOD: Duration = Duration::from_secs(1);

struct Sender {
    socket: WriteHalf<Box<dyn Socket>>,
    confirmed: Lsn,
}

impl Sender {
    async fn send(&mut self) -> io::Result<()> {
        let (mut status, mut message) = (vec![b'r'], BytesMut::new());
        // Written, flushed and applied.
        status.extend([self.confirmed.0.to_be_bytes(); 3].as_flattened());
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
    task: JoinHandle<()>,
}

impl Feedback {
    /// Takes a connection that has started replication. Closes it when `shutdown` is notified, since a server does not
    /// finish its shutdown while a client has unconfirmed WAL.
    pub(in crate::cdc) fn start(connection: Connection, shutdown: Arc<Notify>) -> (Reader, Self) {
        connection.is_replicating.store(true, Ordering::Relaxed);
        let period = PERIOD.min(connection.timeout / 8);
        let sender = Arc::new(Mutex::new(Sender { socket: connection.writer, confirmed: Lsn::default() }));
        let shared = sender.clone();
        let task = tokio::spawn(async move {
            while timeout(period, shutdown.notified()).await.is_err() && shared.lock().await.send().await.is_ok() {}
            // The reader reports the closed connection.
            let _ = shared.lock().await.socket.shutdown().await;
        });
        (connection.reader, Self { sender, task })
    }

    /// Lets the server discard the WAL before `lsn`.
    pub(in crate::cdc) async fn confirm(&self, lsn: Lsn) {
        let mut sender = self.sender.lock().await;
        sender.confirmed = lsn;
        // The reader reports a broken connection, and the next connection confirms the position again.
        let _ = sender.send().await;
    }
}

impl Drop for Feedback {
    fn drop(&mut self) {
        self.task.abort();
    }
}
