//! The jobs' processes.

use std::{fs, path::Path, process::Command};

use ratified_crash::{
    coordinator::CoordinatorProcess,
    job::{Api, Connector, JobSpec, KafkaMode, LETTERS, OUT, Variant},
    process::{CHILD_TIMEOUT, Process, Received},
};
use ratified_servers::process::terminate;

use super::{cluster::NODES, log::Log};

pub(super) struct LiveJob {
    pub(super) spec: JobSpec,
    /// How often the job has exited by itself, or has failed on SIGTERM.
    pub(super) exits: usize,
    process: Option<Process>,
    log: Log,
}

impl LiveJob {
    /// Each kind of job with and without `client.rack`. None is started.
    pub(super) fn all(
        program: &str,
        brokers: &str,
        coordinator: &CoordinatorProcess,
        dir: &Path,
        log: &Log,
    ) -> Vec<Self> {
        let url = format!("http://{}", coordinator.address());
        let mut jobs = Vec::new();
        for (index, kind) in ["coordinated", "diskless", "staged", "group"].into_iter().enumerate() {
            for (suffix, rack) in [("", None), ("-rack", Some(format!("zone{}", index % NODES)))] {
                let mut spec = JobSpec::new(program, Api::Named, url.clone(), dir, &format!("{kind}{suffix}"));
                let mode = if kind == "staged" { KafkaMode::Topic } else { KafkaMode::Direct };
                spec.connector = Connector::Kafka { brokers: brokers.to_owned(), mode };
                spec.variant = Some(Variant::Live { is_group: kind == "group", rack });
                spec.has_no_disk = kind == "diskless";
                jobs.push(Self { spec, exits: 0, process: None, log: log.clone() });
            }
        }
        jobs
    }

    pub(super) fn output(&self) -> String {
        self.spec.location(OUT)
    }

    pub(super) fn letters(&self) -> String {
        self.spec.location(LETTERS)
    }

    pub(super) fn start(&mut self) {
        self.log.write(&format!("starting {}", self.spec.name));
        fs::create_dir_all(&self.spec.dir).unwrap();
        let mut command = Command::new(&self.spec.program);
        command.arg("job").arg(serde_json::to_string(&self.spec).unwrap()).current_dir(&self.spec.dir);
        self.process = Some(Process::start("job", &mut command, &self.spec.dir.with_extension("log")).unwrap());
    }

    /// Sends SIGTERM, and waits for the exit.
    pub(super) fn stop(&mut self) {
        self.log.write(&format!("stopping {}", self.spec.name));
        let mut process = self.process.take().unwrap();
        if process.is_over() {
            return self.count_exit(process, "exited by itself");
        }
        terminate(process.id());
        let has_ended = matches!(process.receive(CHILD_TIMEOUT).unwrap(), Received::Closed);
        if !has_ended || !process.wait_for_exit().unwrap().success() {
            self.count_exit(process, "did not stop cleanly on SIGTERM");
        }
    }

    /// Restarts the job if it has exited.
    pub(super) fn supervise(&mut self) {
        if let Some(process) = self.process.take_if(|process| process.is_over()) {
            self.count_exit(process, "exited by itself");
            self.start();
        }
    }

    fn count_exit(&mut self, mut process: Process, how: &str) {
        self.exits += 1;
        self.log.print(&format!("{} {how}: {}", self.spec.name, process.kill_with_error()));
    }
}
