//! The items whose paths differ between releases.

pub(crate) use ratified::{
    engine::participant::Participant,
    spi::{FileStep, ParticipantPoint, Point, Position, Tracer},
};
