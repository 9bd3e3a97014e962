//! How a source moves a stopped job's position for an operator.

use std::time::SystemTime;

use crate::error::Cause;

/// The move that an operator requests from [`Source::relocate`](super::Source::relocate).
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub enum Relocate {
    /// To the oldest input that still exists.
    Start,
    /// Past all present input.
    End,
    /// To the first input at or after this time.
    Time(SystemTime),
    /// To a position in the source's own notation, such as a line number or `orders:0=120,orders:1=98`.
    At(String),
    /// Past input that is [lost](Cause::lost), and no further. A source that has lost nothing returns `None`.
    PastLoss,
    /// Past a file or message on which `seek` or `read` fails permanently. A source that can read returns `None`.
    PastFailure,
    /// To the start of a new file that has replaced the one that was read. A source that can continue returns `None`.
    Next,
}

/// Whether a source can return committed input again. See [`SourceHooks::can_replay`](super::SourceHooks::can_replay).
#[derive(Debug, Clone, Default, PartialEq, Eq)]
#[non_exhaustive]
pub enum Replay {
    /// It has all of that input.
    Complete,
    /// It lacks this input: "offsets 0 to 49 of orders-1".
    Gone(String),
    /// The source cannot determine whether it has that input.
    #[default]
    Unknown,
}

/// How a file relates to the one that was read under its name.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Replacement {
    /// It has none of the earlier records.
    New,
    /// It is new, but the earlier file was not read to its end.
    Premature,
    /// It has only the first of the earlier records, or no records at all.
    Shortened,
    /// It has some of the earlier records.
    Overlapping,
    /// Nothing is known about the earlier records.
    Unknown,
}

/// Marks the error of the default [`Source::relocate`](super::Source::relocate).
pub(super) struct Immovable;

/// The name of the input that an error is about.
pub(crate) struct InputName(pub(crate) String);

/// The facts from which a job chooses the remedy for an input that has changed.
pub trait ChangedInput: Sized {
    /// Names the input.
    #[must_use]
    fn with_input_name(self, name: String) -> Self;

    /// Says what has taken the place of the input that was read.
    #[must_use]
    fn with_replacement(self, replacement: Replacement) -> Self;
}

impl ChangedInput for Cause {
    fn with_input_name(self, name: String) -> Self {
        self.attach(InputName(name))
    }

    fn with_replacement(self, replacement: Replacement) -> Self {
        self.attach(replacement)
    }
}

impl Cause {
    pub(crate) fn replacement(&self) -> Option<Replacement> {
        self.attached().copied()
    }
}

/// A new position, and what moving there means.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Relocation<P> {
    /// `None` makes the job start as if it had never committed.
    pub position: Option<P>,
    /// What is skipped or repeated, for the preview: "skips 50 expired messages of orders-1".
    pub effect: String,
    /// Whether committed input is read again, or may be.
    pub repeats: bool,
    /// See [`unordered`](Self::unordered).
    pub(crate) is_unordered: bool,
    /// Replaces `position` if the operator declares an unordered move to be forward.
    pub(crate) position_if_forward: Option<P>,
}

impl<P> Relocation<P> {
    /// A move that repeats no input.
    pub fn forward(position: P, effect: impl Into<String>) -> Self {
        Self { repeats: false, ..Self::back(position, effect) }
    }

    /// A move after which committed input is read again.
    pub fn back(position: impl Into<Option<P>>, effect: impl Into<String>) -> Self {
        Self {
            position: position.into(),
            effect: effect.into(),
            repeats: true,
            is_unordered: false,
            position_if_forward: None,
        }
    }

    /// A move to a position that the source cannot compare with the committed one, such as an opaque cursor. It counts
    /// as a move [back](Self::back), unless the operator declares it to be
    /// [forward](crate::job::CommandOptions::forward).
    pub fn unordered(position: P, effect: impl Into<String>) -> Self {
        Self { is_unordered: true, ..Self::back(position, effect) }
    }
}
