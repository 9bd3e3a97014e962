//! The file sink. It is the fastest, so the tests of the APIs and of the harness itself use it.

use ratified_crash::{
    Sabotage,
    check::{files_below, read_files},
    job::{Api, COPY, Connector, JobSpec, LETTERS, OUT, Row},
    plan::Fault,
};

use crate::{
    case::{Checked, Destination, Harness},
    changes::Steps,
    commands::Task,
};

const WITH_COORDINATOR: [Fault; 4] =
    [Fault::KillJob, Fault::KillJob, Fault::KillCoordinator, Fault::KillJobAndCoordinator];

pub(crate) struct Files;

impl Destination for Files {
    fn connector(&self) -> Connector {
        Connector::Files
    }

    fn steps(&self) -> &[&str] {
        &["out.Write", "out.SyncFile", "out.SyncDirectory", "out.Rename.0", "out.Rename.1"]
    }

    fn read(&self, job: &JobSpec, part: &str) -> Vec<Row> {
        read_files(&job.dir.join(part))
    }
}

#[test]
fn a_named_job_survives_kills_everywhere() -> Checked {
    Harness::new(Files).kill_everywhere(Api::Named)
}

#[test]
fn a_kill_at_any_single_step_publishes_nothing_undecided() -> Checked {
    Harness::new(Files).kill_at_each_pass()
}

#[test]
fn the_other_apis_survive_kills() -> Checked {
    let mut harness = Harness::new(Files);
    harness.kill_everywhere(Api::Plain)?;
    harness.kill_everywhere(Api::Engine)?;
    harness.kill_each(&[Api::Stateful, Api::Loop, Api::Half])
}

#[test]
fn a_composite_survives_kills_everywhere() -> Checked {
    let mut harness = Harness::new(Files);
    let mut case = harness.case(Api::Named);
    case.job.is_composite = true;
    case.inject_at("copy.Rename.0", 1, Fault::KillJobAndCoordinator)?;
    assert!(!case.read(OUT).is_empty() && case.read(COPY).is_empty(), "the kill fell between the members' commits");
    case.kill_in_recovery()?.kill_while_running()?.verify()
}

#[test]
fn jobs_and_their_coordinator_survive_random_kills() -> Checked {
    let mut harness = Harness::new(Files);
    harness.case(Api::Named).strike_at_random(&WITH_COORDINATOR, 40, 100)?.verify()?;
    harness.case(Api::Engine).strike_at_random(&WITH_COORDINATOR, 40, 200)?.verify()
}

#[test]
fn state_that_outgrows_the_commit_survives_random_kills() -> Checked {
    let mut harness = Harness::new(Files);
    let mut case = harness.case(Api::Stateful);
    case.job.per_txn = 50;
    case.strike_at_random(&[Fault::KillJob], 50, 300)?.verify()?;
    assert_eq!(files_below(&case.job.dir.join("state")).len(), 33, "the last snapshot and 32 spares are kept");
    Ok(())
}

#[test]
fn a_job_that_wakes_up_after_its_successor_is_fenced() -> Checked {
    let mut harness = Harness::new(Files);
    for api in [Api::Named, Api::Engine] {
        harness.case(api).strike_at_steps(Fault::Zombie)?.verify()?;
    }
    Ok(())
}

#[test]
fn two_first_starts_publish_once_at_every_step() -> Checked {
    Harness::new(Files).race_first_starts(Steps::Every)
}

#[test]
fn second_copies_duplicate_nothing_at_every_step() -> Checked {
    Harness::new(Files).survives_second_copies(Steps::Every)
}

#[test]
fn slow_losses_at_every_step_stop_the_job_with_a_way_out() -> Checked {
    Harness::new(Files).survives_losses(Steps::Every)
}

#[test]
fn an_own_loop_survives_changes() -> Checked {
    Harness::new(Files).survives_changes_under(Api::Loop, Steps::affordable())
}

#[test]
fn an_engine_survives_changes() -> Checked {
    Harness::new(Files).survives_changes_under(Api::Engine, Steps::affordable())
}

#[test]
fn slow_commands_survive_kills_at_every_step() -> Checked {
    Harness::new(Files).kill_commands(&Task::ALL)
}

#[test]
fn the_harness_fails_broken_sinks() {
    let mut harness = Harness::new(Files);
    harness.catches_broken_sinks();
    harness.catches(LETTERS, Sabotage::Forgetful);
    harness.catches(LETTERS, Sabotage::Untidy);
    for (sabotage, point, symptom) in [
        (Sabotage::Eager, "pre-committed", "visible before the decision"),
        (Sabotage::Unaware, "applied", "did not return Already"),
    ] {
        let failure = harness.kill_once(point, 1, Some(sabotage)).unwrap_err();
        assert!(failure.0.contains(symptom), "{failure:?}");
    }
}
