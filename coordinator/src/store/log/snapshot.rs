//! The log at its last synced batch, read while it goes on.
//!
//! Closed segments never change, and the current one only behind what was synced. Each is held open, so that a segment which
//! rewriting removes meanwhile is there until it was read. The log is read twice: first for where each key was put last, of
//! which only a hash and a number are kept, then for what was put there. So a backup takes little memory, whatever is stored.

use std::{collections::HashMap, fs::File, os::unix::fs::FileExt};

use super::{
    Log,
    chain::Chain,
    format,
    identity::Identity,
    replay::{self, Position},
    segment,
};
use crate::store::{Snapshot, StoreError, Throttle, Visit};

/// Read at once, so that whoever paces the reading is asked often enough.
const READ_BYTES: usize = 1 << 20;

/// Takes a key and what was put there, or that it was removed.
type Take<'t> = dyn FnMut(&[u8], Option<&[u8]>) -> Result<(), StoreError> + 't;

/// A log that does not go on.
#[derive(Debug)]
pub(super) struct LogSnapshot {
    identity: Identity,
    /// The last batch.
    last: u64,
    segments: Vec<FrozenSegment>,
}

#[derive(Debug)]
struct FrozenSegment {
    name: String,
    first: u64,
    /// How many of its bytes are in use.
    used: u64,
    file: File,
}

impl Log {
    /// What is synced now.
    pub(super) fn snapshot(&self) -> Result<LogSnapshot, StoreError> {
        if !self.is_synced {
            return Err(StoreError::rejected("a backup", "the last batch is not synced yet"));
        }
        let open = |first: u64, used: u64| {
            let name = segment::file_name(first);
            let file =
                self.dir.open_to_read(&name).map_err(|e| StoreError::rejected("a backup", format!("{name}: {e}")))?;
            Ok(FrozenSegment { name, first, used, file })
        };
        // What the last batch does not need may be half removed.
        let needed = self.closed.iter().filter(|closed| closed.first_batch >= self.oldest_needed_batch);
        let all = needed
            .map(|closed| (closed.first_batch, closed.used_bytes))
            .chain([(self.current.first_batch, self.current.write_offset)]);
        let segments = all.map(|(first, used)| open(first, used)).collect::<Result<_, StoreError>>()?;
        Ok(LogSnapshot { identity: self.identity, last: self.last_batch, segments })
    }
}

impl FrozenSegment {
    fn read(&self, pace: &mut Throttle<'_>) -> Result<Vec<u8>, StoreError> {
        let mut bytes = vec![0; usize::try_from(self.used).unwrap_or(usize::MAX)];
        let mut at = 0;
        for part in bytes.chunks_mut(READ_BYTES) {
            self.file
                .read_exact_at(part, at)
                .map_err(|e| StoreError::rejected("a backup", format!("{}: {e}", self.name)))?;
            at += part.len() as u64;
            pace(part.len())?;
        }
        Ok(bytes)
    }
}

impl LogSnapshot {
    /// Goes through all changes, in order. They were checked when they were written, and are checked again.
    fn replay(&self, pace: &mut Throttle<'_>, change: &mut Take<'_>) -> Result<(), StoreError> {
        let Identity { key, cluster_id } = &self.identity;
        let mut position = Position::default();
        for segment in &self.segments {
            let damaged = |at, problem| StoreError::damaged(format!("{} at byte {at}", segment.name), problem);
            let bytes = segment.read(pace)?;
            if position == Position::default() {
                let header = format::decode_header(key, *cluster_id, &bytes).map_err(|e| damaged(0, e.to_string()))?;
                position = Position {
                    last_batch: segment.first.saturating_sub(1),
                    chain: header.chain,
                    oldest_needed_batch: 0,
                };
            }
            let mut ended = Ok(());
            let replayed = replay::replay(key, &bytes, &mut position, |key, value| {
                if ended.is_ok() {
                    ended = change(key, value);
                }
            });
            replayed.map_err(|problem| damaged(problem.offset, problem.description))?;
            ended?;
        }
        if position.last_batch == self.last {
            return Ok(());
        }
        let problem = format!("batch {} is the last that can be read, not {}", position.last_batch, self.last);
        Err(StoreError::damaged("the log", problem))
    }
}

impl Snapshot for LogSnapshot {
    fn batch(&self) -> u64 {
        self.last
    }

    fn visit(&mut self, pace: &mut Throttle<'_>, visit: &mut Visit<'_>) -> Result<(), StoreError> {
        let mut newest: HashMap<Chain, u64> = HashMap::new();
        let mut number = 0;
        self.replay(pace, &mut |key, value| {
            number += 1;
            match value {
                Some(_) => newest.insert(self.identity.key.hash([key]), number),
                None => newest.remove(&self.identity.key.hash([key])),
            };
            Ok(())
        })?;
        let mut number = 0;
        self.replay(pace, &mut |key, value| {
            number += 1;
            match value {
                Some(value) if newest.get(&self.identity.key.hash([key])) == Some(&number) => visit(key, value),
                _ => Ok(()),
            }
        })
    }
}
