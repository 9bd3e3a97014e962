//! Transactional topics, in a local log and in NATS. Their format has no other reader than the SDK's.

use std::path::Path;

use ratified::{
    job::{Read, Source as _},
    topic::{
        LocalLog, Topic,
        nats::{Durability, NatsLog},
    },
};
use ratified_crash::{
    check::parse_rows,
    job::{Api, Connector, JobSpec, LETTERS, OUT, Row},
};
use ratified_servers::Nats;

use crate::{
    case::{Checked, Destination, Harness, backup, block_on},
    changes::{copy_dir, remove_dir},
};

/// Without a server, the logs are local.
pub(crate) struct Logs(pub(crate) Option<Nats>);

impl Logs {
    pub(crate) async fn open(&self, job: &JobSpec, part: &str) -> Topic {
        let Some(server) = &self.0 else {
            return Topic::new(LocalLog::open(job.dir.join(part)).await.unwrap()).unwrap();
        };
        let log = NatsLog::builder(server.urls(), job.location(part).parse().unwrap(), Durability::SyncAlways);
        Topic::new(log.connect().await.unwrap()).unwrap()
    }

    /// Passes each data directory and the place of its backup to `change`, while no server uses it.
    fn with_files(&mut self, job: &JobSpec, change: fn(&Path, &Path)) {
        let Some(server) = &mut self.0 else {
            return [OUT, LETTERS].iter().for_each(|part| change(&job.dir.join(part), &backup(job).join(part)));
        };
        server.kill(0);
        change(&server.data(0), &backup(job));
        server.start_again(0);
    }
}

impl Destination for Logs {
    fn connector(&self) -> Connector {
        self.0.as_ref().map_or(Connector::LocalTopic, |server| Connector::Nats(server.urls()))
    }

    fn steps(&self) -> &[&str] {
        &[]
    }

    fn hides_staging(&self) -> bool {
        true
    }

    fn keeps_old_view(&self) -> bool {
        true
    }

    fn back_up(&mut self, job: &JobSpec) {
        self.with_files(job, copy_dir);
    }

    fn restore(&mut self, job: &JobSpec) {
        self.with_files(job, |data, saved| copy_dir(saved, data));
    }

    fn recreate(&mut self, job: &JobSpec) {
        self.with_files(job, |data, _| remove_dir(data));
    }

    fn read(&self, job: &JobSpec, part: &str) -> Vec<Row> {
        block_on(async {
            let mut reader = self.open(job, part).await.reader().until_end();
            let mut rows = Vec::new();
            reader.seek(None).await.unwrap();
            loop {
                match reader.read(1000).await.unwrap() {
                    Read::Records(records) => {
                        rows.extend(records.iter().flat_map(|one| parse_rows(&one.message.payload)))
                    }
                    Read::Idle => {}
                    Read::End => return rows,
                }
            }
        })
    }
}

fn kill_jobs(server: Option<Nats>) -> Checked {
    let mut harness = Harness::new(Logs(server));
    harness.kill_everywhere(Api::Named)?;
    harness.kill_each(&[Api::Engine, Api::Half])?;
    harness.kill_composite()?;
    harness.catches_broken_sinks();
    Ok(())
}

#[test]
fn every_api_survives_kills_with_a_local_log() -> Checked {
    kill_jobs(None)
}

#[test]
fn a_job_survives_changes_with_a_local_log() -> Checked {
    Harness::new(Logs(None)).survives_changes()
}

mod nats {
    #[test]
    fn slow_a_job_survives_changes() -> super::Checked {
        super::Harness::new(super::Logs(Some(super::Nats::start(1)))).survives_changes()
    }

    #[test]
    fn slow_every_api_survives_kills() -> super::Checked {
        super::kill_jobs(Some(super::Nats::start(1)))
    }
}
