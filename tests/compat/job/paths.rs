//! The items whose paths differ between releases.

pub(crate) use ratified::{
    engine::participant::Participant,
    spi::{CauseExt, FileStep, ParticipantPoint, Point, Position, Tracer},
};
