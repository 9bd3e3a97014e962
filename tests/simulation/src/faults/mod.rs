//! The failures that a correct coordinator must survive. They all stop at the time `Mix::heal_at`.
//!
//! - [`mix`] chooses which faults a run has, and how often they occur.
//! - [`network`] loses, duplicates and delays messages.
//! - [`chaos`] stops the coordinator, moves its clocks, and kills or freezes actors.
//!
//! Other faults occur inside an operation, wherever the code calls `World::draw_fault`. Examples are the coordinator's
//! crash points, disk errors and sink errors. Deliberate bugs are in [`crate::defects`].

pub mod chaos;
pub mod mix;
pub mod network;
