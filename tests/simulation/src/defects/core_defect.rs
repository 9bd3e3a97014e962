//! A stub for the planted defects of the coordinator's state machine: deliberate bugs that the simulation must find.
//!
//! The real sources contain no such defects, so this stub lists none. It lets the rest of this crate compile unchanged
//! with and without them.
//!
//! To test with the defects, [`super::workspace_copy`] copies the workspace and inserts them into the copy. It also
//! replaces this stub with the working version from `tests/simulation/overlay`.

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

/// Does nothing. The working version activates the defect on this thread.
pub const fn activate(_: Option<CoreDefect>) {}
