//! The faults of a direct commit, whose decision is the destination's own commit.

use ratified_crash::{
    Lost, Sabotage,
    job::{Api, OUT},
    plan::Fault,
};

use crate::case::{Checked, Destination, Harness};

/// The end of each of the five steps: write, add the marker, prepare, commit in the destination, record the outcome.
pub(crate) const STEPS: [&str; 5] = ["out.pre_commit", "pre-committed", "prepared", "local", "decided"];

impl<D: Destination> Harness<D> {
    /// Injects each fault at each step.
    pub(crate) fn strike_direct_steps(&mut self, faults: &[Fault]) -> Checked {
        let mut case = self.case(Api::Named);
        for (fault, step) in faults.iter().flat_map(|fault| STEPS.map(|step| (*fault, step))) {
            case.inject_at(step, 2, fault)?;
        }
        case.verify()
    }

    /// Drops commits and their responses, and kills the job while it finds out which.
    pub(crate) fn lose_direct_commits(&mut self) -> Checked {
        let mut case = self.case(Api::Stateful);
        for lost in [Lost::Response, Lost::Request] {
            case.job.loses = Some(lost);
            case.extend(2);
            case.kill_at("out.settle", 1)?;
            case.extend(2);
            let trace = case.finish()?;
            case.require(trace.iter().any(|point| point == "out.settled"), || format!("nothing was lost: {trace:?}"))?;
        }
        case.verify()
    }

    /// Requires the harness to fail a sink that presumes an outcome.
    pub(crate) fn catches_presumed_outcomes(&mut self) {
        for (sabotage, point) in [(Sabotage::PresumesAbort, "local"), (Sabotage::PresumesCommit, "prepared")] {
            let mut case = self.case(Api::Named);
            case.job.sabotage = Some((OUT.to_owned(), sabotage));
            case.extend(3);
            case.kill_at(point, 2).unwrap();
            assert!(case.verify().is_err(), "the harness passed a sink with {sabotage:?}");
        }
    }
}
