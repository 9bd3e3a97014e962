//! The failures that the simulation injects, and that a correct system must survive.
//!
//! - [`chaos`] crashes hosts, breaks links and disks, and moves jobs to other hosts.
//! - [`bad_records`] adds records that one of the simulated jobs cannot parse, or that its sink rejects. Three runs in
//!   four have them.
//!
//! Other faults occur inside an operation, wherever the code calls `WorldState::draw_fault_one_in`. Examples are
//! duplicated requests, lost responses and sink errors. Deliberate bugs are in [`crate::defects`].

pub mod bad_records;
pub mod chaos;
