//! Which defect of the state machine is on: none can be. The copy of the workspace in which they are seeded ([`super::workspace_copy`])
//! has another file in this place.

/// A defect of the state machine: there is none.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum CoreDefect {}

impl CoreDefect {
    /// Every defect of the state machine.
    pub fn all() -> impl Iterator<Item = Self> {
        std::iter::empty()
    }

    /// Its name.
    pub fn name(self) -> String {
        match self {}
    }
}

/// Switches on a defect in every state machine of this thread, or none.
pub const fn activate(_: Option<CoreDefect>) {}
