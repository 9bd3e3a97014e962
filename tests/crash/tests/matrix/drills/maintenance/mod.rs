//! Eight Kafka jobs on a live input, while their cluster is maintained and its brokers fail. See `tests/README.md`.

mod cluster;
mod jobs;
mod log;
mod pauses;
mod producers;
mod verdict;

use std::{fs, thread::sleep, time::Instant};

use ratified_crash::{
    SeededRng, Settings, coordinator::CoordinatorProcess, from_environment, job::INPUT, process::CHILD_TIMEOUT,
};
use ratified_servers::tally;
use tempfile::TempDir;

use self::{
    cluster::{Cluster, Event},
    jobs::LiveJob,
    log::{Log, now_ms},
    pauses::Pauses,
    producers::{Feed, TICK},
};
use super::given_settings;
use crate::case::{Checked, PROGRAM};

/// The key of row `n` is `n % KEYS`.
const KEYS: u64 = 6;
/// Each broker leads one partition of the input and of each output.
const PARTITIONS: i32 = 3;
/// The topic of the plain producer whose pauses are the baseline.
const BASELINE: &str = "baseline";
/// A job that exits has failed the run. It is restarted this often, so that the run can still find other faults.
const MAX_EXITS: usize = 3;

struct Run {
    jobs: Vec<LiveJob>,
    pauses: Pauses,
    cluster: Cluster,
    log: Log,
}

impl Run {
    /// Returns an error if a job does not recover.
    fn maintain(&mut self, settings: &Settings, feed: Feed) -> Result<(), String> {
        self.wait_for_new_rows()?;
        // The first start of a job without a disk needs an empty output.
        let outputs = self.jobs.iter().map(LiveJob::output).collect();
        let neighbour = producers::neighbour(&self.cluster.kafka.brokers(), outputs, self.log.clone());
        self.cluster.heal();
        self.wait_for_new_rows()?;
        self.pauses.reset();
        let mut rng = SeededRng::new(settings.seed);
        for (number, event) in (1..).zip(Event::schedule(&mut rng, settings.kills)) {
            let began = Instant::now();
            let title = format!("{number}/{} {event:?}", settings.kills);
            feed.burst();
            sleep(TICK * (50 + rng.below(100) as u32) / 100);
            self.log.write(&title);
            let details = self.inject(event, &mut rng);
            self.cluster.heal();
            feed.hurry();
            self.wait_for_new_rows()?;
            // A broker that has just thawed can report a healthy cluster from its old metadata.
            self.cluster.heal();
            let pauses = self.pauses.end_event(number);
            self.log.print(&format!("{title}{details}, {:.0?}; pauses in s: {pauses}", began.elapsed()));
        }
        let commits = neighbour.stop().into_iter().filter(|is_committed| *is_committed).count();
        self.log.print(&format!("the neighbour committed {commits} transactions"));
        let last_rows = feed.finish();
        self.wait_for_all(|pauses| pauses.without_rows_from(last_rows))
    }

    /// Returns the affected broker and job, for the progress line.
    fn inject(&mut self, event: Event, rng: &mut SeededRng) -> String {
        if !event.is_outage() || rng.below(2) == 0 {
            return self.cluster.inject(event, rng, || {});
        }
        let index = rng.index(self.jobs.len());
        let job = &mut self.jobs[index];
        job.stop();
        let details = self.cluster.inject(event, rng, || {
            self.pauses.restart(&job.output());
            job.start();
        });
        format!("{details} with a start of {}", job.spec.name)
    }

    fn wait_for_new_rows(&mut self) -> Result<(), String> {
        let now = now_ms();
        self.wait_for_all(|pauses| pauses.without_rows_since(now))
    }

    /// Supervises the jobs until no topic is lagging.
    fn wait_for_all(&mut self, lagging: impl Fn(&Pauses) -> Vec<&str>) -> Result<(), String> {
        let began = Instant::now();
        loop {
            for job in &mut self.jobs {
                if job.exits > MAX_EXITS {
                    return Err(format!("{} keeps exiting", job.spec.name));
                }
                job.supervise();
            }
            self.pauses.poll();
            let topics = lagging(&self.pauses);
            if topics.is_empty() {
                return Ok(());
            }
            if began.elapsed() > CHILD_TIMEOUT {
                return Err(format!("{topics:?} lack new committed rows after {CHILD_TIMEOUT:?}"));
            }
        }
    }
}

#[test]
#[ignore = "scripts/campaign kafka"]
fn slow_three_brokers() -> Checked {
    let settings = given_settings().unwrap_or_else(|| Settings {
        dir: TempDir::with_prefix_in("kafka-", env!("CARGO_TARGET_TMPDIR")).unwrap().keep(),
        kills: from_environment("TEST_KILLS", 8) as usize,
        seed: from_environment("TEST_SEED", 1),
        ..Settings::default()
    });
    tally::seed(&format!("{} Kafka maintenance events", settings.kills), settings.seed);
    let dir = settings.dir.join("maintenance");
    fs::create_dir_all(&dir).unwrap();
    let log = Log::create(&dir.join("events.log"));
    let origin = format!("seed {}, logs are in {}", settings.seed, dir.display());
    log.print(&origin);

    // A build with other features may replace the program before a job restarts.
    let program_dir = TempDir::new().unwrap();
    let program = program_dir.path().join("crash-job");
    fs::copy(PROGRAM, &program).unwrap();
    let cluster = Cluster::start(&dir, log.clone());
    let brokers = cluster.kafka.brokers();
    let coordinator = CoordinatorProcess::start(&program, &dir).unwrap();
    let mut jobs = LiveJob::all(program.to_str().unwrap(), &brokers, &coordinator, &dir, &log);
    let outputs: Vec<_> = jobs.iter().map(LiveJob::output).collect();
    let measured = [vec![INPUT.to_owned(), BASELINE.to_owned()], outputs].concat();
    for topic in &measured {
        cluster.kafka.create_topic(topic, PARTITIONS as u32, &[("message.timestamp.type", "LogAppendTime")]);
    }
    jobs.iter().for_each(|job| cluster.kafka.create_topic(&job.letters(), 1, &[]));
    jobs.iter_mut().for_each(LiveJob::start);
    let baseline = producers::baseline(&brokers, log.clone());
    let pauses = Pauses::watch(&brokers, measured, &dir.join("rows.log"));

    let mut run = Run { jobs, pauses, cluster, log };
    let outcome = run.maintain(&settings, Feed::start(&brokers));
    baseline.stop();
    run.jobs.iter_mut().for_each(LiveJob::stop);
    verdict::report(&run, outcome, &settings.summary(), &origin)
}
