//! The faults of a direct commit, whose decision is the destination's own commit.

use ratified_crash::{
    Lost, Sabotage,
    job::{Api, LETTERS, OUT},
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

    /// Joined letters appear with the output's commit. Staged ones follow it, and a job can change between the two.
    pub(crate) fn joins_and_stages_letters(&mut self) -> Checked {
        let mut case = self.case(Api::Named);
        for (point, is_committed) in [("prepared", false), ("local", true)] {
            case.kill_at(point, 1)?;
            let are_empty = [OUT, LETTERS].map(|part| case.read(part).is_empty());
            case.require(are_empty == [!is_committed; 2], || format!("the letters did not join at {point}"))?;
        }
        for point in STEPS {
            for joins_letters in [false, true] {
                case.job.joins_letters = joins_letters;
                case.kill_at(point, 2)?;
            }
        }
        case.verify()
    }

    /// Kills a job whose dead letters are staged, as they are for another database or a wrapped sink.
    pub(crate) fn kill_with_staged_letters(&mut self) -> Checked {
        self.stages_letters = true;
        self.kill_everywhere(Api::Named)?;
        self.strike_direct_steps(&[Fault::Zombie, Fault::KillJobAndServer(0)])?;
        self.lose_direct_commits()?;
        self.has_no_disk = true;
        self.kill_everywhere(Api::Named)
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
