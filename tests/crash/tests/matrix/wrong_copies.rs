//! A misconfigured copy of a job starts beside the healthy job, with the same coordinator. The copy must fail without
//! fencing the healthy job.

use std::fs;

use ratified_crash::{
    Ended,
    job::{Api, Connector, JobSpec, OUT},
};

use crate::{
    case::{Case, Checked, Destination, Harness},
    changes::{Steps, copy_dir},
};

pub(crate) type WrongCopy = (&'static str, JobSpec);

/// The job with copies of its local files.
pub(crate) fn elsewhere(job: &JobSpec, name: &str) -> JobSpec {
    let dir = job.dir.with_extension(name);
    copy_dir(&job.dir, &dir);
    JobSpec { pending: dir.join("pending"), dir, ..job.clone() }
}

pub(crate) fn cloned(job: &JobSpec) -> WrongCopy {
    ("a clone", elsewhere(job, "clone"))
}

pub(crate) fn blocked(job: &JobSpec) -> WrongCopy {
    let copy = elsewhere(job, "blocked");
    fs::remove_dir_all(copy.dir.join(OUT)).unwrap();
    fs::write(copy.dir.join(OUT), "").unwrap();
    ("a file instead of the directory", copy)
}

/// The job with another name for its tables, topics or keys.
pub(crate) fn aliased(job: &JobSpec, alias: &str) -> JobSpec {
    JobSpec { alias: Some(format!("{alias}{}", job.name)), ..elsewhere(job, alias) }
}

pub(crate) fn connected(job: &JobSpec, name: &str, connector: Connector) -> JobSpec {
    JobSpec { connector, ..elsewhere(job, name) }
}

impl<D: Destination> Harness<D> {
    pub(crate) fn survives_wrong_copies(mut self) -> Checked {
        [Api::Named, Api::Loop, Api::Engine].into_iter().try_for_each(|api| {
            self.changed_api = api;
            self.operated().start_wrong_copies()?.verify()
        })
    }
}

impl<D: Destination> Case<'_, D> {
    fn start_wrong_copies(&mut self) -> Checked<&mut Self> {
        self.extend(8);
        let (point, _) = self.steps(Steps::Main)?.remove(0);
        let mut healthy = self.hold(&point, 3, "wrong copies")?;
        let copies = self.harness.destination.wrong_copies(&self.job);
        // The job commits after its destination was cloned.
        healthy.arm(&point, 3);
        healthy.resume();
        self.require(healthy.until_held().is_ok(), || format!("the job has ended\n{}", healthy.stderr()))?;
        for (mistake, copy) in copies {
            let mut process = copy.start();
            let has_failed = process.wait() == Ended::Failed;
            self.history.push(format!("{mistake}: {}", process.stderr()));
            self.require(has_failed, || format!("the copy with {mistake} has run"))?;
        }
        healthy.resume();
        let has_finished = healthy.wait() == Ended::Finished;
        self.require(has_finished, || format!("a wrong copy stopped the job\n{}", healthy.stderr()))?;
        Ok(self)
    }
}

macro_rules! sinks {
    ($($test:ident $(if $feature:literal)?: $harness:expr,)*) => {$(
        #[test]
        $(#[cfg(feature = $feature)])?
        fn $test() -> Checked {
            $harness.survives_wrong_copies()
        }
    )*};
}

sinks! {
    files: Harness::new(crate::files::Files),
    local_objects if "object-store": Harness::new(crate::objects::Directory),
    s3 if "object-store": crate::objects::s3::Bucket::start(),
    postgres if "postgres": Harness::new(crate::postgres::Tables::start(ratified_crash::job::PostgresMode::Direct)),
    sqlite if "sqlite": Harness::new(crate::sqlite::Sqlite),
    delta if "delta": Harness::new(crate::lake::Lake::start(None)),
    iceberg if "iceberg": Harness::new(crate::lake::Lake::start(Some(ratified_servers::IcebergCatalog::apache()))),
    kafka if "kafka": crate::kafka::Topics::start(ratified_crash::job::KafkaMode::Direct),
    pulsar if "pulsar": crate::pulsar::Topics::start(ratified_servers::Pulsar::shared(), false),
    topics if "topics": Harness::new(crate::topics::Logs(None)),
}
