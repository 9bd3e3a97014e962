//! The consumers that all clients of a sink share. Each costs four threads, and a connection to each broker it uses.

use std::{
    sync::{Arc, Condvar, PoisonError},
    time::{Duration, Instant},
};

use ratified_runtime::SinkError;

use super::reader::Reader;
use crate::{connection::Brokers, mutex::Mutex};

/// How long a read waits for a free consumer before it opens another. An open transaction can block one for minutes.
const MAX_WAIT: Duration = Duration::from_secs(1);
/// Consumers other than the first are closed after this time without a read.
const MAX_IDLE: Duration = Duration::from_secs(45);

type Open = fn(&Brokers) -> Result<Reader, SinkError>;

pub(super) struct Readers {
    pub(super) committed: Pool,
    pub(super) uncommitted: Pool,
}

impl Readers {
    pub(super) fn new(brokers: &Brokers) -> Self {
        Self { committed: Pool::new(brokers, Reader::open), uncommitted: Pool::new(brokers, Reader::uncommitted) }
    }

    /// Replaces all consumers. They remember the id and the leader epoch of a topic that was recreated.
    pub(super) fn clear(&self) {
        for pool in [&self.committed, &self.uncommitted] {
            pool.slots.lock().clear();
            pool.freed.notify_all();
        }
    }
}

/// Consumers of one isolation level. All calls block.
pub(super) struct Pool {
    brokers: Brokers,
    open: Open,
    slots: Mutex<Vec<Slot>>,
    freed: Condvar,
}

struct Slot {
    reader: Arc<Reader>,
    /// `None` during a read.
    idle_since: Option<Instant>,
}

impl Pool {
    fn new(brokers: &Brokers, open: Open) -> Self {
        Self { brokers: brokers.clone(), open, slots: Mutex::default(), freed: Condvar::new() }
    }

    /// A consumer for requests about offsets and topics. Records must be read through [`read`](Self::read).
    pub(super) fn for_queries(&self) -> Result<Arc<Reader>, SinkError> {
        let mut slots = self.slots.lock();
        match slots.first() {
            Some(slot) => Ok(slot.reader.clone()),
            None => self.add(&mut slots, Some(Instant::now())),
        }
    }

    /// Runs `read` on a consumer that no other read is using. A consumer whose read has failed is not used again.
    pub(super) fn read<T, E: From<SinkError>>(&self, read: impl FnOnce(&Reader) -> Result<T, E>) -> Result<T, E> {
        let reader = self.take()?;
        let result = read(&reader);
        let mut is_first = true;
        self.slots.lock().retain_mut(|slot| {
            let is_own = Arc::ptr_eq(&slot.reader, &reader);
            if is_own {
                slot.idle_since = Some(Instant::now());
            }
            let is_spare = !is_first && slot.idle_since.is_some_and(|since| since.elapsed() > MAX_IDLE);
            is_first = false;
            !(is_spare || (is_own && result.is_err()))
        });
        self.freed.notify_all();
        result
    }

    fn take(&self) -> Result<Arc<Reader>, SinkError> {
        let mut slots = self.slots.lock();
        loop {
            if let Some(slot) = slots.iter_mut().find(|slot| slot.idle_since.is_some()) {
                slot.idle_since = None;
                return Ok(slot.reader.clone());
            } else if slots.is_empty() {
                return self.add(&mut slots, None);
            }
            // The wait starts again whenever a read ends, so the pool grows only if all its reads are slow.
            let wait;
            (slots, wait) = self.freed.wait_timeout(slots, MAX_WAIT).unwrap_or_else(PoisonError::into_inner);
            if wait.timed_out() && slots.iter().all(|slot| slot.idle_since.is_none()) {
                return self.add(&mut slots, None);
            }
        }
    }

    fn add(&self, slots: &mut Vec<Slot>, idle_since: Option<Instant>) -> Result<Arc<Reader>, SinkError> {
        let reader = Arc::new((self.open)(&self.brokers)?);
        slots.push(Slot { reader: reader.clone(), idle_since });
        Ok(reader)
    }
}
