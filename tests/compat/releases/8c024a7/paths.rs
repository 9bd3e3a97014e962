//! The items whose paths differ between releases.

pub(crate) use ratified::{
    Point,
    participant::{Participant, ParticipantPoint},
};
