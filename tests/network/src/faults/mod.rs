//! The failures that a correct system must survive.
//!
//! - [`chaos`] crashes hosts, breaks links and disks, and moves jobs to other hosts.
//! - [`bad_records`] gives the self-checkpointing job unreadable and rejected records. Most seeds have them, and run
//!   that job under `Job::named`.
//!
//! Other faults occur inside an operation, wherever the code calls `WorldState::draw_fault_one_in`. Examples are
//! duplicated requests, lost responses and sink errors. Deliberate bugs are in [`crate::defects`].

pub mod bad_records;
pub mod chaos;
