//! The audit log: one record for each operator action, numbered consecutively from 1.
//!
//! Records are removed oldest first, when the log is full or they pass their retention, but never in their first day.

use std::collections::VecDeque;

use super::State;
use crate::types::{AuditRecord, Key, Limits, Uptime};

/// The minimum age at which a record is removed. A caller cannot erase a recent action by flooding the log with others.
const MIN_RETENTION_MS: u64 = 24 * 3_600_000;

#[derive(Debug, Clone, Default)]
pub(super) struct AuditLog {
    first_number: u64,
    records: VecDeque<AuditRecord>,
}

impl AuditLog {
    /// Builds the log from records in ascending order. If the numbers have a gap, the error is the first missing one.
    pub(super) fn load(records: impl IntoIterator<Item = (u64, AuditRecord)>) -> Result<Self, u64> {
        let mut log = Self::default();
        for (number, record) in records {
            if log.records.is_empty() {
                log.first_number = number;
            }
            if number != log.next_number() {
                return Err(log.next_number());
            }
            log.records.push_back(record);
        }
        Ok(log)
    }

    fn next_number(&self) -> u64 {
        if self.records.is_empty() { self.first_number.max(1) } else { self.first_number + self.records.len() as u64 }
    }

    pub(super) fn get(&self, number: u64) -> Option<&AuditRecord> {
        let offset = number.checked_sub(self.first_number)?;
        self.records.get(usize::try_from(offset).ok()?)
    }

    pub(super) fn iter_from(&self, number: u64) -> impl Iterator<Item = (u64, &AuditRecord)> {
        let skipped = usize::try_from(number.saturating_sub(self.first_number)).unwrap_or(usize::MAX);
        (self.first_number..).zip(&self.records).skip(skipped)
    }

    fn oldest_age_ms(&self, now: Uptime) -> Option<u64> {
        self.records.front().map(|record| now.millis_since(record.at))
    }

    fn is_full(&self, limits: &Limits) -> bool {
        self.records.len() >= limits.max_audit_records.max(1)
    }

    pub(super) fn numbers(&self) -> std::ops::Range<u64> {
        self.first_number..self.first_number + self.records.len() as u64
    }

    pub(super) fn times(&self) -> impl Iterator<Item = Uptime> {
        self.records.iter().map(|record| record.at)
    }
}

impl State {
    /// Returns whether a record can be appended: the log is not full, or its oldest record is old enough to remove.
    pub(crate) fn has_audit_capacity(&self) -> bool {
        !self.audit_log.is_full(&self.limits)
            || self.audit_log.oldest_age_ms(self.now.uptime).is_some_and(|age_ms| age_ms >= MIN_RETENTION_MS)
    }

    /// Appends a record and returns its number. The record is written in the same batch as the action's changes.
    ///
    /// The caller must have checked [`Self::has_audit_capacity`].
    pub(crate) fn append_audit_record(&mut self, record: AuditRecord) -> u64 {
        debug_assert!(self.has_audit_capacity(), "the audit log is full, so the action must be rejected");
        if self.audit_log.is_full(&self.limits) {
            self.remove_oldest_audit_record();
        }
        let number = self.audit_log.next_number();
        if self.audit_log.records.is_empty() {
            self.audit_log.first_number = number;
        }
        self.audit_log.records.push_back(record);
        // Schedule the write. `false` means that the store cannot hold this record yet.
        self.mark_dirty(Key::Audit(number), false);
        number
    }

    /// Removes the oldest record if it has expired. Returns whether it did.
    pub(crate) fn expire_next_audit_record(&mut self) -> bool {
        let Some(age_ms) = self.audit_log.oldest_age_ms(self.now.uptime) else { return false };
        // The log can exceed its capacity after `max_audit_records` was lowered.
        let is_over_capacity = self.audit_log.records.len() > self.limits.max_audit_records.max(1);
        let retention_ms =
            if is_over_capacity { MIN_RETENTION_MS } else { self.limits.audit_retention_ms.max(MIN_RETENTION_MS) };
        // The newest record never expires. A restart continues the numbering from it, so no number is used twice.
        let is_expired = self.audit_log.records.len() > 1 && age_ms >= retention_ms;
        if is_expired {
            self.remove_oldest_audit_record();
        }
        is_expired
    }

    fn remove_oldest_audit_record(&mut self) {
        let number = self.audit_log.first_number;
        if self.audit_log.records.pop_front().is_some() {
            self.audit_log.first_number += 1;
            // Schedule the delete. `true` means that the store may hold this record.
            self.mark_dirty(Key::Audit(number), true);
        }
    }

    pub(crate) fn audit_records_from(&self, number: u64) -> impl Iterator<Item = (u64, &AuditRecord)> {
        self.audit_log.iter_from(number)
    }

    pub(crate) fn audit_record(&self, number: u64) -> Option<&AuditRecord> {
        self.audit_log.get(number)
    }

    pub(crate) fn audit_numbers(&self) -> std::ops::Range<u64> {
        self.audit_log.numbers()
    }
}
