//! Encodes a snapshot of the store as a backup, and sends it in chunks to the HTTP response.
//!
//! `http/handlers/backup.rs` runs this on a blocking thread. Reading is rate limited, to protect commit latency.

use std::{
    io, thread,
    time::{Duration, Instant},
};

use bytes::Bytes;
use ratified_protocol::{BackupHeader, BackupWriter};
use tokio::sync::mpsc;

use crate::store::{Snapshot, StoreError};

/// A chunk is sent once it reaches this size.
const CHUNK_BYTES: usize = 256 * 1024;

pub(crate) struct StreamControl<'a> {
    /// The maximum rate at which the store is read.
    pub(crate) bytes_per_second: u64,
    /// Returns `true` once the coordinator is shutting down.
    pub(crate) is_cancelled: &'a dyn Fn() -> bool,
}

/// Sends a backup of `snapshot` to `chunks`, and returns its size in bytes. Blocks the calling thread. After an error,
/// the backup is incomplete.
pub(crate) fn stream_snapshot(
    mut snapshot: Box<dyn Snapshot>,
    header: &BackupHeader,
    control: &StreamControl<'_>,
    chunks: &mpsc::Sender<io::Result<Bytes>>,
) -> Result<u64, StoreError> {
    let mut writer = BackupWriter::new(header);
    let mut bytes_sent = 0;
    let mut send_chunk = |chunk: Vec<u8>| {
        bytes_sent += chunk.len() as u64;
        let disconnected = |_| StoreError::rejected("a backup", "the client disconnected");
        chunks.blocking_send(Ok(chunk.into())).map_err(disconnected)
    };
    let mut limiter = RateLimiter { bytes_per_second: control.bytes_per_second.max(1), next_read_at: Instant::now() };
    let mut throttle = |bytes_read| {
        if (control.is_cancelled)() {
            return Err(StoreError::rejected("a backup", "the coordinator is shutting down"));
        }
        // The snapshot may read for a long time without producing a chunk, so a failed send would come too late.
        if chunks.is_closed() {
            return Err(StoreError::rejected("a backup", "the client disconnected"));
        }
        thread::sleep(limiter.delay_after(bytes_read, Instant::now()));
        Ok(())
    };
    snapshot.visit(&mut throttle, &mut |key, value| {
        writer.record(key, value);
        if writer.ready_bytes() >= CHUNK_BYTES {
            send_chunk(writer.take())?;
        }
        Ok(())
    })?;
    send_chunk(writer.finish())?;
    Ok(bytes_sent)
}

/// Limits the rate of reads. Idle time earns no credit, so a pause is never followed by a burst.
struct RateLimiter {
    bytes_per_second: u64,
    next_read_at: Instant,
}

impl RateLimiter {
    /// Accounts for a read of `bytes`, and returns how long to sleep before the next read.
    fn delay_after(&mut self, bytes: usize, now: Instant) -> Duration {
        let nanos = (bytes as u64).saturating_mul(1_000_000_000) / self.bytes_per_second;
        self.next_read_at = self.next_read_at.max(now) + Duration::from_nanos(nanos);
        self.next_read_at.saturating_duration_since(now)
    }
}

#[cfg(test)]
mod tests {
    use ratified_protocol::{BackupReader, WallTime};

    use super::*;
    use crate::store::{Batch, Change, Claim, MemoryStore, Store as _};

    fn header() -> BackupHeader {
        let store = "0190f2c4-7a61-4c3e-9d0a-0d0f6b1c2e3f.1".parse().unwrap();
        BackupHeader { store, batch: 1, time: WallTime::default() }
    }

    /// Returns a snapshot of nine records, which fill several chunks.
    fn snapshot() -> Box<dyn Snapshot> {
        let mut store = MemoryStore::new();
        let change = |key: u8| Change { key: vec![key], value: Some(vec![key; 100_000]) };
        // Every write carries a fencing token, called a claim. Its value does not matter here.
        let claim = Claim { load_count: 1, nonce: ratified_protocol::LoadNonce::new(uuid::Uuid::nil()) };
        store.write(claim, Batch { number: 1, changes: (1..=9).map(change).collect(), ..Batch::default() }).unwrap();
        // `freeze` takes a snapshot.
        store.freeze().unwrap()
    }

    #[test]
    fn rate_limiter_spaces_reads_and_gives_no_credit_for_idle_time() {
        let start = Instant::now();
        let mut limiter = RateLimiter { bytes_per_second: 1000, next_read_at: start };
        assert_eq!(limiter.delay_after(500, start), Duration::from_millis(500));
        assert_eq!(limiter.delay_after(500, start), Duration::from_secs(1));
        let later = start + Duration::from_secs(60);
        assert_eq!(limiter.delay_after(100, later), Duration::from_millis(100));
    }

    #[test]
    fn backup_stops_on_shutdown_or_when_the_client_disconnects() {
        // Interrupts a backup, either by a shutdown or else by closing the receiver, and returns its error.
        let error_of_backup = |is_shutting_down: bool| {
            let (sender, mut receiver) = mpsc::channel(64);
            if !is_shutting_down {
                receiver.close();
            }
            let control = StreamControl { bytes_per_second: u64::MAX, is_cancelled: &|| is_shutting_down };
            stream_snapshot(snapshot(), &header(), &control, &sender).unwrap_err().to_string()
        };
        assert_eq!(error_of_backup(true), "a backup was rejected: the coordinator is shutting down");
        assert_eq!(error_of_backup(false), "a backup was rejected: the client disconnected");
    }

    #[test]
    fn streamed_backup_reads_back_with_its_header_and_all_keys() {
        let (sender, mut receiver) = mpsc::channel(64);
        let control = StreamControl { bytes_per_second: u64::MAX, is_cancelled: &|| false };
        let sent = stream_snapshot(snapshot(), &header(), &control, &sender).unwrap();
        drop(sender);
        let mut reader = BackupReader::new();
        let mut keys = Vec::new();
        while let Some(chunk) = receiver.blocking_recv() {
            reader.feed(&chunk.unwrap(), &mut |key, _| keys.push(key.to_vec())).unwrap();
        }
        let summary = reader.finish().unwrap();
        assert_eq!((summary.bytes, summary.records, summary.header), (sent, 9, header()));
        assert_eq!(keys, (1..=9).map(|key| vec![key]).collect::<Vec<_>>());
    }
}
