//! The failures that the simulation injects, and that a correct system must survive.
//!
//! - [`chaos`] crashes hosts, breaks network links and disks, and moves jobs to other hosts.
//! - [`bad_records`] gives one of the simulated jobs input records that it cannot parse, or that its sink rejects.
//!
//! Smaller faults, such as a duplicated request, a lost response or a sink error, are injected by the simulated
//! component in which they occur. To find them, search for `draw_fault_one_in`, which decides at random whether to
//! inject one.
//!
//! Deliberate bugs, which the simulation must detect rather than survive, are in [`crate::defects`].

pub mod bad_records;
pub mod chaos;
