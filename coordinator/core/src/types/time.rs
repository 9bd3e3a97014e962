//! The time types. The state machine never reads a clock: its caller passes the time along with each input.

use ratified_protocol::WallTime;
use serde::{Deserialize, Serialize};

/// The coordinator's own clock, in milliseconds: the greatest stored uptime plus the time since startup.
///
/// Deadlines and retention use this clock, so that wall-clock jumps and downtime do not affect them.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(transparent)]
pub struct Uptime(u64);

impl Uptime {
    /// Creates an uptime from milliseconds.
    pub const fn from_millis(millis: u64) -> Self {
        Self(millis)
    }

    /// Returns the uptime in milliseconds.
    pub const fn as_millis(self) -> u64 {
        self.0
    }

    /// Returns the uptime `millis` milliseconds later.
    #[must_use]
    pub const fn plus_millis(self, millis: u64) -> Self {
        Self(self.0.saturating_add(millis))
    }

    /// Returns the milliseconds since `earlier`, or 0 if `earlier` is in the future.
    pub const fn millis_since(self, earlier: Self) -> u64 {
        self.0.saturating_sub(earlier.0)
    }
}

/// The time at which an input is evaluated. For a request this is its arrival time, so that a wait in the coordinator's
/// queue cannot make it miss a deadline.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Now {
    /// The time that all deadlines and retention periods use.
    pub uptime: Uptime,
    /// The wall-clock time, for display only.
    pub wall: WallTime,
}
