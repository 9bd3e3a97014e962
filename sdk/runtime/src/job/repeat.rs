//! Whether a job can get an input a second time. Retries, dead letters, restarts and commands all depend on that.

use super::batch::ReadInfo;
use crate::connector::SourceCapabilities;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Seeking {
    /// The source promises to return to the last commit at any time.
    Reliable,
    /// It returns to a commit at a start. At other times, the job must verify what it reads.
    Unverified,
    /// A process gets each record once, as from a channel.
    Impossible,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Repeatability {
    seeking: Seeking,
    has_boundaries: bool,
    has_copies: bool,
}

impl Repeatability {
    pub(super) const fn of(source: SourceCapabilities) -> Self {
        let seeking = if source.is_read_once {
            Seeking::Impossible
        } else if source.can_rewind {
            Seeking::Reliable
        } else {
            Seeking::Unverified
        };
        Self { seeking, has_boundaries: source.has_boundaries, has_copies: false }
    }

    /// Only its batches show that a source copies its records, or has boundaries that it has not declared.
    pub(super) fn observe(&mut self, batch: &ReadInfo) {
        if batch.count > 0 {
            self.has_boundaries |= !batch.end.is_boundary;
            self.has_copies = !batch.copies.is_empty();
        }
    }

    /// Whether a new attempt can read from any committed position.
    pub(super) fn after_restart(self) -> bool {
        self.seeking != Seeking::Impossible
    }

    /// Whether a running attempt can rely on returning to its last commit, and so need not keep its outputs.
    pub(super) fn by_rewind(self) -> bool {
        self.seeking == Seeking::Reliable
    }

    /// Whether the job may read again, or commit, a part of a checkpoint. That could split a transaction of the source.
    pub(super) const fn in_parts(self) -> bool {
        !self.has_boundaries
    }

    /// Whether a running attempt can pass an uncommitted input through the steps again.
    pub(super) fn within_attempt(self) -> bool {
        self.has_copies || (self.after_restart() && self.in_parts())
    }

    /// Whether `skip` can name an input without a second read. It keeps all copies, or prepares a letter for each
    /// input.
    pub(super) fn in_skip_without_reading(self) -> bool {
        self.has_copies || !self.after_restart()
    }

    /// Without boundaries, a source that copies its records may return them in another order after a restart.
    pub(super) const fn in_same_order(self) -> bool {
        self.has_boundaries || !self.has_copies
    }
}
