//! A stub for the state machine's seeded defects. The real workspace contains none.
//!
//! The edited copy of the workspace ([`super::workspace_copy`]) contains them all. There, a file from `overlay/`
//! replaces this one.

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
