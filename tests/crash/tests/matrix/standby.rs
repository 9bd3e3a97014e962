//! Three replicas with `standby(true)`, whose owner is killed, frozen and stopped.
//!
//! After each fault, a replica that was already running must commit. Only then is the old owner restarted or resumed.
//! A busy machine may cause further takeovers, so the tests count none and measure no time.

use std::{
    fs, thread,
    time::{Duration, Instant},
};

use ratified_crash::{
    JobProcess, from_environment,
    job::{Api, JobSpec, LETTERS, Replica},
    process::CHILD_TIMEOUT,
};

use crate::{
    case::{Case, Checked, Destination, Failure, Harness},
    files::Files,
};

const REPLICAS: usize = 3;
/// The standby timeout, unless `TEST_STANDBY_SECONDS` is set. Each request of a standby must finish within a third of
/// it.
const STANDBY_SECONDS: u64 = 3;
const CHECKPOINT_INTERVAL: Duration = Duration::from_millis(200);
/// More input arrives once no replica has passed a point for this long. The time doubles with each arrival during a
/// wait, so that a slow machine builds no large backlog.
const QUIET_TIME: Duration = Duration::from_secs(1);
const POLL_INTERVAL: Duration = Duration::from_millis(20);
/// No job passes this point.
const NOWHERE: &str = "nowhere";
const WAITS: &str = "this copy waits as a standby";

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Signal {
    Kill,
    Freeze,
    Terminate,
}

/// Where the replicas share their state.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Shared {
    Destination,
    Coordinator,
}

impl<D: Destination> Harness<D> {
    fn replicas_take_over(&mut self, shared: Shared, api: Api) -> Checked {
        self.replicas_survive(&[Signal::Kill, Signal::Freeze], shared, api)
    }

    /// Sends each signal before and after the decision of a commit, and SIGTERM at the start of a transaction.
    fn replicas_survive(&mut self, signals: &[Signal], shared: Shared, api: Api) -> Checked {
        self.has_no_disk = shared == Shared::Destination;
        let mut case = self.case(api);
        case.job.traces_claims = false;
        let points = if case.is_direct() { ["prepared", "local"] } else { ["pre-committed", "decided"] };
        let mut replicas = Replicas::start(case)?;
        for point in points {
            for signal in signals {
                replicas.signal_owner(*signal, point)?;
            }
        }
        replicas.signal_owner(Signal::Terminate, "begun")?;
        replicas.verify()
    }
}

/// The replicas of one job, and their supervisor. A replica that exits by itself fails the test.
struct Replicas<'a, D> {
    case: Case<'a, D>,
    running: Vec<Running>,
}

struct Running {
    number: usize,
    process: JobProcess,
    is_held: bool,
}

impl Running {
    /// Whether the replica has reported that it waits, after this many bytes of its log.
    fn waits(&self, logged: usize) -> bool {
        self.process.stderr().get(logged..).is_some_and(|log| log.contains(WAITS))
    }

    /// Whether the replica has published a transaction of its own, after this many points of its trace.
    fn has_committed(&self, passed: usize) -> bool {
        let points = self.process.trace.iter().skip(passed);
        points.skip_while(|point| *point != "pre-committed").any(|point| point == "applied")
    }
}

impl<'a, D: Destination> Replicas<'a, D> {
    /// All replicas of a new job start together.
    fn start(case: Case<'a, D>) -> Checked<Self> {
        fs::create_dir_all(&case.job.dir).unwrap();
        let mut replicas = Self { case, running: Vec::new() };
        replicas.add_input();
        for number in 0..REPLICAS {
            replicas.start_replica(number);
        }
        replicas.wait_until("all replicas run or wait", |running| {
            running.iter().all(|replica| replica.waits(0) || replica.has_committed(0))
        })?;
        Ok(replicas)
    }

    fn start_replica(&mut self, number: usize) {
        let timeout = Duration::from_secs(from_environment("TEST_STANDBY_SECONDS", STANDBY_SECONDS));
        let job = JobSpec {
            replica: Some(Replica { number, timeout }),
            pending: self.case.job.dir.join(format!("pending-{number}")),
            interval: Some(CHECKPOINT_INTERVAL),
            arguments: Some("run".to_owned()),
            ..self.case.job.clone()
        };
        self.running.push(Running { number, process: job.start(), is_held: false });
    }

    fn add_input(&mut self) {
        self.case.extend(1);
        let file = self.case.job.end_file();
        let temporary = file.with_extension("new");
        fs::write(&temporary, self.case.job.records.to_string()).unwrap();
        fs::rename(temporary, file).unwrap();
    }

    /// Sends the signal to the owner at a point. Another replica must take over, and the old owner must then wait.
    fn signal_owner(&mut self, signal: Signal, point: &str) -> Checked {
        let Running { number, mut process, .. } = self.hold_owner(point)?;
        self.case.history.push(format!("{signal:?} replica {number} at {point}"));
        match signal {
            Signal::Kill => assert!(process.kill(), "the owner exited before it was killed"),
            Signal::Freeze => process = process.suspended(),
            Signal::Terminate => process.terminate().map_err(|error| self.failure(&error.to_string()))?,
        }

        let passed: Vec<_> = self.running.iter().map(|replica| replica.process.trace.len()).collect();
        self.wait_until("a standby commits", |running| {
            running.iter().zip(&passed).any(|(replica, passed)| replica.has_committed(*passed))
        })?;

        let mut logged = 0;
        if signal == Signal::Freeze {
            logged = process.stderr().len();
            process.resume();
            self.running.push(Running { number, process, is_held: false });
        } else {
            self.start_replica(number);
        }
        self.wait_until("the old owner waits", |running| running.last().is_some_and(|replica| replica.waits(logged)))
    }

    /// Removes and returns the first replica that reaches the point.
    fn hold_owner(&mut self, point: &str) -> Checked<Running> {
        for replica in &mut self.running {
            replica.is_held = false;
            replica.process.hold_at(point);
        }
        self.add_input();
        self.wait_until(&format!("the owner reaches {point}"), |running| running.iter().any(|one| one.is_held))?;
        let owner = self.running.iter().position(|replica| replica.is_held).unwrap();
        let owner = self.running.remove(owner);
        for replica in &mut self.running {
            replica.process.hold_at(NOWHERE);
            replica.process.resume();
        }
        Ok(owner)
    }

    /// Keeps adding input until the condition holds.
    fn wait_until(&mut self, what: &str, holds: impl Fn(&[Running]) -> bool) -> Checked {
        let start = Instant::now();
        let mut quiet_since = start;
        let mut quiet_time = QUIET_TIME;
        while !holds(&self.running) {
            let passed = self.points_passed();
            self.poll(what, start)?;
            if self.points_passed() > passed {
                quiet_since = Instant::now();
            } else if quiet_since.elapsed() >= quiet_time {
                self.add_input();
                quiet_time *= 2;
                quiet_since = Instant::now();
            }
        }
        Ok(())
    }

    fn points_passed(&self) -> usize {
        self.running.iter().map(|replica| replica.process.trace.len()).sum()
    }

    /// One step of a wait that began at `start`.
    fn poll(&mut self, what: &str, start: Instant) -> Checked {
        if start.elapsed() > CHILD_TIMEOUT {
            return Err(self.failure(&format!("timed out waiting until {what}")));
        }
        thread::sleep(POLL_INTERVAL);
        let polled = self
            .running
            .iter_mut()
            .try_for_each(|replica| replica.process.poll().map(|is_held| replica.is_held |= is_held));
        polled.map_err(|error| self.failure(&format!("while waiting until {what}: {error}")))
    }

    /// Lets the replicas reach the last transaction, stops them, and checks the output.
    fn verify(mut self) -> Checked {
        // Some readers of the output require a job at rest, so the dead letters show the progress.
        let letters = self.case.job.expected(LETTERS).len();
        let start = Instant::now();
        while self.case.read(LETTERS).len() < letters {
            self.poll("the replicas have written every dead letter", start)?;
        }
        // The newest replicas wait, so they stop before the owner.
        while let Some(mut replica) = self.running.pop() {
            replica.process.terminate().map_err(|error| self.failure(&error.to_string()))?;
        }
        self.case.verify()
    }

    fn failure(&self, what: &str) -> Failure {
        let mut text = what.to_owned();
        for number in 0..REPLICAS {
            let log = fs::read_to_string(self.case.job.dir.join(format!("job-{number}.log"))).unwrap_or_default();
            text.push_str(&format!("\n--- replica {number} ---\n{log}"));
        }
        self.case.failure(&text)
    }
}

mod files {
    use super::*;

    #[test]
    fn replicas_take_over() -> Checked {
        Harness::new(Files).replicas_take_over(Shared::Destination, Api::Stateful)
    }

    #[test]
    fn slow_replicas_with_a_coordinator_take_over() -> Checked {
        Harness::new(Files).replicas_take_over(Shared::Coordinator, Api::Stateful)
    }
}

#[cfg(feature = "postgres")]
mod postgres {
    use ratified_crash::job::PostgresMode;

    use super::*;
    use crate::postgres::{Mirror, Tables};

    fn tables(mode: PostgresMode) -> Harness<Tables> {
        Harness::new(Tables::start(mode))
    }

    #[test]
    fn replicas_take_over() -> Checked {
        tables(PostgresMode::Direct).replicas_take_over(Shared::Destination, Api::Stateful)
    }

    #[test]
    fn slow_replicas_with_a_coordinator_take_over() -> Checked {
        tables(PostgresMode::DirectKeyed).replicas_take_over(Shared::Coordinator, Api::Named)
    }

    #[test]
    fn slow_replicas_with_prepared_transactions_take_over() -> Checked {
        tables(PostgresMode::Prepared).replicas_take_over(Shared::Coordinator, Api::Named)
    }

    #[test]
    fn slow_replicas_with_the_ledger_take_over() -> Checked {
        tables(PostgresMode::Ledger).replicas_take_over(Shared::Destination, Api::Named)
    }

    #[test]
    fn slow_replicas_of_a_mirror_take_over() -> Checked {
        Harness::new(Mirror::start()).replicas_take_over(Shared::Destination, Api::Named)
    }
}

#[cfg(feature = "object-store")]
mod objects {
    use super::*;
    use crate::objects::{Directory, s3::Bucket};

    #[test]
    fn slow_replicas_take_over_in_a_directory() -> Checked {
        Harness::new(Directory).replicas_take_over(Shared::Coordinator, Api::Named)
    }

    #[test]
    fn slow_replicas_take_over_in_s3() -> Checked {
        Bucket::start().replicas_take_over(Shared::Destination, Api::Stateful)
    }
}

#[cfg(any(feature = "delta", feature = "iceberg"))]
mod lake {
    use super::*;
    use crate::lake::Lake;

    #[test]
    #[cfg(feature = "delta")]
    fn slow_replicas_take_over_in_delta() -> Checked {
        Harness::new(Lake::start(None)).replicas_take_over(Shared::Destination, Api::Stateful)
    }

    #[test]
    #[cfg(feature = "iceberg")]
    fn slow_replicas_take_over_in_iceberg() -> Checked {
        let iceberg = Lake::start(Some(ratified_servers::IcebergCatalog::apache()));
        Harness::new(iceberg).replicas_take_over(Shared::Destination, Api::Stateful)
    }
}

#[cfg(feature = "kafka")]
mod kafka {
    use ratified_crash::job::KafkaMode;

    use super::*;
    use crate::kafka::Topics;

    #[test]
    fn replicas_take_over() -> Checked {
        Topics::start(KafkaMode::Direct).replicas_take_over(Shared::Destination, Api::Named)
    }

    #[test]
    fn slow_replicas_with_a_coordinator_and_a_staging_topic_take_over() -> Checked {
        Topics::start(KafkaMode::Topic).replicas_take_over(Shared::Coordinator, Api::Named)
    }
}

#[cfg(feature = "pulsar")]
mod pulsar {
    use ratified_servers::Pulsar;

    use super::*;

    #[test]
    fn slow_replicas_take_over() -> Checked {
        crate::pulsar::Topics::start(Pulsar::shared(), false).replicas_take_over(Shared::Destination, Api::Named)
    }
}

#[cfg(feature = "sqlite")]
mod sqlite {
    use super::*;
    use crate::sqlite::Sqlite;

    /// No replica is frozen, because SQLite cannot take a lock from a process that still exists.
    #[test]
    fn slow_replicas_take_over() -> Checked {
        Harness::new(Sqlite).replicas_survive(&[Signal::Kill], Shared::Destination, Api::Named)
    }
}

#[cfg(feature = "sqlx")]
mod sqlx {
    use ratified_crash::job::SqlDialect;

    use super::*;
    use crate::sqlx::Bank;

    #[test]
    fn replicas_take_over_on_mariadb() -> Checked {
        Bank::start(SqlDialect::MySql).replicas_take_over(Shared::Destination, Api::Stateful)
    }

    #[test]
    fn slow_replicas_take_over_on_postgres() -> Checked {
        Bank::start(SqlDialect::Postgres).replicas_take_over(Shared::Destination, Api::Stateful)
    }

    #[test]
    fn slow_replicas_with_a_coordinator_take_over_on_mariadb() -> Checked {
        Bank::start(SqlDialect::MySql).replicas_take_over(Shared::Coordinator, Api::Named)
    }
}

#[cfg(feature = "topics")]
mod topics {
    use super::*;
    use crate::topics::Logs;

    #[test]
    fn slow_replicas_take_over_in_a_local_log() -> Checked {
        Harness::new(Logs(None)).replicas_take_over(Shared::Coordinator, Api::Named)
    }

    #[test]
    fn slow_replicas_take_over_in_nats() -> Checked {
        Harness::new(Logs(Some(ratified_servers::Nats::start(1)))).replicas_take_over(Shared::Coordinator, Api::Named)
    }
}
