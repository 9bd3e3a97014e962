//! Operators' acts, numbered without a gap. The oldest go, never one of the last day.

use std::collections::VecDeque;

use super::State;
use crate::types::{AuditRecord, Key, Limits, Uptime};

/// No act younger than this makes room for another: nobody can push out what was just done.
const MIN_KEPT_MS: u64 = 24 * 3_600_000;

/// The acts that are kept.
#[derive(Debug, Clone, Default)]
pub(super) struct AuditLog {
    /// The number of the oldest one.
    first: u64,
    records: VecDeque<AuditRecord>,
}

impl AuditLog {
    /// Acts that a store holds, by number.
    ///
    /// The number of the one that is missing, if there is a gap.
    pub(super) fn load(acts: impl IntoIterator<Item = (u64, AuditRecord)>) -> Result<Self, u64> {
        let mut trail = Self::default();
        for (number, act) in acts {
            if trail.records.is_empty() {
                trail.first = number;
            }
            if number != trail.next() {
                return Err(trail.next());
            }
            trail.records.push_back(act);
        }
        Ok(trail)
    }

    /// The number of the next one; the first of a store is 1.
    fn next(&self) -> u64 {
        if self.records.is_empty() { self.first.max(1) } else { self.first + self.records.len() as u64 }
    }

    pub(super) fn get(&self, number: u64) -> Option<&AuditRecord> {
        self.records.get(usize::try_from(number.checked_sub(self.first)?).ok()?)
    }

    /// The acts from a number on, with their numbers.
    pub(super) fn iter_from(&self, number: u64) -> impl Iterator<Item = (u64, &AuditRecord)> {
        let skipped = usize::try_from(number.saturating_sub(self.first)).unwrap_or(usize::MAX);
        let first = self.first;
        (first..).zip(&self.records).skip(skipped)
    }

    /// How old the oldest is.
    fn oldest_ms(&self, now: Uptime) -> Option<u64> {
        self.records.front().map(|act| now.millis_since(act.at))
    }

    fn is_full(&self, limits: &Limits) -> bool {
        self.records.len() >= limits.max_audit_records.max(1)
    }

    pub(super) fn numbers(&self) -> std::ops::Range<u64> {
        self.first..self.first + self.records.len() as u64
    }

    /// When each was done, oldest first.
    pub(super) fn times(&self) -> impl Iterator<Item = Uptime> {
        self.records.iter().map(|act| act.at)
    }
}

impl State {
    /// Whether there is room for one more act, once the oldest has gone if it may.
    pub(crate) fn has_audit_capacity(&self) -> bool {
        !self.audit_log.is_full(&self.limits) || self.audit_log.oldest_ms(self.now.uptime) >= Some(MIN_KEPT_MS)
    }

    /// Records an act in the batch of what it changes; its number. The caller must know that there is room.
    pub(crate) fn append_audit_record(&mut self, act: AuditRecord) -> u64 {
        debug_assert!(self.has_audit_capacity(), "an act without room is refused");
        if self.audit_log.is_full(&self.limits) {
            self.remove_oldest_audit_record();
        }
        let number = self.audit_log.next();
        self.audit_log.first = if self.audit_log.records.is_empty() { number } else { self.audit_log.first };
        self.audit_log.records.push_back(act);
        self.mark_dirty(Key::Audit(number), false);
        number
    }

    /// Drops one act that is beyond its retention, or beyond the count and not of the last day; `false` when there is none.
    /// The newest one never goes by itself, so that no number is used twice.
    pub(crate) fn expire_next_audit_record(&mut self) -> bool {
        let Some(age_ms) = self.audit_log.oldest_ms(self.now.uptime) else { return false };
        let has_surplus = self.audit_log.records.len() > self.limits.max_audit_records.max(1);
        let kept_ms = if has_surplus { MIN_KEPT_MS } else { self.limits.audit_retention_ms.max(MIN_KEPT_MS) };
        let may_go = self.audit_log.records.len() > 1 && age_ms >= kept_ms;
        if may_go {
            self.remove_oldest_audit_record();
        }
        may_go
    }

    fn remove_oldest_audit_record(&mut self) {
        let number = self.audit_log.first;
        if self.audit_log.records.pop_front().is_some() {
            self.audit_log.first += 1;
            self.mark_dirty(Key::Audit(number), true);
        }
    }

    /// Acts from a number on, with their numbers, oldest first.
    pub(crate) fn audit_records_from(&self, number: u64) -> impl Iterator<Item = (u64, &AuditRecord)> {
        self.audit_log.iter_from(number)
    }

    /// An act by its number.
    pub(crate) fn audit_record(&self, number: u64) -> Option<&AuditRecord> {
        self.audit_log.get(number)
    }

    /// The numbers of the acts that are kept.
    pub(crate) fn audit_numbers(&self) -> std::ops::Range<u64> {
        self.audit_log.numbers()
    }
}
