//! The schedules of kills. Most take their points from a trace of the job, so a connector's new step is covered at
//! once.

use std::time::Duration;

use ratified::Committed;
use ratified_crash::{
    KillPoint, LISTED, RECOVERY, Sabotage, from_environment,
    job::{Api, LETTERS, OUT},
    plan::{Choices, Fault, plan},
    scenario,
};
use ratified_servers::tally;

use crate::{
    case::{Case, Checked, Destination, Harness},
    changes::steps_of,
};

/// The runtime's points that every API passes.
const COMMIT: [KillPoint; 4] = [KillPoint::BEGUN, KillPoint::PRE_COMMITTED, KillPoint::DECIDED, KillPoint::APPLIED];

/// The kill points of a trace in the order of their first pass, with the number of passes. A listing changes nothing.
fn count(trace: &[String]) -> Vec<(String, u32)> {
    let firsts =
        trace.iter().enumerate().filter(|(at, point)| !trace[..*at].contains(point) && !point.ends_with(LISTED));
    firsts.map(|(_, point)| (point.clone(), passes(trace, point))).collect()
}

pub(crate) fn passes(trace: &[String], point: &str) -> u32 {
    trace.iter().filter(|other| *other == point).count() as u32
}

impl<D: Destination> Case<'_, D> {
    /// The commit steps of the runtime and of the API, and one inside the connector's commit.
    fn main_points(&self) -> Vec<String> {
        let of_api: &[&str] = match self.job.api {
            Api::Loop if self.is_direct() => &["prepared", "local"],
            _ if self.is_direct() && self.job.joins_letters => &["prepared", "local"],
            _ if self.is_direct() => &["prepared", "local", "letters.commit"],
            Api::Named | Api::Stateful => &["letters.commit"],
            Api::Plain | Api::Loop => &[],
            Api::Engine => &["prepared", "stored"],
            Api::Half | Api::HalfTakeover => &["prepared", "local"],
        };
        let of_sink = self.harness.destination.steps().last().into_iter();
        let of_copy = self.job.is_composite.then_some(&"copy.Rename.0");
        COMMIT
            .map(|point| point.word)
            .iter()
            .chain(of_api)
            .chain(of_sink)
            .chain(of_copy)
            .map(|p| p.to_string())
            .collect()
    }

    /// Kills the job once at each of its main points.
    pub(crate) fn kill_at_main_points(&mut self) -> Checked<&mut Self> {
        for point in self.main_points() {
            self.kill_at(&point, 2)?;
        }
        Ok(self)
    }

    /// The main points and all of the connector's steps.
    fn known_points(&self) -> Vec<String> {
        let steps = self.harness.destination.steps().iter().rev().skip(1).rev().map(ToString::to_string);
        self.main_points().into_iter().chain(steps).collect()
    }

    /// Injects the fault once at each commit step and each step of the connector.
    pub(crate) fn strike_at_steps(&mut self, fault: Fault) -> Checked<&mut Self> {
        for point in self.known_points().iter().map(String::as_str).chain(["acked"]) {
            self.inject_at(point, 2, fault)?;
        }
        Ok(self)
    }

    /// Kills the job at every point that it passes after its recovery. The second pass overlaps the previous commit.
    pub(crate) fn kill_while_running(&mut self) -> Checked<&mut Self> {
        self.extend(self.enough_txns());
        let mut points = count(&self.finish()?);
        points.retain(|(point, _)| !point.starts_with(RECOVERY));
        for known in self.known_points() {
            self.require(points.iter().any(|(point, _)| *point == known), || format!("no {known} in {points:?}"))?;
        }
        // Nothing happens between `decided` and this call.
        points.retain(|(point, _)| point != "out.commit");
        for (point, passes) in points {
            // A job that aborts only some transactions may not do so twice with other input.
            let is_occasional = point.ends_with(".abort") && u64::from(passes) < self.enough_txns();
            self.kill_at(&point, if is_occasional { 1 } else { passes.min(2) })?;
        }
        Ok(self)
    }

    /// Kills the job at every point of its recovery, first from an undecided transaction and then from a decided one.
    /// In a new case, these are the job's first transactions.
    pub(crate) fn kill_in_recovery(&mut self) -> Checked<&mut Self> {
        let mut covered = Vec::new();
        let staged = [("pre-committed", "out.abort"), ("decided", "out.commit")];
        let direct = [("prepared", "out.abort"), ("local", "out.commit")];
        for (first, call) in if self.is_direct() { direct } else { staged } {
            self.kill_at(first, 1)?;
            // The next process must not run out of input, or its successor would have nothing to recover.
            self.extend(2);
            let trace = self.kill_at(first, 1)?;
            self.require(trace.contains(&format!("{RECOVERY}{call}")), || format!("no {call} in {trace:?}"))?;
            for (point, _) in count(&trace) {
                if point.starts_with(RECOVERY) && !covered.contains(&point) {
                    self.kill_at(&point, 1)?;
                    self.kill_at(first, 1)?;
                    covered.push(point);
                }
            }
        }
        Ok(self)
    }

    /// Injects faults at seeded points, and at random times after a transaction has begun.
    pub(crate) fn strike_at_random(&mut self, faults: &[Fault], kills: u64, seed: u64) -> Checked<&mut Self> {
        let kills = from_environment("TEST_KILLS", kills);
        let seed = from_environment("TEST_SEED", seed);
        tally::seed(&format!("{kills} random kills of a job with {:?}", self.job.api), seed);
        // Transactions with and without dead letters.
        self.job.bad_every = self.job.bad_every.map(|_| 25);
        let longest = Duration::from_millis(20);
        let choices = Choices { points: &COMMIT, faults, origin: Some(KillPoint::BEGUN), longest };
        let orders = plan(seed, kills as usize, choices);
        self.run(|case| scenario::run(case, &orders, 1))?;
        Ok(self)
    }

    /// Checks that the sink distinguished repeated commits from new ones. A direct commit is never replayed by a
    /// later process.
    fn check_replays(&mut self) -> Checked {
        let has = [Committed::Now, Committed::Already].map(|how| self.trial.replays.contains(&how));
        self.require(has == [!self.is_direct(), true], || {
            format!("commits after a restart returned only {:?}", self.trial.replays)
        })
    }
}

impl<D: Destination> Harness<D> {
    /// Kills one job at every point of its recovery and of its transactions.
    pub(crate) fn kill_everywhere(&mut self, api: Api) -> Checked {
        let mut case = self.case(api);
        case.kill_in_recovery()?.kill_while_running()?.verify()?;
        case.check_replays()
    }

    /// Kills a job of each API at its main points.
    pub(crate) fn kill_each(&mut self, apis: &[Api]) -> Checked {
        apis.iter().try_for_each(|api| {
            let mut case = self.case(*api);
            case.kill_at_main_points()?.verify()?;
            case.check_replays()
        })
    }

    /// Kills a `Job::named` whose sink is a `Composite` of the connector and files.
    pub(crate) fn kill_composite(&mut self) -> Checked {
        let mut case = self.case(Api::Named);
        case.job.is_composite = true;
        case.kill_at_main_points()?.verify()
    }

    /// Kills a new job of one transaction at each pass of each point.
    pub(crate) fn kill_at_each_pass(&mut self) -> Checked {
        let mut survey = self.case(Api::Named);
        survey.extend(1);
        let steps = steps_of(&survey.finish()?).into_iter().filter(|(point, _)| !point.ends_with(LISTED));
        steps.into_iter().try_for_each(|(point, nth)| self.kill_once(&point, nth, None))
    }

    /// Kills a new job of one transaction, and also checks the state that the kill leaves.
    pub(crate) fn kill_once(&mut self, point: &str, nth: u32, sabotage: Option<Sabotage>) -> Checked {
        let mut case = self.case(Api::Named);
        case.job.sabotage = sabotage.map(|how| (OUT.to_owned(), how));
        case.extend(1);
        let is_decided = passes(&case.kill_at(point, nth)?, "decided") > 0;
        let visible = [OUT, LETTERS].map(|part| case.read(part)).concat();
        case.require(is_decided || visible.is_empty(), || format!("visible before the decision: {visible:?}"))?;
        let expected = if case.check_rows(OUT).is_ok() { Committed::Already } else { Committed::Now };
        case.verify()?;
        let is_right = case.trial.replays.first().is_none_or(|how| *how == expected);
        case.require(is_right, || format!("the repeated commit did not return {expected:?}"))
    }

    /// Requires the harness to fail a job whose output or dead-letter sink is broken.
    pub(crate) fn catches(&mut self, part: &str, sabotage: Sabotage) {
        let (point, symptom) = match sabotage {
            Sabotage::Untidy => ("pre-committed", "still staged".to_owned()),
            _ => ("decided", format!("{part}: lost rows")),
        };
        let mut case = self.case(Api::Named);
        case.job.sabotage = Some((part.to_owned(), sabotage));
        if part == OUT {
            case.job.bad_every = None;
        }
        case.extend(3);
        case.kill_at(point, 2).unwrap();
        let Err(failure) = case.verify() else { panic!("the harness passed a broken sink") };
        assert!(failure.0.contains(&symptom), "{failure:?}");
    }

    /// The canaries that prove a connector's reader: a lost commit, and an abort that leaves staged data.
    pub(crate) fn catches_broken_sinks(&mut self) {
        self.catches(OUT, Sabotage::Forgetful);
        self.catches(OUT, Sabotage::Untidy);
    }
}
