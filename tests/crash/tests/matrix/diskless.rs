//! Jobs that keep their state in the destination. Every process starts with an empty working directory, and no start
//! may need a command.

use ratified_crash::{
    Ended, JobProcess, RECOVERY,
    job::{Api, JobSpec},
    plan::Fault,
};

use crate::{
    case::{Case, Checked, Destination, Harness},
    changes::{Step, Steps, is_new, remove_dir, steps_of},
    commands::Task,
    files::Files,
};

/// The state of 50 inputs per transaction outgrows a commit within this many.
const TXNS_TO_LARGE_STATE: u64 = 40;

impl<D: Destination> Harness<D> {
    fn without_disk(mut self) -> Self {
        self.has_no_disk = true;
        self
    }

    /// Kills a job at its main points, and replaces it at the two steps around its decision.
    fn survives_kills_and_overlaps(&mut self, api: Api) -> Checked {
        self.changed_api = api;
        let mut case = self.operated();
        if api == Api::Stateful {
            case.grow_state()?;
        }
        case.kill_at_main_points()?.finish()?;
        for step in case.steps(Steps::Main)? {
            case.overlap(&step, None)?;
        }
        case.verify()
    }

    /// Both copies are held at chosen steps, and the older one continues first.
    fn survives_interleaved_copies(&mut self) -> Checked {
        self.changed_api = Api::Stateful;
        let mut case = self.operated();
        case.grow_state()?;
        let steps = case.steps(Steps::Every)?;
        let decision = if case.is_direct() { "prepared" } else { "out.put.head" };
        for step in &steps {
            // A replaced copy must not clean up after its successor.
            case.overlap(step, Some(&("pre-committed".to_owned(), 1)))?;
            // A copy that does not know whether its commit is decided must not abort it.
            if step.0.starts_with(RECOVERY) {
                case.overlap(&(decision.to_owned(), 1), Some(step))?;
            }
        }
        case.verify()
    }

    /// The job resumes by itself after a restore, and a running one stops.
    fn survives_restores(&mut self) -> Checked {
        self.changed_api = Api::Stateful;
        let mut case = self.operated();
        case.grow_state()?;
        case.fall_behind()?;
        case.verify()?;
        case.harness.destination.back_up(&case.job);
        case.extend(3);
        let mut process = case.hold("begun", 3, "a failover")?;
        case.harness.destination.restore(&case.job);
        process.resume();
        let has_stopped = process.wait() == Ended::Failed;
        case.require(has_stopped, || format!("the job did not notice the failover\n{}", process.stderr()))?;
        case.verify()
    }

    /// A job with a state directory is killed in a commit. Then its switch is killed at each step.
    fn survives_switches(&mut self, steps: Steps) -> Checked {
        self.changed_api = Api::Stateful;
        let mut survey = self.operated();
        survey.prepare_switch()?;
        let mut points = steps_of(&survey.finish()?);
        survey.forget_state_dir().verify()?;
        points.retain(|step| step.0.starts_with(RECOVERY) && (steps == Steps::Every || step.0.ends_with("put.head")));
        for (point, nth) in points.into_iter().filter(|step| is_new(step) || step.0.contains("put")) {
            let mut case = self.operated();
            case.prepare_switch()?;
            case.hold(&point, nth, "a killed switch")?.kill();
            case.finish()?;
            case.forget_state_dir().verify()?;
        }
        Ok(())
    }
}

impl<D: Destination> Case<'_, D> {
    /// Commits until the transform's state needs the state store.
    fn grow_state(&mut self) -> Checked {
        let per_txn = std::mem::replace(&mut self.job.per_txn, 50 * TXNS_TO_LARGE_STATE);
        self.commit(1)?;
        self.job.per_txn = per_txn;
        Ok(())
    }

    /// A second copy starts while the first is held. It runs to its end, or until it is held too.
    fn overlap(&mut self, (point, nth): &Step, second: Option<&Step>) -> Checked {
        self.extend(2);
        let mut old = self.hold(point, *nth, &format!("a second copy, held at {second:?},"))?.suspended();
        // The old copy may have decided all of its own input.
        self.extend(1);
        let mut new = second.map_or_else(|| self.job.start(), |(point, nth)| self.job.held_at(point, *nth).start());
        let early = new.until_held().err();
        old.resume();
        let old_ended = old.wait();
        let new_ended = early.unwrap_or_else(|| finish_held(&mut new));
        let ended = [old_ended, new_ended];
        // An own loop has no exit code for fencing.
        let is_right =
            ended.contains(&Ended::Finished) && (!ended.contains(&Ended::Failed) || self.job.api == Api::Loop);
        self.require(is_right, || format!("the copies ended as {ended:?}\n{}", old.stderr()))?;
        self.finish()?;
        self.check_rows_if_cheap()
    }

    fn prepare_switch(&mut self) -> Checked {
        self.job = JobSpec { has_no_disk: false, ..self.job.in_state_dir("state") };
        self.grow_state()?;
        self.kill_at(if self.is_direct() { "local" } else { "decided" }, 2)?;
        self.job.has_no_disk = true;
        Ok(())
    }

    fn forget_state_dir(&mut self) -> &mut Self {
        self.job.state_dir.take().iter().for_each(|dir| remove_dir(dir));
        self.extend(1);
        self
    }
}

fn finish_held(process: &mut JobProcess) -> Ended {
    process.resume();
    process.wait()
}

mod files {
    use super::*;

    fn harness() -> Harness<Files> {
        Harness::new(Files).without_disk()
    }

    #[test]
    fn jobs_and_own_loops_survive_kills() -> Checked {
        harness().kill_everywhere(Api::Named)?;
        harness().kill_composite()?;
        harness().survives_kills_and_overlaps(Api::Loop)?;
        harness().case(Api::Stateful).strike_at_random(&[Fault::KillJob], 20, 700)?.verify()
    }

    #[test]
    fn overlapping_copies_are_exact_at_every_step() -> Checked {
        harness().survives_interleaved_copies()
    }

    #[test]
    fn commands_restores_and_a_switch_are_exact() -> Checked {
        harness().apply_commands()?;
        harness().survives_restores()?;
        harness().survives_switches(Steps::Main)
    }

    #[test]
    fn slow_commands_and_a_switch_survive_kills_at_every_step() -> Checked {
        harness().kill_commands(&Task::ALL)?;
        harness().survives_switches(Steps::Every)
    }
}

#[cfg(feature = "postgres")]
mod postgres {
    use ratified_crash::job::PostgresMode;

    use super::*;
    use crate::postgres::{Mirror, Tables};

    fn tables(mode: PostgresMode) -> Harness<Tables> {
        Harness::new(Tables::start(mode)).without_disk()
    }

    #[test]
    fn direct_commits_survive_kills_overlaps_and_lost_responses() -> Checked {
        let mut harness = tables(PostgresMode::Direct);
        harness.survives_kills_and_overlaps(Api::Stateful)?;
        harness.lose_direct_commits()
    }

    #[test]
    fn commands_restores_and_a_switch_are_exact() -> Checked {
        let mut harness = tables(PostgresMode::Direct);
        harness.apply_commands()?;
        harness.survives_restores()?;
        harness.survives_switches(Steps::Main)
    }

    #[test]
    fn a_mirror_survives_kills() -> Checked {
        Harness::new(Mirror::start()).without_disk().kill_each(&[Api::Named])
    }

    #[test]
    fn slow_overlapping_copies_are_exact_at_every_step() -> Checked {
        [PostgresMode::Direct, PostgresMode::Prepared, PostgresMode::Ledger].into_iter().try_for_each(|mode| {
            let mut harness = tables(mode);
            harness.kill_everywhere(Api::Named)?;
            harness.survives_interleaved_copies()
        })
    }
}

#[cfg(feature = "object-store")]
mod objects {
    use super::*;
    use crate::objects::s3::Bucket;

    #[test]
    fn a_bucket_survives_kills_and_overlaps() -> Checked {
        Bucket::start().without_disk().survives_kills_and_overlaps(Api::Stateful)
    }
}

#[cfg(any(feature = "delta", feature = "iceberg"))]
mod lake {
    use super::*;
    use crate::lake::Lake;

    #[test]
    #[cfg(feature = "delta")]
    fn delta_survives_kills_and_overlaps() -> Checked {
        Harness::new(Lake::start(None)).without_disk().survives_kills_and_overlaps(Api::Stateful)
    }

    #[test]
    #[cfg(feature = "iceberg")]
    fn slow_iceberg_survives_kills_and_overlaps() -> Checked {
        let iceberg = Lake::start(Some(ratified_servers::IcebergCatalog::apache()));
        Harness::new(iceberg).without_disk().survives_kills_and_overlaps(Api::Stateful)
    }

    #[test]
    #[cfg(feature = "delta")]
    fn delta_survives_a_restore() -> Checked {
        Harness::new(Lake::start(None)).without_disk().survives_restores()
    }

    #[test]
    #[cfg(feature = "iceberg")]
    fn slow_iceberg_survives_a_restore() -> Checked {
        Harness::new(Lake::start(Some(ratified_servers::IcebergCatalog::apache()))).without_disk().survives_restores()
    }
}

#[cfg(feature = "kafka")]
mod kafka {
    use ratified_crash::job::KafkaMode;

    use super::*;

    #[test]
    fn direct_commits_survive_kills_and_overlaps() -> Checked {
        crate::kafka::Topics::start(KafkaMode::Direct).without_disk().survives_kills_and_overlaps(Api::Named)
    }

    #[test]
    fn slow_staged_commits_and_commands_are_exact() -> Checked {
        crate::kafka::Topics::start(KafkaMode::Topic).without_disk().survives_kills_and_overlaps(Api::Named)?;
        crate::kafka::Topics::start(KafkaMode::Direct).without_disk().apply_commands()
    }
}

#[cfg(feature = "pulsar")]
mod pulsar {
    use ratified_servers::Pulsar;

    use super::*;

    #[test]
    fn direct_commits_survive_kills_and_overlaps() -> Checked {
        crate::pulsar::Topics::start(Pulsar::shared(), false).without_disk().survives_kills_and_overlaps(Api::Named)
    }
}

#[cfg(feature = "sqlite")]
mod sqlite {
    use super::*;
    use crate::sqlite::Sqlite;

    #[test]
    fn a_one_trait_sink_survives_kills_and_commands() -> Checked {
        let mut harness = Harness::new(Sqlite).without_disk();
        harness.kill_each(&[Api::Named])?;
        harness.apply_commands()
    }
}

#[cfg(feature = "sqlx")]
mod sqlx {
    use super::*;
    use crate::sqlx::{Bank, on_both_servers};

    on_both_servers!(
        keyed_state_survives_kills_and_overlaps,
        slow_own_loops_and_overlapping_copies_are_exact,
        slow_commands_restores_and_a_switch_are_exact,
    );

    fn keyed_state_survives_kills_and_overlaps(harness: Harness<Bank>) -> Checked {
        harness.without_disk().survives_kills_and_overlaps(Api::Stateful)
    }

    fn slow_own_loops_and_overlapping_copies_are_exact(harness: Harness<Bank>) -> Checked {
        let mut harness = harness.without_disk();
        harness.survives_kills_and_overlaps(Api::Loop)?;
        harness.lose_direct_commits()?;
        harness.survives_interleaved_copies()
    }

    fn slow_commands_restores_and_a_switch_are_exact(harness: Harness<Bank>) -> Checked {
        let mut harness = harness.without_disk();
        harness.apply_commands()?;
        harness.survives_restores()?;
        harness.survives_switches(Steps::Main)
    }
}
