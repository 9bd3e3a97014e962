//! Replicas of one job take over from each other. Dropping a replica's task stands for a kill.

use std::{fs, time::Duration};

use ratified::{
    job::{Command, CommandOptions, Readiness},
    prelude::*,
    testkit::{MemorySink, TestCoordinator},
};
use tokio::time::sleep;

use crate::support::site::{FileJob, POISON, Row, Running, Site};

/// A replica with this timeout takes over only if the job is released.
const NEVER: Duration = Duration::from_secs(86_400);
pub(crate) const SHORT: Duration = Duration::from_secs(3);

pub(crate) struct Service {
    pub(crate) site: Site,
    pub(crate) coordinator: Option<TestCoordinator>,
}

pub(crate) async fn services() -> [Service; 2] {
    [None, Some(TestCoordinator::start().await)].map(|coordinator| Service { site: Site::new(), coordinator })
}

pub(crate) async fn until(mut holds: impl AsyncFnMut() -> bool) {
    let wait = async {
        while !holds().await {
            sleep(Duration::from_millis(20)).await;
        }
    };
    tokio::time::timeout(Duration::from_secs(120), wait).await.unwrap();
}

impl Service {
    pub(crate) fn job(&self, owner: &str, input: &str) -> FileJob {
        let owner = owner.to_owned().try_into().unwrap();
        let job = Job::named("load")
            .source(CsvSource::<Row>::new(self.site.path(input)).follow(true))
            .try_map(|row| if row.id == POISON { Err("poison".into()) } else { Ok(row.id) })
            .sink(FileSink::json(self.site.path("out")))
            .dead_letters(FileSink::json(self.site.path("rejects")))
            .checkpoint_interval(Duration::from_millis(20))
            .sink_options(move |options| options.owner(owner))
            .durable_dir(self.site.path(""))
            .stop_on_signals(false);
        match &self.coordinator {
            Some(coordinator) => job.coordinator(coordinator.url()),
            None => job.state_in_destination(),
        }
    }

    pub(crate) fn replica(&self, owner: &str) -> FileJob {
        self.job(owner, "in.csv").standby(true).standby_timeout(SHORT)
    }

    pub(crate) async fn start(&self, owner: &str) -> Running {
        let job = self.replica(owner);
        let readiness: Readiness = job.readiness();
        let running = Running::start(job);
        until(async || readiness.is_ready() || running.task.is_finished()).await;
        running
    }

    /// The last owner with its epoch, and the copies that have a heartbeat.
    pub(crate) async fn status(&self) -> ((String, u64), Vec<String>) {
        let report = self.replica("operator").execute(Command::Status, CommandOptions::default()).await.unwrap();
        let status = report.clients.into_iter().next().unwrap();
        (status.owner.map(|(owner, epoch)| (owner, epoch.as_u64())).unwrap(), status.active.unwrap())
    }

    /// Appends the next row, and waits until all rows are there once.
    pub(crate) async fn write_next(&self) {
        let count = self.site.rows("out").len();
        self.site.append([count]);
        self.site.until_rows(count + 1).await;
        assert_eq!(self.site.rows("out"), Vec::from_iter(0..=count as u64));
    }

    fn heartbeats(&self) -> Vec<Vec<u8>> {
        let files = fs::read_dir(self.site.path("out/.claims/load.standby")).unwrap();
        let paths = files.map(|file| file.unwrap().path()).filter(|path| path.to_str().unwrap().contains("_alive_"));
        paths.filter_map(|path| fs::read(path).ok()).collect()
    }

    /// Waits for this many changes of the heartbeats. Three make a timeout.
    async fn wait_for_beats(&self, count: usize) {
        for _ in 0..count {
            let before = self.heartbeats();
            until(async || self.heartbeats() != before && !self.heartbeats().contains(&Vec::new())).await;
        }
    }
}

#[tokio::test]
async fn a_replica_waits_beside_an_idle_owner_and_takes_over_when_that_stops() {
    for service in services().await {
        let first = service.start("first").await;
        service.write_next().await;
        let second = service.start("second").await;
        let before = service.status().await;
        service.wait_for_beats(5).await;
        assert_eq!(service.status().await, before);
        assert_eq!(before.1, ["first"]);

        first.stop().await.unwrap();
        assert!(!service.status().await.1.contains(&"first".to_owned()));
        service.write_next().await;
        assert_eq!(service.status().await.1, ["second"]);
        second.stop().await.unwrap();
        assert!(service.heartbeats().is_empty());
    }
}

#[tokio::test]
async fn one_of_two_replicas_takes_over_from_a_killed_owner() {
    for service in services().await {
        let first = service.start("first").await;
        service.write_next().await;
        let waiting = [service.start("second").await, service.start("third").await];
        let ((_, epoch), _) = service.status().await;
        first.task.abort();
        let _ = first.task.await;
        service.write_next().await;
        let ((owner, new_epoch), active) = service.status().await;
        assert_eq!((new_epoch, active), (epoch + 1, vec![owner]));
        for replica in waiting {
            replica.stop().await.unwrap();
        }
    }
}

#[tokio::test]
async fn a_fenced_replica_resumes_after_a_visitor_without_a_standby() {
    for service in services().await {
        let replica = service.start("replica").await;
        service.write_next().await;
        let visitor = Running::start(service.job("laptop", "in.csv"));
        until(async || service.status().await.0.0 == "laptop").await;
        service.write_next().await;
        let _ = visitor.stop().await;
        service.write_next().await;
        assert_eq!(replica.stop().await.unwrap().records_in, 2);
    }
}

#[tokio::test]
async fn a_copy_that_fails_releases_the_job_and_one_that_could_not_run_does_not_wait() {
    for service in services().await {
        let first = service.start("first").await;
        service.write_next().await;
        let error = service.job("broken", "missing.csv").standby(true).run().await.unwrap_err();
        assert!(error.to_string().contains("missing.csv"), "{error}");
        service.site.append([POISON]);
        assert!(first.task.await.unwrap().unwrap_err().to_string().contains("poison"));
        let error = service.replica("second").standby_timeout(NEVER).run().await.unwrap_err();
        assert!(error.to_string().contains("poison"), "{error}");
    }
}

#[tokio::test]
async fn redrive_takes_the_job_and_a_replica_resumes() {
    for service in services().await {
        let replicas = [service.start("first").await, service.start("second").await];
        service.site.append(["x"]);
        service.write_next().await;
        until(async || !service.site.letters().is_empty()).await;
        let mut letter = service.site.letters().remove(0);
        letter.content = letter.content.replace('x', "1");
        let letters = service.site.path("letters.jsonl");
        fs::write(&letters, serde_json::to_string(&letter).unwrap() + "\n").unwrap();

        let execute = |command, options| service.replica("operator").execute(command, options);
        let before = service.status().await;
        execute(Command::Redrive(letters.clone()), CommandOptions::default().dry_run(true)).await.unwrap();
        assert_eq!(service.status().await, before);

        assert!(execute(Command::Redrive(letters), CommandOptions::default()).await.unwrap().is_applied);
        assert_eq!(service.site.rows("out").len(), 2);
        service.site.append([2]);
        service.site.until_rows(3).await;
        let mut rows = service.site.rows("out");
        rows.sort_unstable();
        assert_eq!(rows, [0, 1, 2]);
        for replica in replicas {
            replica.stop().await.unwrap();
        }
    }
}

#[tokio::test]
async fn a_replica_does_not_load_the_input_again_after_the_reset_of_a_dead_owner() {
    for service in services().await {
        let first = service.start("first").await;
        service.write_next().await;
        let waiting = service.start("second").await;
        first.task.abort();
        let _ = first.task.await;
        let reset = service.replica("operator").execute(Command::Reset, CommandOptions::default());
        assert!(reset.await.unwrap().is_applied);

        // The waiting copy removes the dead owner's heartbeat when it finds the job free.
        until(async || service.heartbeats().is_empty()).await;
        assert_eq!(service.site.rows("out"), [0]);
        let restarted = service.start("restarted").await;
        service.site.until_rows(2).await;
        assert_eq!(restarted.stop().await.unwrap().records_in, 1);
        service.site.append([1]);
        service.site.until_rows(3).await;
        assert_eq!(waiting.stop().await.unwrap().records_in, 1);
    }
}

#[tokio::test]
async fn a_job_that_replicas_cannot_share_does_not_start() {
    let site = Site::new();
    let coordinator = TestCoordinator::start().await;
    let source = || Job::named("load").source(MemorySource::new([1_u64]));
    let without_claims = source().sink(MemorySink::new().store_claims(false)).coordinator(coordinator.url());
    let local_files = source().sink(FileSink::json(site.path("out"))).coordinator(coordinator.url());
    for (result, reason) in [
        (site.job().standby(true).run().await, "cannot use a state_dir"),
        (without_claims.standby(true).run().await, "stores no claims"),
        (local_files.standby(true).run().await, "durable_dir"),
    ] {
        let error = result.unwrap_err().to_string();
        assert!(error.contains(reason), "{error}");
    }
}
