//! Input directories, or *inboxes*, that a producer writes to while the job runs.

use std::{collections::BTreeMap, io::Write as _, path::PathBuf, time::SystemTime};

use rand::{RngExt as _, SeedableRng as _, rngs::StdRng};
use ratified::prelude::*;

use super::*;

pub(crate) fn ids(dir: &TempDir) -> Vec<u64> {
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
    paused: Option<(String, Vec<u8>)>,
    generations: u32,
    /// Its files are Parquet, and it has no log.
    is_parquet: bool,
}

impl Producer {
    fn new(dir: &TempDir, is_parquet: bool) -> Self {
        let inbox = dir.path().join("in");
        fs::create_dir(&inbox).unwrap();
        Self { inbox, rows: 0, files: BTreeMap::new(), paused: None, generations: 0, is_parquet }
    }

    fn append(&self, name: &str, bytes: &[u8]) {
        let mut file = fs::File::options().append(true).create(true).open(self.inbox.join(name)).unwrap();
        let header = if file.metadata().unwrap().len() == 0 && !self.is_parquet { "note,id\n" } else { "" };
        file.write_all(&[header.as_bytes(), bytes].concat()).unwrap();
    }

    fn rows(&mut self, count: u64) -> Vec<u8> {
        self.rows += count;
        let ids = self.rows - count..self.rows;
        if self.is_parquet {
            return crate::parquet_input::encode(ids.map(u64::cast_signed));
        }
        ids.flat_map(|id| format!("x,{id:05}\n").into_bytes()).collect()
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

    /// Rotates as logrotate, Log4j or the kubelet does.
    fn rotate(&mut self, scheme: u32) {
        let dated = format!("app-2026-03-04-{}.log", self.rows);
        match scheme {
            0 => {
                let shift = |n| self.rename(&format!("app.log.{n}"), &format!("app.log.{}", n + 1));
                (1..=self.generations).rev().for_each(shift);
                self.rename("app.log", "app.log.1");
                self.generations += 1;
            }
            1 => {
                self.rename("app.log", &dated);
                run(Command::new("gzip").arg(self.inbox.join(dated))).unwrap();
            }
            _ => self.rename("app.log", &format!("app.log.20260304-{:06}", self.rows)),
        }
    }

    /// `loaded` is the number of rows that a complete run has committed.
    fn step(&mut self, random: &mut StdRng, loaded: u64) {
        let name = format!("{}.csv", random.random_range(0..4));
        let count = random.random_range(1..300);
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
                let last = self.files.remove(&name).unwrap();
                let moved = format!("moved-{}-{name}", self.rows);
                self.rename(&name, &moved);
                self.files.insert(moved, last);
            }
            (5, _) if self.is_parquet => {}
            (5, _) if self.files.contains_key(&name) => {
                run(Command::new("gzip").arg(self.inbox.join(&name))).unwrap();
                let last = self.files.remove(&name).unwrap();
                self.files.insert(format!("{name}.gz"), last);
            }
            (6, _) if self.inbox.join("app.log").exists() => self.rotate(random.random_range(0..3)),
            _ if self.is_parquet => {}
            _ => {
                let rows = self.rows(count);
                self.append("app.log", &rows);
            }
        }
    }
}

pub(crate) fn seeds(default: u64) -> std::ops::Range<u64> {
    0..std::env::var("PRODUCER_SEEDS").map_or(default, |seeds| seeds.parse().unwrap())
}

#[tokio::test(flavor = "multi_thread")]
async fn an_interrupted_job_loads_the_parquet_files_of_a_busy_producer() {
    for seed in seeds(2) {
        let dir = tempdir().unwrap();
        let mut random = StdRng::seed_from_u64(seed);
        let mut producer = Producer::new(&dir, true);
        let job = |follows| {
            let source =
                ParquetSource::new(dir.path().join("in")).follow(follows).poll_interval(Duration::from_millis(5));
            crate::parquet_input::job(dir.path(), source).batch_records(1).stop_on_signals(false)
        };
        let mut loaded = 0;
        for round in 0..9 {
            let running = job(true);
            let stop = running.stop_handle();
            let running = tokio::spawn(running.run());
            for _ in 0..random.random_range(1..16) {
                producer.step(&mut random, loaded);
                tokio::time::sleep(Duration::from_millis(random.random_range(10..20))).await;
            }
            stop.stop();
            running.await.unwrap().unwrap_or_else(|error| panic!("seed {seed}: {error}"));
            if round % 3 == 2 {
                producer.resume();
                job(false).run().await.unwrap_or_else(|error| panic!("seed {seed}: {error}"));
                loaded = producer.rows;
                let mut ids: Vec<u64> = output(&dir).lines().map(|line| line.parse().unwrap()).collect();
                ids.sort_unstable();
                assert!(ids == Vec::from_iter(0..loaded), "seed {seed}, round {round}");
            }
        }
    }
}

#[test]
fn a_killed_job_loads_what_a_busy_producer_has_written() {
    for seed in seeds(1) {
        let dir = tempdir().unwrap();
        let mut random = StdRng::seed_from_u64(seed);
        let mut loaded = 0;
        let mut producer = Producer::new(&dir, false);
        for round in 0..12 {
            // A run that finishes before its kill does not count, and the next one gets less time.
            let was_killed = (0..20).any(|misses| {
                let mut job = command(&dir, "in out").stdout(Stdio::null()).stderr(Stdio::piped()).spawn().unwrap();
                for _ in 0..random.random_range(1..12 - misses.min(10)) {
                    producer.step(&mut random, loaded);
                    thread::sleep(Duration::from_millis(random.random_range(10..40) >> misses));
                }
                job.kill().unwrap();
                let ended = job.wait_with_output().unwrap();
                let is_killed = ended.status.signal() == Some(SIGKILL);
                assert!(is_killed || ended.status.success(), "seed {seed}: {}", String::from_utf8_lossy(&ended.stderr));
                is_killed
            });
            assert!(was_killed, "seed {seed}, round {round}: every run finished first");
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
fn each_error_names_the_flag_that_loads_the_file() {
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
