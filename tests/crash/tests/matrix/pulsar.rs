//! The Pulsar sink. Its output commits directly, and its dead letters are written ahead. Apache's Java client reads
//! both.

use ratified_crash::{
    check::parse_rows,
    job::{Api, Connector, JobSpec, LETTERS, OUT, Row},
    plan::Fault,
};
use ratified_servers::Pulsar;

use crate::{
    case::{Checked, Destination, Harness},
    changes::Steps,
    wrong_copies::{WrongCopy, connected},
};

pub(crate) struct Topics {
    pub(crate) server: Pulsar,
    pub(crate) namespace: String,
}

impl Topics {
    pub(crate) fn start(server: Pulsar, deduplicates: bool) -> Harness<Self> {
        Harness::new(Self::new(server, deduplicates))
    }

    pub(crate) fn new(server: Pulsar, deduplicates: bool) -> Self {
        let namespace = server.create_namespace();
        server.admin("POST", &format!("v2/namespaces/{namespace}/deduplication"), &deduplicates.to_string());
        server.admin(
            "POST",
            &format!("v2/namespaces/{namespace}/retention"),
            r#"{"retentionTimeInMinutes": -1, "retentionSizeInMB": -1}"#,
        );
        Self { server, namespace }
    }

    pub(crate) fn topic(&self, job: &JobSpec, part: &str) -> String {
        format!("{}/{}", self.namespace, job.location(part))
    }
}

impl Destination for Topics {
    fn connector(&self) -> Connector {
        Connector::Pulsar {
            url: self.server.url(),
            admin_url: self.server.admin_url(),
            namespace: self.namespace.clone(),
        }
    }

    fn steps(&self) -> &[&str] {
        &[]
    }

    fn decides(&self) -> bool {
        true
    }

    fn create(&self, job: &JobSpec) {
        self.server.create_named_topic(&self.topic(job, OUT), 2);
        self.server.create_named_topic(&self.topic(job, LETTERS), 0);
    }

    fn read(&self, job: &JobSpec, part: &str) -> Vec<Row> {
        self.server.values(&self.topic(job, part)).iter().flat_map(|value| parse_rows(value.as_bytes())).collect()
    }

    fn wrong_copies(&mut self, job: &JobSpec) -> Vec<WrongCopy> {
        let url = self.server.url();
        let admin_url = self.server.admin_url();
        let namespace = "public/missing".to_owned();
        vec![("a missing namespace", connected(job, "missing", Connector::Pulsar { url, admin_url, namespace }))]
    }

    fn recreate(&mut self, job: &JobSpec) {
        [OUT, LETTERS].iter().for_each(|part| self.server.delete_topic(&self.topic(job, part)));
        self.create(job);
    }

    fn crash(&mut self, meanwhile: &mut dyn FnMut()) {
        self.server.kill(0);
        meanwhile();
        self.server.start_again(0);
    }
}

#[test]
fn direct_commits_survive_kills_and_a_frozen_owner_with_deduplication() -> Checked {
    Topics::start(Pulsar::shared(), true).strike_direct_steps(&[Fault::KillJob, Fault::Zombie])
}

#[test]
fn direct_commits_survive_kills_and_lost_responses_without_deduplication() -> Checked {
    let mut harness = Topics::start(Pulsar::shared(), false);
    harness.strike_direct_steps(&[Fault::KillJobAndCoordinator])?;
    harness.lose_direct_commits()?;
    harness.catches_presumed_outcomes();
    Ok(())
}

#[test]
fn slow_second_copies_engines_and_half_messages() -> Checked {
    for deduplicates in [false, true] {
        let mut harness = Topics::start(Pulsar::shared(), deduplicates);
        for (api, steps) in [(Api::Loop, Steps::Main), (Api::Engine, Steps::Main), (Api::Named, Steps::affordable())] {
            harness.changed_api = api;
            harness.survives_second_copies(steps)?;
        }
        harness.kill_each(&[if deduplicates { Api::Engine } else { Api::Half }])?;
    }
    Ok(())
}

#[test]
fn slow_kills_of_the_broker() -> Checked {
    let mut harness = Topics::start(Pulsar::start(&[]), true);
    let mut case = harness.case(Api::Named);
    for (step, fault) in [
        ("pre-committed", Fault::KillServer(0)),
        ("prepared", Fault::KillJobAndServer(0)),
        ("local", Fault::KillJobAndServer(0)),
    ] {
        case.inject_at(step, 2, fault)?;
    }
    case.verify()
}
