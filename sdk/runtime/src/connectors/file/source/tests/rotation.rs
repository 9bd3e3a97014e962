//! Logs that are rotated, read as one file, by a glob of all their names, and by a glob of the current name only.

use std::{
    io::Write as _,
    path::Path,
    time::{Duration, SystemTime},
};

use rand::{RngExt as _, SeedableRng as _, rngs::StdRng};

use super::{
    directories::{put, run, source},
    *,
};

/// Writes numbered lines, and rotates as logrotate does.
struct Logger {
    dir: TempDir,
    lines: u32,
    /// The start of the next line has been written.
    is_paused: bool,
    generations: u32,
    clock: SystemTime,
}

impl Logger {
    fn new() -> Self {
        let dir = TempDir::new().unwrap();
        put(&dir, "app.log", "");
        Self { dir, lines: 0, is_paused: false, generations: 0, clock: SystemTime::now() - Duration::from_secs(600) }
    }

    fn path(&self, suffix: impl std::fmt::Display) -> PathBuf {
        self.dir.path().join(format!("app.log{suffix}"))
    }

    /// The file system's clock is too coarse to order these steps.
    fn touch(&mut self, path: &Path) {
        self.clock += Duration::from_secs(1);
        fs::File::options().append(true).open(path).unwrap().set_modified(self.clock).unwrap();
    }

    fn write(&mut self, pauses: bool) {
        let start = if self.is_paused { "" } else { "line " };
        append(&self.path(""), format!("{start}{}\n{}", self.lines, if pauses { "line " } else { "" }));
        (self.lines, self.is_paused) = (self.lines + 1, pauses);
        self.touch(&self.path(""));
    }

    fn rotate(&mut self, copies: bool) {
        self.write(false);
        for (number, end) in (1..=self.generations).rev().flat_map(|number| [(number, ""), (number, ".gz")]) {
            let _ = fs::rename(self.path(format!(".{number}{end}")), self.path(format!(".{}{end}", number + 1)));
        }
        self.generations += 1;
        // A new file must not share both its inode and its creation time with one that was just removed.
        std::thread::sleep(Duration::from_millis(10));
        if copies {
            fs::copy(self.path(""), self.path(".1")).unwrap();
            self.touch(&self.path(".1"));
        } else {
            fs::rename(self.path(""), self.path(".1")).unwrap();
        }
        fs::write(self.path(""), "").unwrap();
        self.touch(&self.path(""));
    }

    fn compress(&self, number: u32) {
        let plain = self.path(format!(".{number}"));
        if plain.exists() {
            gzip(&plain);
            fs::remove_file(plain).unwrap();
        }
    }
}

fn gzip(path: &Path) {
    let archive = fs::File::create(format!("{}.gz", path.display())).unwrap();
    let mut encoder = flate2::write::GzEncoder::new(archive, Default::default());
    encoder.write_all(&fs::read(path).unwrap()).unwrap();
    encoder.finish().unwrap().set_modified(fs::metadata(path).unwrap().modified().unwrap()).unwrap();
}

/// Interleaves the logger with reads, commits, rereads and restarts. Every line must be committed once and in order.
async fn play<S: Source<Record = FileRecord<String>>>(seed: u64, open: impl Fn(&Path) -> S) {
    let (mut random, mut logger) = (StdRng::seed_from_u64(seed), Logger::new());
    let (mut source, mut lines, mut steps) = (open(logger.dir.path()), Vec::new(), Vec::new());
    let read = async |source: &mut S, lines: &mut Vec<String>, max| match source.read(max).await? {
        Read::Records(records) => {
            lines.extend(records.into_iter().map(|record| record.into_value().unwrap()));
            Ok::<_, crate::Cause>(())
        }
        _ => Ok(()),
    };
    logger.write(false);
    source.seek(None).await.unwrap();
    while lines.is_empty() {
        read(&mut source, &mut lines, 1).await.unwrap();
    }
    let mut committed = (source.position(), 1);
    for _ in 0..60 {
        steps.push(random.random_range(0..16));
        let step = steps[steps.len() - 1];
        match step {
            0..=3 => logger.write(step == 0),
            4..=5 => logger.rotate(step == 5),
            6..=7 => logger.compress(step - 5),
            _ => {}
        }
        let done = match step {
            0..=7 => Ok(()),
            8..=11 => read(&mut source, &mut lines, random.random_range(1..4)).await,
            12..=13 => {
                committed = (source.position(), lines.len());
                source.acknowledge(&committed.0).await
            }
            _ => {
                if step == 15 {
                    source = open(logger.dir.path());
                }
                lines.truncate(committed.1);
                source.seek(Some(&committed.0)).await
            }
        };
        done.unwrap_or_else(|error| panic!("seed {seed}, {steps:?}: {error}"));
    }
    logger.write(false);
    for _ in 0..logger.lines + 10 {
        read(&mut source, &mut lines, 9).await.unwrap_or_else(|error| panic!("seed {seed}, {steps:?}: {error}"));
    }
    assert_eq!(lines, Vec::from_iter((0..logger.lines).map(|n| format!("line {n}"))), "seed {seed}, {steps:?}");
}

fn seeds() -> std::ops::Range<u64> {
    0..std::env::var("ROTATION_SEEDS").map_or(30, |seeds| seeds.parse().unwrap())
}

#[tokio::test]
async fn one_file_is_followed_through_any_rotation() {
    for seed in seeds() {
        play(seed, |dir| FileSource::from(LineSource::new(dir.join("app.log")).follow(true))).await;
    }
}

#[tokio::test]
async fn a_glob_is_followed_through_any_rotation() {
    for (seed, glob) in seeds().flat_map(|seed| [(seed, "app.log*"), (seed, "*.log")]) {
        let files = |dir: &Path| DirectorySource::new(LineSource::new(dir.join(glob)).follow(true));
        play(seed, |dir| files(dir).poll_interval(Duration::ZERO).settle_time(Duration::from_secs(3600))).await;
    }
}

#[tokio::test]
async fn lines_that_were_read_between_a_copy_and_its_truncation_are_not_read_again() {
    let (dir, path) = file("a\n");
    let (mut stored, mut single) = (None, FileSource::from(LineSource::new(&path).require_line_end(true)));
    fs::copy(&path, dir.path().join("input.1")).unwrap();
    append(&path, "b\n");
    assert_eq!(run(source(dir.path()), &mut stored).await.unwrap(), "ab");
    assert_eq!(read_all(&mut single, None, 9).await.unwrap().0.len(), 2);
    fs::write(&path, "c\n").unwrap();
    assert_eq!(run(source(dir.path()), &mut stored).await.unwrap(), "c");
    assert!(matches!(single.read(9).await.unwrap(), Read::Records(lines) if lines[0].content() == b"c"));
    fs::write(&path, "d\n").unwrap();
    assert!(run(source(dir.path()), &mut stored).await.unwrap_err().contains("any lines after those are lost"));
}

#[tokio::test]
async fn a_file_that_is_edited_after_a_backup_is_not_a_rotated_log() {
    let (dir, path) = file("a\nb\nc\nd\n");
    let (mut stored, single) = (None, || FileSource::from(LineSource::new(&path)));
    run(source(dir.path()), &mut stored).await.unwrap();
    let (_, positions) = read_all(&mut single(), None, 9).await.unwrap();
    fs::copy(&path, dir.path().join("input.1")).unwrap();
    fs::write(&path, "a\nb\nC\nd\n").unwrap();
    assert!(run(source(dir.path()), &mut stored).await.unwrap_err().contains("the file changed"));
    assert!(read_all(&mut single(), positions.last(), 9).await.unwrap_err().contains("the file changed"));
}

#[tokio::test]
async fn a_file_that_is_compressed_in_place_is_not_read_again() {
    let (dir, path) = file("a\n");
    let mut stored = None;
    put(&dir, "other", "b\n");
    assert_eq!(run(source(dir.path()), &mut stored).await.unwrap(), "ab");
    append(&path, "c\n");
    gzip(&path);
    assert_eq!(run(source(dir.path()), &mut stored).await.unwrap(), "c");
    fs::remove_file(path).unwrap();
    fs::rename(dir.path().join("other"), dir.path().join("done")).unwrap();
    gzip(&dir.path().join("done"));
    fs::remove_file(dir.path().join("done")).unwrap();
    assert_eq!(run(source(dir.path()), &mut stored).await.unwrap(), "");
    for flags in ["-dk", "-df"] {
        assert!(
            std::process::Command::new("gzip").arg(flags).arg(dir.path().join("done.gz")).status().unwrap().success()
        );
        assert_eq!(run(source(dir.path()), &mut stored).await.unwrap(), "");
    }
}

#[tokio::test]
async fn a_line_that_reaches_a_rotated_file_too_late_stops_the_source() {
    let mut logger = Logger::new();
    logger.write(false);
    let mut source = FileSource::from(LineSource::new(logger.path("")).follow(true));
    source.seek(None).await.unwrap();
    source.read(9).await.unwrap();
    logger.rotate(false);
    logger.write(false);
    while matches!(source.read(9).await.unwrap(), Read::Records(_)) {}
    append(&logger.path(".1"), "late\n");
    assert!(source.read(9).await.unwrap_err().to_string().contains("those lines were not read"));
}
