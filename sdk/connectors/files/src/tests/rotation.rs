//! Logs that are rotated, read as one file, by a glob of all their names, and by a glob of the current name only.

use std::{
    io::Write as _,
    path::Path,
    sync::Arc,
    time::{Duration, SystemTime},
};

use rand::{RngExt as _, SeedableRng as _, rngs::StdRng};

use super::{
    directories::{put, run, source},
    *,
};

/// How the generations of `app.log` are named.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Scheme {
    Logrotate,
    /// `app.1.log` is the newest.
    Logback,
    /// The date is before the extension, and compression sets a new modification time.
    Log4j,
    /// The same, in a directory per month.
    Archive,
    DatedArchive,
    /// `app.log` links to a file in another directory, which is rotated there.
    Kubelet,
}

const SCHEMES: [Scheme; 6] =
    [Scheme::Logrotate, Scheme::Logback, Scheme::Log4j, Scheme::Archive, Scheme::DatedArchive, Scheme::Kubelet];

/// Writes numbered lines, and rotates its log.
struct Logger {
    dir: TempDir,
    pods: TempDir,
    scheme: Scheme,
    lines: u32,
    /// The start of the next line has been written.
    is_paused: bool,
    generations: u32,
    clock: SystemTime,
}

impl Logger {
    fn new(scheme: Scheme) -> Self {
        let [dir, pods] = [(); 2].map(|()| TempDir::new().unwrap());
        let clock = SystemTime::now() - Duration::from_secs(600);
        let logger = Self { dir, pods, scheme, lines: 0, is_paused: false, generations: 0, clock };
        fs::write(logger.path(0), "").unwrap();
        if scheme == Scheme::Kubelet {
            std::os::unix::fs::symlink(logger.path(0), logger.dir.path().join("app.log")).unwrap();
        }
        logger
    }

    /// The log itself has the age 0.
    fn path(&self, age: u32) -> PathBuf {
        let number = (self.generations + 1).wrapping_sub(age);
        let name = match (self.scheme, age) {
            (Scheme::Kubelet, 0) => return self.pods.path().join("0.log"),
            (Scheme::Kubelet, _) => return self.pods.path().join(format!("0.log.20260304-{number:06}")),
            (_, 0) => "app.log".to_owned(),
            (Scheme::Logrotate, _) => format!("app.log.{age}"),
            (Scheme::Logback, _) => format!("app.{age}.log"),
            (Scheme::Log4j, _) => format!("app-2026-03-04-{number}.log"),
            (Scheme::Archive, _) => format!("2026-{:02}/app-{number}.log", number / 3),
            (Scheme::DatedArchive, _) => format!("2026-{:02}/app-2026-03-04-{number}.log", number / 3),
        };
        self.dir.path().join(name)
    }

    /// The file system's clock is too coarse to order these steps.
    fn touch(&mut self, path: &Path) {
        self.clock += Duration::from_secs(1);
        fs::File::options().append(true).open(path).unwrap().set_modified(self.clock).unwrap();
    }

    fn write(&mut self, pauses: bool) {
        let start = if self.is_paused { "" } else { "line " };
        append(&self.path(0), format!("{start}{}\n{}", self.lines, if pauses { "line " } else { "" }));
        self.lines += 1;
        self.is_paused = pauses;
        self.touch(&self.path(0));
    }

    fn rotate(&mut self, copies: bool) {
        self.write(false);
        let is_shifted = matches!(self.scheme, Scheme::Logrotate | Scheme::Logback);
        for (age, end) in (1..=self.generations).rev().flat_map(|age| [(age, ""), (age, ".gz")]).filter(|_| is_shifted)
        {
            let [from, to] = [age, age + 1].map(|age| format!("{}{end}", self.path(age).display()));
            let _ = fs::rename(from, to);
        }
        self.generations += 1;
        fs::create_dir_all(self.path(1).parent().unwrap()).unwrap();
        // A new file must not share both its inode and its creation time with one that was just removed.
        std::thread::sleep(Duration::from_millis(10));
        if copies && self.scheme == Scheme::Logrotate {
            fs::copy(self.path(0), self.path(1)).unwrap();
            self.touch(&self.path(1));
        } else {
            fs::rename(self.path(0), self.path(1)).unwrap();
        }
        fs::write(self.path(0), "").unwrap();
        self.touch(&self.path(0));
        if copies && matches!(self.scheme, Scheme::Log4j | Scheme::Archive | Scheme::DatedArchive) {
            self.compress(1);
            self.touch(Path::new(&format!("{}.gz", self.path(1).display())));
        }
    }

    fn compress(&self, age: u32) {
        let plain = self.path(age);
        if plain.exists() {
            gzip(&plain);
            fs::remove_file(plain).unwrap();
        }
    }
}

pub(super) fn gzip(path: &Path) {
    let archive = fs::File::create(format!("{}.gz", path.display())).unwrap();
    let mut encoder = flate2::write::GzEncoder::new(archive, Default::default());
    encoder.write_all(&fs::read(path).unwrap()).unwrap();
    encoder.finish().unwrap().set_modified(fs::metadata(path).unwrap().modified().unwrap()).unwrap();
}

/// Interleaves the logger with reads, commits, rereads and restarts. Every line must be committed once and in order.
async fn play<S: Source<Record = FileRecord<String>>>(seed: u64, orders_archives: bool, open: impl Fn(&Path) -> S) {
    let mut random = StdRng::seed_from_u64(seed);
    let mut logger = Logger::new(SCHEMES[seed as usize % SCHEMES.len()]);
    let mut source = open(logger.dir.path());
    let mut lines = Vec::new();
    let mut steps = Vec::new();
    let read = async |source: &mut S, lines: &mut Vec<String>, max| match source.read(max).await? {
        Read::Records(records) => {
            lines.extend(records.into_iter().map(|record| record.into_value().unwrap()));
            Ok::<_, ratified_runtime::Cause>(())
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
    if matches!(logger.scheme, Scheme::Archive | Scheme::DatedArchive) && !orders_archives {
        lines.sort_by_key(|line| line[5..].parse::<u32>().unwrap());
    }
    assert_eq!(lines, Vec::from_iter((0..logger.lines).map(|n| format!("line {n}"))), "seed {seed}, {steps:?}");
}

fn seeds() -> std::ops::Range<u64> {
    0..std::env::var("ROTATION_SEEDS").map_or(50, |seeds| seeds.parse().unwrap())
}

#[tokio::test]
async fn one_file_is_followed_through_any_rotation() {
    for seed in seeds() {
        play(seed, true, |dir| FileSource::from(LineSource::new(dir.join("app.log")).follow(true))).await;
    }
}

#[tokio::test]
async fn a_glob_is_followed_through_any_rotation() {
    for (seed, glob) in seeds().flat_map(|seed| [(seed, "*"), (seed, "*.log"), (seed, "**/*")]) {
        println!("seed {seed}, glob {glob}");
        let files = |dir: &Path| DirectorySource::new(LineSource::new(dir.join(glob)).follow(true));
        let open = |dir: &Path| files(dir).poll_interval(Duration::ZERO).settle_time(Duration::from_secs(3600));
        // Selected files in other directories are read in the order of their names.
        play(seed, glob != "**/*", open).await;
    }
}

#[tokio::test]
async fn lines_that_were_read_between_a_copy_and_its_truncation_are_not_read_again() {
    let (dir, path) = file("a\n");
    let mut stored = None;
    let mut single = FileSource::from(LineSource::new(&path).require_line_end(true));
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
    let mut stored = None;
    let single = || FileSource::from(LineSource::new(&path));
    run(source(dir.path()), &mut stored).await.unwrap();
    let (_, positions) = read_all(&mut single(), None, 9).await.unwrap();
    fs::copy(&path, dir.path().join("input.1")).unwrap();
    fs::write(&path, "a\nb\nC\nd\n").unwrap();
    assert!(run(source(dir.path()), &mut stored).await.unwrap_err().contains("the file changed"));
    assert!(read_all(&mut single(), positions.last(), 9).await.unwrap_err().contains("the file changed"));
}

#[tokio::test]
async fn a_log_is_found_under_any_name_but_the_log_of_another_process_is_not_read() {
    for rotated in ["app.log.1", "old_7.txt"] {
        let dir = TempDir::new().unwrap();
        let log = || FileSource::from(LineSource::new(dir.path().join("app.log")));
        put(&dir, "app.log", "a\n");
        let (_, positions) = read_all(&mut log(), None, 9).await.unwrap();
        append(&dir.path().join("app.log"), "b\n");
        fs::rename(dir.path().join("app.log"), dir.path().join(rotated)).unwrap();
        std::thread::sleep(Duration::from_millis(20));
        put(&dir, "app-2.log", "other\n");
        put(&dir, "app.log", "c\n");
        let (records, _) = read_all(&mut log(), positions.last(), 9).await.unwrap();
        assert_eq!(Vec::from_iter(records.iter().map(FileRecord::content)), [b"b", b"c"], "{rotated}");
    }
}

#[tokio::test]
async fn another_export_beside_a_dated_backup_is_not_a_rotated_log() {
    let rows = |day: &'static str| (1..9000).map(move |id| format!("{id},{day}\n"));
    for export in [rows("2026-01-05").rev().collect::<String>(), rows("1/5/2026").collect()] {
        let dir = TempDir::new().unwrap();
        let file = || FileSource::from(LineSource::new(dir.path().join("orders.csv")));
        put(&dir, "orders.csv", &rows("2026-01-05").collect::<String>());
        let (_, positions) = read_all(&mut file(), None, 9000).await.unwrap();
        fs::rename(dir.path().join("orders.csv"), dir.path().join("orders-2026-01-05.csv")).unwrap();
        put(&dir, "orders.csv", &export);
        assert!(read_all(&mut file(), positions.last(), 9).await.unwrap_err().contains("the file changed"));
    }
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
    let mut logger = Logger::new(Scheme::Logrotate);
    logger.write(false);
    let mut source = FileSource::from(LineSource::new(logger.path(0)).follow(true));
    source.seek(None).await.unwrap();
    source.read(9).await.unwrap();
    logger.rotate(false);
    logger.write(false);
    while matches!(source.read(9).await.unwrap(), Read::Records(_)) {}
    append(&logger.path(1), "late\n");
    assert!(source.read(9).await.unwrap_err().to_string().contains("those lines were not read"));
}

#[tokio::test]
async fn a_log_resumes_in_a_generation_that_moves_during_the_search() {
    let mut logger = Logger::new(Scheme::Logrotate);
    logger.write(false);
    let (_, positions) = read_all(&mut LineSource::new(logger.path(0)), None, 1).await.unwrap();
    (0..2).for_each(|_| logger.rotate(false));
    let mut source = FileSource::from(LineSource::new(logger.path(0)));
    let format = source.format.clone();
    let [newest, listed, shifted] = [1, 2, 3].map(|age| logger.path(age));
    // The search opens the newest generation first.
    source.format = Arc::new(move |input| {
        if input.path() == newest && listed.exists() {
            fs::rename(&listed, &shifted).unwrap();
        }
        format(input)
    });
    let (rest, _) = read_all(&mut source, positions.last(), 9).await.unwrap();
    assert_eq!(Vec::from_iter(rest.into_iter().map(|line| line.into_value().unwrap())), ["line 1", "line 2"]);
    assert!(logger.path(3).exists());
}

#[tokio::test]
async fn the_archives_of_a_log_that_was_empty_are_found_in_subdirectories() {
    let mut logger = Logger::new(Scheme::DatedArchive);
    let mut stored = None;
    let glob = logger.dir.path().join("*.log");
    logger.write(false);
    assert_eq!(run(source(&glob), &mut stored).await.unwrap(), "line 0");
    logger.rotate(true);
    assert_eq!(run(source(&glob), &mut stored).await.unwrap(), "line 1");
    (0..2).for_each(|_| logger.rotate(true));
    assert_eq!(run(source(&glob), &mut stored).await.unwrap(), "line 2line 3");
}

#[tokio::test]
async fn a_partition_whose_value_ends_like_a_temporary_name_is_read() {
    let dir = TempDir::new().unwrap();
    for name in ["k=wheel.part", "upload.part"] {
        fs::create_dir(dir.path().join(name)).unwrap();
        put(&dir, &format!("{name}/rows"), &format!("{name}\n"));
    }
    assert_eq!(run(source(dir.path()), &mut None).await.unwrap(), "k=wheel.part");
}
