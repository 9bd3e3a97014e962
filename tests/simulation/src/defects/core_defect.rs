//! A stub for the planted defects of the coordinator's state machine: deliberate bugs that the simulation must find.
//!
//! The real sources contain none. [`super::workspace_copy`] creates a copy of the workspace and inserts them there. In
//! that copy, a working version of this file, from `tests/simulation/overlay`, replaces the stub.

/// A deliberate bug in the state machine. This version of the type has no values.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum CoreDefect {}

impl CoreDefect {
    /// Returns no defects.
    pub fn all() -> impl Iterator<Item = Self> {
        std::iter::empty()
    }

    /// Returns the defect's name in `defects.toml`.
    pub fn name(self) -> String {
        match self {}
    }
}

/// Does nothing. The overlay's version activates the defect on this thread.
pub const fn activate(_: Option<CoreDefect>) {}
