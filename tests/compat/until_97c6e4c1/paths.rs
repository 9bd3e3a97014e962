//! The items whose paths differ between releases.

// The glob has `Point`, and `Tracer` in the releases that have it.
pub(crate) use ratified::{
    participant::{Participant, ParticipantPoint},
    sinks::file::FileStep,
    topic::Position,
    *,
};

/// These releases have its methods on `Cause` itself.
pub(crate) trait CauseExt {}
