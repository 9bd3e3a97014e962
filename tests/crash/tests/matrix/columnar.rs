//! Arrow batches from a CSV file to Parquet. pyarrow reads the output.

use std::{
    fs::{self, File},
    io::Write as _,
    process::Command,
};

use ratified_crash::{
    check::{parse_rows, read_files},
    job::{Api, Connector, JobSpec, OUT, Row},
};

use crate::case::{Checked, Destination, Harness};

const READ: &str = "
import glob, json, sys, pyarrow.parquet as pq
for file in sorted(glob.glob(sys.argv[1] + '/**/*.parquet', recursive=True)):
    for row in pq.read_table(file).to_pylist(): print(json.dumps(row))";

pub(crate) struct Batches;

impl Destination for Batches {
    fn connector(&self) -> Connector {
        Connector::Batches
    }

    fn steps(&self) -> &[&str] {
        &["out.Seal", "out.Reveal.0"]
    }

    fn create(&self, job: &JobSpec) {
        fs::create_dir_all(&job.dir).unwrap();
        fs::write(job.dir.join("in.csv"), "n,value\n").unwrap();
    }

    /// The sink rejects a row without a value. A blank line ends a batch.
    fn supply(&self, job: &JobSpec, first: u64) {
        let line = |n| match job.parse(n) {
            Ok(n) if job.bad_every.is_some_and(|every| n % every == 7) => format!("{n},\n"),
            Ok(n) => format!("{n},1\n{}", if n % 5 == 4 { "\n" } else { "" }),
            Err(unreadable) => format!("{unreadable},1\n"),
        };
        let lines: String = (first..job.records).map(line).collect();
        File::options().append(true).open(job.dir.join("in.csv")).unwrap().write_all(lines.as_bytes()).unwrap();
    }

    fn read(&self, job: &JobSpec, part: &str) -> Vec<Row> {
        if part != OUT {
            return read_files(&job.dir.join(part));
        }
        parse_rows(&Command::new(ratified_servers::python()).args(["-c", READ]).arg(job.out()).output().unwrap().stdout)
    }
}

#[test]
fn batches_survive_kills_whether_or_not_they_are_split() -> Checked {
    let mut harness = Harness::new(Batches);
    harness.kill_everywhere(Api::Named)?;
    let mut clean = harness.case(Api::Named);
    clean.job.bad_every = None;
    for point in ["begun", "out.Seal", "pre-committed", "decided", "out.Reveal.0", "applied"] {
        clean.kill_at(point, 2)?;
    }
    clean.verify()
}
