//! Operators' acts, numbered without a gap. The oldest go, never one of the last day.

use std::collections::VecDeque;

use super::Book;
use crate::types::{AuditRecord, Key, Limits, Uptime};

/// No act younger than this makes room for another: nobody can push out what was just done.
const MIN_KEPT_MS: u64 = 24 * 3_600_000;

/// The acts that are kept.
#[derive(Debug, Clone, Default)]
pub(super) struct Trail {
    /// The number of the oldest one.
    first: u64,
    acts: VecDeque<AuditRecord>,
}

impl Trail {
    /// Acts that a store holds, by number.
    ///
    /// The number of the one that is missing, if there is a gap.
    pub(super) fn restore(acts: impl IntoIterator<Item = (u64, AuditRecord)>) -> Result<Self, u64> {
        let mut trail = Self::default();
        for (number, act) in acts {
            if trail.acts.is_empty() {
                trail.first = number;
            }
            if number != trail.next() {
                return Err(trail.next());
            }
            trail.acts.push_back(act);
        }
        Ok(trail)
    }

    /// The number of the next one; the first of a store is 1.
    fn next(&self) -> u64 {
        if self.acts.is_empty() { self.first.max(1) } else { self.first + self.acts.len() as u64 }
    }

    pub(super) fn get(&self, number: u64) -> Option<&AuditRecord> {
        self.acts.get(usize::try_from(number.checked_sub(self.first)?).ok()?)
    }

    /// The acts from a number on, with their numbers.
    pub(super) fn from(&self, number: u64) -> impl Iterator<Item = (u64, &AuditRecord)> {
        let skipped = usize::try_from(number.saturating_sub(self.first)).unwrap_or(usize::MAX);
        let first = self.first;
        (first..).zip(&self.acts).skip(skipped)
    }

    /// How old the oldest is.
    fn oldest_ms(&self, now: Uptime) -> Option<u64> {
        self.acts.front().map(|act| now.millis_since(act.at))
    }

    fn is_full(&self, limits: &Limits) -> bool {
        self.acts.len() >= limits.max_audit_records.max(1)
    }

    pub(super) fn numbers(&self) -> std::ops::Range<u64> {
        self.first..self.first + self.acts.len() as u64
    }

    /// When each was done, oldest first.
    pub(super) fn times(&self) -> impl Iterator<Item = Uptime> {
        self.acts.iter().map(|act| act.at)
    }
}

impl Book {
    /// Whether there is room for one more act, once the oldest has gone if it may.
    pub(crate) fn has_room_for_act(&self) -> bool {
        !self.audit.is_full(&self.limits) || self.audit.oldest_ms(self.now.uptime) >= Some(MIN_KEPT_MS)
    }

    /// Records an act in the batch of what it changes; its number. The caller must know that there is room.
    pub(crate) fn record_act(&mut self, act: AuditRecord) -> u64 {
        debug_assert!(self.has_room_for_act(), "an act without room is refused");
        if self.audit.is_full(&self.limits) {
            self.drop_oldest_act();
        }
        let number = self.audit.next();
        self.audit.first = if self.audit.acts.is_empty() { number } else { self.audit.first };
        self.audit.acts.push_back(act);
        self.touch(Key::Audit(number), false);
        number
    }

    /// Drops one act that is beyond its retention, or beyond the count and not of the last day; `false` when there is none.
    /// The newest one never goes by itself, so that no number is used twice.
    pub(crate) fn expire_next_act(&mut self) -> bool {
        let Some(age_ms) = self.audit.oldest_ms(self.now.uptime) else { return false };
        let has_surplus = self.audit.acts.len() > self.limits.max_audit_records.max(1);
        let kept_ms = if has_surplus { MIN_KEPT_MS } else { self.limits.audit_retention_ms.max(MIN_KEPT_MS) };
        let may_go = self.audit.acts.len() > 1 && age_ms >= kept_ms;
        if may_go {
            self.drop_oldest_act();
        }
        may_go
    }

    fn drop_oldest_act(&mut self) {
        let number = self.audit.first;
        if self.audit.acts.pop_front().is_some() {
            self.audit.first += 1;
            self.touch(Key::Audit(number), true);
        }
    }

    /// Acts from a number on, with their numbers, oldest first.
    pub(crate) fn acts_from(&self, number: u64) -> impl Iterator<Item = (u64, &AuditRecord)> {
        self.audit.from(number)
    }

    /// An act by its number.
    pub(crate) fn act(&self, number: u64) -> Option<&AuditRecord> {
        self.audit.get(number)
    }

    /// The numbers of the acts that are kept.
    pub(crate) fn act_numbers(&self) -> std::ops::Range<u64> {
        self.audit.numbers()
    }
}
