//! The one-trait sink, with the SQLite example. Its output commits directly, and its dead letters are written ahead.

use std::{fs, process::Command};

use ratified_crash::{
    job::{Api, Connector, JobSpec, Row},
    plan::Fault,
};

use crate::{
    case::{Checked, Destination, Harness},
    wrong_copies::{WrongCopy, cloned, elsewhere},
};

const RUN: &str = "
import sqlite3, sys
db = sqlite3.connect(sys.argv[1], isolation_level=None)
for statement in sys.argv[2:]:
    for row in db.execute(statement): print(*row)";

pub(crate) struct Sqlite;

fn sql(job: &JobSpec, statements: &[&str]) -> String {
    let output = Command::new("python3").args(["-c", RUN]).arg(job.dir.join("output.db")).args(statements).output();
    let output = output.unwrap();
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    String::from_utf8(output.stdout).unwrap()
}

impl Destination for Sqlite {
    fn connector(&self) -> Connector {
        Connector::Sqlite
    }

    fn steps(&self) -> &[&str] {
        &[]
    }

    fn decides(&self) -> bool {
        true
    }

    fn create(&self, job: &JobSpec) {
        fs::create_dir_all(&job.dir).unwrap();
        sql(job, &["CREATE TABLE out (n, value NOT NULL)", "CREATE TABLE letters (n, value NOT NULL)"]);
    }

    fn wrong_copies(&mut self, job: &JobSpec) -> Vec<WrongCopy> {
        let empty = elsewhere(job, "empty");
        fs::remove_file(empty.dir.join("output.db")).unwrap();
        vec![cloned(job), ("missing tables", empty)]
    }

    fn read(&self, job: &JobSpec, part: &str) -> Vec<Row> {
        let text = sql(job, &[&format!("SELECT n, value FROM {part} ORDER BY rowid")]);
        let columns = text.lines().map(|line| line.split_once(' ').unwrap());
        columns.map(|(n, value)| Row { n: n.parse().unwrap(), value: value.parse().unwrap() }).collect()
    }
}

#[test]
fn slow_direct_commits_survive_kills_of_job_and_coordinator_and_lost_responses() -> Checked {
    let mut harness = Harness::new(Sqlite);
    harness.kill_everywhere(Api::Named)?;
    harness.strike_direct_steps(&[Fault::KillCoordinator, Fault::KillJobAndCoordinator])?;
    harness.lose_direct_commits()?;
    harness.catches_presumed_outcomes();
    Ok(())
}

#[test]
fn slow_the_write_ahead_adapter_survives_kills() -> Checked {
    Harness::new(Sqlite).kill_each(&[Api::Engine, Api::Half])
}
