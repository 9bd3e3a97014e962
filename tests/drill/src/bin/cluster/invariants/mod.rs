//! The guarantees that must hold under every fault.
//!
//! * `output.rs`: each number that a job has read is in its output or its dead letters, exactly once.
//! * `outcomes.rs`: after a commit has succeeded, no coordinator reports another state for that transaction.
//! * `report.rs`: the result of both checks, and the slowest commits for each kind of fault.

mod outcomes;
mod output;
mod report;

pub(crate) use self::{
    outcomes::OutcomeChecker,
    output::{OutputCounts, compare_output},
    report::{ClusterReport, FaultLatencies},
};
