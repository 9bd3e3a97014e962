//! Inboxes as producers fill them.

use std::{collections::BTreeMap, io::Write as _, path::PathBuf, time::SystemTime};

use rand::{RngExt as _, SeedableRng as _, rngs::StdRng};
use ratified::prelude::*;

use super::*;

fn ids(dir: &TempDir) -> Vec<u64> {
    let id = |line| serde_json::from_str::<Value>(line).unwrap()["id"].as_str().unwrap().parse().unwrap();
    let mut ids: Vec<_> = output(dir).lines().map(id).collect();
    ids.sort_unstable();
    ids
}

/// Writes numbered rows to an inbox.
struct Producer {
    inbox: PathBuf,
    rows: u64,
    /// The last id of each file, by its present name.
    files: BTreeMap<String, u64>,
    /// The file whose upload has paused inside a row, and the rest of that row.
    paused: Option<(String, String)>,
    generations: u32,
}

impl Producer {
    fn append(&self, name: &str, text: &str) {
        let mut file = fs::File::options().append(true).create(true).open(self.inbox.join(name)).unwrap();
        let header = if file.metadata().unwrap().len() == 0 { "note,id\n" } else { "" };
        file.write_all(format!("{header}{text}").as_bytes()).unwrap();
    }

    fn rows(&mut self, count: u64) -> String {
        self.rows += count;
        (self.rows - count..self.rows).map(|id| format!("x,{id:05}\n")).collect()
    }

    fn rename(&self, from: &str, to: &str) {
        fs::rename(self.inbox.join(from), self.inbox.join(to)).unwrap();
    }

    fn resume(&mut self) {
        if let Some((name, rest)) = self.paused.take() {
            self.append(&name, &rest);
            self.files.insert(name, self.rows - 1);
        }
    }

    /// `loaded` is the number of rows that a complete run has committed.
    fn step(&mut self, random: &mut StdRng, loaded: u64) {
        let (name, count) = (format!("{}.csv", random.random_range(0..4)), random.random_range(1..300));
        let is_free =
            !self.files.keys().chain(self.paused.iter().map(|(name, _)| name)).any(|taken| taken.starts_with(&name));
        let finished = self.files.iter().find(|(_, last)| **last < loaded).map(|(name, _)| name.clone());
        match (random.random_range(0..8), finished) {
            (0, _) if is_free => {
                let rows = self.rows(count);
                self.append("upload.tmp", &rows);
                self.rename("upload.tmp", &name);
                self.files.insert(name, self.rows - 1);
            }
            (1, _) if is_free && self.paused.is_none() => {
                let mut rows = self.rows(count);
                let rest = rows.split_off(rows.len() - 3);
                self.append(&name, &rows);
                self.paused = Some((name, rest));
            }
            (2, _) => self.resume(),
            (3, Some(name)) => {
                fs::remove_file(self.inbox.join(&name)).unwrap();
                self.files.remove(&name);
            }
            (4, Some(name)) if !name.ends_with(".gz") => {
                let (last, moved) = (self.files.remove(&name).unwrap(), format!("moved-{}-{name}", self.rows));
                self.rename(&name, &moved);
                self.files.insert(moved, last);
            }
            (5, _) if self.files.contains_key(&name) => {
                run(Command::new("gzip").arg(self.inbox.join(&name))).unwrap();
                let last = self.files.remove(&name).unwrap();
                self.files.insert(format!("{name}.gz"), last);
            }
            (6, _) if self.inbox.join("log").exists() => {
                (1..=self.generations).rev().for_each(|n| self.rename(&format!("log.{n}"), &format!("log.{}", n + 1)));
                self.rename("log", "log.1");
                self.generations += 1;
            }
            _ => {
                let rows = self.rows(count);
                self.append("log", &rows);
            }
        }
    }
}

#[test]
fn a_killed_job_loads_what_a_busy_producer_has_written() {
    for seed in 0..std::env::var("PRODUCER_SEEDS").map_or(1, |seeds| seeds.parse().unwrap()) {
        let (dir, mut random, mut loaded) = (tempdir().unwrap(), StdRng::seed_from_u64(seed), 0);
        let mut producer =
            Producer { inbox: dir.path().join("in"), rows: 0, files: BTreeMap::new(), paused: None, generations: 0 };
        fs::create_dir(&producer.inbox).unwrap();
        for round in 0..12 {
            let mut job = command(&dir, "in out").stdout(Stdio::null()).stderr(Stdio::piped()).spawn().unwrap();
            for _ in 0..random.random_range(1..12) {
                producer.step(&mut random, loaded);
                thread::sleep(Duration::from_millis(random.random_range(10..40)));
            }
            job.kill().unwrap();
            let ended = job.wait_with_output().unwrap();
            assert!(
                matches!(ended.status.code(), None | Some(0)),
                "seed {seed}: {}",
                String::from_utf8_lossy(&ended.stderr)
            );
            if round % 3 == 2 {
                producer.resume();
                ingest(&dir, "in out").unwrap_or_else(|error| panic!("seed {seed}: {error}"));
                loaded = producer.rows;
                assert!(ids(&dir) == Vec::from_iter(0..loaded), "seed {seed}, round {round}");
            }
        }
    }
}

#[test]
fn each_refusal_names_the_flag_that_loads_the_file() {
    for (content, flag, option) in [
        (&b"1,ada\n2,bo\n"[..], "--columns", "--columns id,name"),
        (b"id,name\n1,Ren\xe9\n2,M\xfcnchen\n", "--encoding", "--encoding windows-1252"),
        (
            b"Account,Current\nOwner,Ada\n\nid,Text,Amount\n1,Rent,-9.00\n2,Pay,2.00\n",
            "skip_lines(3)",
            "--skip-lines 3",
        ),
    ] {
        let dir = input("in.csv", content);
        let error = ingest(&dir, "in.csv out").unwrap_err();
        assert!(error.contains(flag) && output(&dir).is_empty(), "{error}");
        ingest(&dir, &format!("in.csv out {option}")).unwrap();
        assert_eq!(ids(&dir), [1, 2]);
    }
}

#[test]
fn a_stalled_upload_and_a_corrupt_file_are_reported_and_hold_up_nothing() {
    let dir = input("b.csv", "id\n1\n12");
    fs::write(dir.path().join("a.csv"), b"\x1f\x8b\x08 this is not gzip").unwrap();
    fs::write(dir.path().join("c.csv"), "id\n7\n").unwrap();
    fs::File::options()
        .append(true)
        .open(dir.path().join("a.csv"))
        .unwrap()
        .set_modified(SystemTime::UNIX_EPOCH)
        .unwrap();
    assert!(ingest(&dir, "*.csv out").unwrap_err().contains("--set-aside-bad-files"));
    let report = ingest(&dir, "*.csv out --set-aside-bad-files").unwrap();
    assert!(report.contains("1 dead letter") && report.contains("waiting for the rest of 1 file"), "{report}");
    fs::write(dir.path().join("b.csv"), "id\n1\n1250").unwrap();
    ingest(&dir, "*.csv out --settle-time 0").unwrap();
    assert_eq!(ids(&dir), [1, 7, 1250]);
}

#[test]
fn json_lines_are_never_read_as_csv() {
    for path in ["a.log", "*.log"] {
        let dir = input("a.log", "{\"id\":\"1\"}\n");
        ingest(&dir, &format!("{path} out")).unwrap();
        fs::write(dir.path().join("a.log"), "{\"id\":\"1\"}\n{\"id\":\"2\"}\n").unwrap();
        fs::rename(dir.path().join("a.log"), dir.path().join("a.log.1")).unwrap();
        fs::write(dir.path().join("a.log"), "").unwrap();
        ingest(&dir, &format!("{path} out")).unwrap();
        assert_eq!(ids(&dir), [1, 2]);
    }
    let dir = input("a.in", "id\n1\n");
    fs::write(dir.path().join("b.in"), "{\"id\":2}\n{\"id\":3}\n").unwrap();
    assert!(ingest(&dir, "*.in out").unwrap_err().contains("it is JSON"));
}

#[tokio::test]
async fn a_job_does_not_read_its_own_files() {
    for (glob, out, state) in [
        ("", "out", "state"),
        ("**/*.jsonl", "link/../in/out", "link"),
        ("", "", ""),
        ("*.jsonl", "link", "link/state"),
    ] {
        let dir = tempdir().unwrap();
        let inbox = dir.path().join("in");
        fs::create_dir(&inbox).unwrap();
        std::os::unix::fs::symlink(".", inbox.join("link")).unwrap();
        fs::write(inbox.join("a.jsonl"), "1\nbad\n").unwrap();
        for expected in [2, 0] {
            let job = Job::named("loop").source(DirectorySource::new(JsonLinesSource::<Value>::new(inbox.join(glob))));
            let job = job.sink(FileSink::json(inbox.join(out))).dead_letters(FileSink::json(inbox.join("rejects")));
            assert_eq!(
                job.state_dir(inbox.join(state)).run().await.unwrap().records_in,
                expected,
                "{glob}, {out}, {state}"
            );
        }
    }
}
