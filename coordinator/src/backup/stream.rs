//! A frozen store as a stream of pieces, not faster than allowed.

use std::{
    io, thread,
    time::{Duration, Instant},
};

use bytes::Bytes;
use ratified_protocol::{BackupHeader, BackupWriter};
use tokio::sync::mpsc;

use crate::store::{Snapshot, StoreError};

/// Bytes that are handed over at once.
const PIECE_BYTES: usize = 256 * 1024;

/// How a backup gets on.
pub(crate) struct StreamControl<'a> {
    /// At most so many bytes of the store are read in a second.
    pub(crate) bytes_per_second: u64,
    /// Whether there is a reason to end it.
    pub(crate) is_cancelled: &'a dyn Fn() -> bool,
}

/// Sends a backup of what was frozen to whoever takes the pieces; gives the number of its bytes.
///
/// # Errors
/// It is not whole: nobody takes the pieces any more, the coordinator stops, or the store cannot be read.
pub(crate) fn stream_snapshot(
    mut frozen: Box<dyn Snapshot>,
    header: &BackupHeader,
    progress: &StreamControl<'_>,
    pieces: &mpsc::Sender<io::Result<Bytes>>,
) -> Result<u64, StoreError> {
    let mut writer = BackupWriter::new(header);
    let mut sent = 0;
    let mut hand_over = |piece: Vec<u8>| {
        sent += piece.len() as u64;
        let gone = |_| StoreError::rejected("a backup", "the client disconnected");
        pieces.blocking_send(Ok(piece.into())).map_err(gone)
    };
    let mut rate = Rate { bytes_per_second: progress.bytes_per_second.max(1), next: Instant::now() };
    let mut pace = |bytes| {
        if (progress.is_cancelled)() {
            return Err(StoreError::rejected("a backup", "the coordinator is shutting down"));
        }
        if pieces.is_closed() {
            return Err(StoreError::rejected("a backup", "the client disconnected"));
        }
        thread::sleep(rate.wait(bytes, Instant::now()));
        Ok(())
    };
    frozen.visit(&mut pace, &mut |key, value| {
        writer.record(key, value);
        if writer.ready_bytes() >= PIECE_BYTES { hand_over(writer.take()) } else { Ok(()) }
    })?;
    hand_over(writer.finish())?;
    Ok(sent)
}

/// Spreads what is read over time. Time in which nothing was read is not made up for.
struct Rate {
    bytes_per_second: u64,
    next: Instant,
}

impl Rate {
    /// How long to wait after so many bytes were read.
    fn wait(&mut self, bytes: usize, now: Instant) -> Duration {
        let nanos = (bytes as u64).saturating_mul(1_000_000_000) / self.bytes_per_second;
        self.next = self.next.max(now) + Duration::from_nanos(nanos);
        self.next.saturating_duration_since(now)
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

    fn frozen() -> Box<dyn Snapshot> {
        let mut store = MemoryStore::new();
        let change = |key: u8| Change { key: vec![key], value: Some(vec![key; 100_000]) };
        let claim = Claim { loads: 1, nonce: ratified_protocol::LoadNonce::new(uuid::Uuid::nil()) };
        store.write(claim, Batch { number: 1, changes: (1..=9).map(change).collect(), ..Batch::default() }).unwrap();
        store.freeze().unwrap()
    }

    #[test]
    fn what_is_read_is_spread_over_time_and_never_made_up_for() {
        let began = Instant::now();
        let mut rate = Rate { bytes_per_second: 1000, next: began };
        assert_eq!(rate.wait(500, began), Duration::from_millis(500));
        assert_eq!(rate.wait(500, began), Duration::from_secs(1));
        let later = began + Duration::from_secs(60);
        assert_eq!(rate.wait(100, later), Duration::from_millis(100));
    }

    #[test]
    fn a_backup_that_nobody_takes_or_that_is_over_ends() {
        let run = |is_over: bool| {
            let (pieces, mut taken) = mpsc::channel(64);
            if !is_over {
                taken.close();
            }
            let progress = StreamControl { bytes_per_second: u64::MAX, is_cancelled: &|| is_over };
            stream_snapshot(frozen(), &header(), &progress, &pieces).unwrap_err().to_string()
        };
        assert_eq!(run(true), "a backup was rejected: the coordinator is shutting down");
        assert_eq!(run(false), "a backup was rejected: the client disconnected");
    }

    #[test]
    fn a_backup_is_sent_as_it_is_read_back() {
        let (pieces, mut taken) = mpsc::channel(64);
        let progress = StreamControl { bytes_per_second: u64::MAX, is_cancelled: &|| false };
        let sent = stream_snapshot(frozen(), &header(), &progress, &pieces).unwrap();
        drop(pieces);
        let (mut reader, mut keys) = (BackupReader::new(), Vec::new());
        while let Some(piece) = taken.blocking_recv() {
            reader.feed(&piece.unwrap(), &mut |key, _| keys.push(key.to_vec())).unwrap();
        }
        let summary = reader.finish().unwrap();
        assert_eq!((summary.bytes, summary.records, summary.header), (sent, 9, header()));
        assert_eq!(keys, (1..=9).map(|key| vec![key]).collect::<Vec<_>>());
    }
}
