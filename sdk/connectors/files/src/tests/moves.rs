//! Files that are renamed or compressed while a directory source lists, compares or opens them.

use std::{
    path::Path,
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering::Relaxed},
    },
    time::Duration,
};

use ratified_runtime::job::encode_position;

use super::{
    directories::{following, put, run, source, steps},
    rotation::gzip,
    *,
};
use crate::{
    bytes::input::Input,
    records::decode::{Decode, Decoder, Demand, Reader},
};

const DATED: &str = "app-2026-03-04-1.log";

type Change = fn(&Path);

fn rename(dir: &Path, from: &str, to: &str) {
    fs::rename(dir.join(from), dir.join(to)).unwrap();
}

fn compress(dir: &Path, name: &str) {
    gzip(&dir.join(name));
    fs::remove_file(dir.join(name)).unwrap();
}

/// Reads so many lines of `app.log`, and makes one change. The next run meets the other change at each call of its
/// filter in turn, which precedes each look at a file.
async fn is_exact_whenever(lines_read: usize, before_run: Change, during_run: Change) {
    for due_call in 0.. {
        let dir = TempDir::new().unwrap();
        put(&dir, "app.log", "a\nb\n");
        put(&dir, "other", "");
        let mut first = following(dir.path()).await;
        let after_line = steps(&mut first).await.remove(0).1;
        let mut stored = encode_position(&if lines_read == 1 { after_line } else { first.position() }).ok();
        before_run(dir.path());
        let calls = Arc::new(AtomicUsize::new(0));
        let root = dir.path().to_owned();
        let counter = calls.clone();
        let disturbed = source(dir.path()).filter(move |_| {
            if counter.fetch_add(1, Relaxed) == due_call {
                during_run(&root);
            }
            true
        });
        let rest = [run(disturbed, &mut stored).await, run(source(dir.path()), &mut stored).await];
        let rest: Result<String, _> = rest.into_iter().collect();
        assert_eq!(rest.as_deref(), Ok(&"ab"[lines_read..]), "call {due_call}");
        if calls.load(Relaxed) <= due_call {
            assert!(due_call > 0);
            return;
        }
    }
}

#[tokio::test]
async fn a_rotated_file_may_be_renamed_again_at_any_time() {
    for lines_read in [1, 2] {
        is_exact_whenever(
            lines_read,
            |dir| rename(dir, "app.log", "app.log.1"),
            |dir| rename(dir, "app.log.1", "app.log.2"),
        )
        .await;
    }
}

#[tokio::test]
async fn a_rotated_file_may_be_compressed_at_any_time() {
    for lines_read in [1, 2] {
        is_exact_whenever(lines_read, |dir| rename(dir, "app.log", DATED), |dir| compress(dir, DATED)).await;
    }
}

#[tokio::test]
async fn a_compression_may_end_at_any_time() {
    let rotate: Change = |dir| {
        rename(dir, "app.log", DATED);
        gzip(&dir.join(DATED));
    };
    for lines_read in [1, 2] {
        is_exact_whenever(
            lines_read,
            |dir| gzip(&dir.join("app.log")),
            |dir| fs::remove_file(dir.join("app.log")).unwrap(),
        )
        .await;
        is_exact_whenever(lines_read, rotate, |dir| fs::remove_file(dir.join(DATED)).unwrap()).await;
    }
}

#[tokio::test]
async fn an_archive_may_be_renamed_at_any_time() {
    let rotate: Change = |dir| {
        rename(dir, "app.log", "app.log.1");
        compress(dir, "app.log.1");
    };
    for lines_read in [1, 2] {
        is_exact_whenever(lines_read, rotate, |dir| rename(dir, "app.log.1.gz", "app.log.2.gz")).await;
    }
}

/// The source spends most of each listing on the comparison, so that is where the removal usually falls. The delays
/// only vary that moment, and the assertions hold for any.
#[tokio::test(flavor = "multi_thread")]
async fn an_archive_is_not_read_again_if_its_original_is_removed_during_their_comparison() {
    for delay_ms in [20, 35, 50] {
        let (dir, path) = file(format!("{}\n", "x".repeat(99_999)).repeat(20));
        let mut live = following(dir.path()).await;
        // A slow read may be idle.
        assert_eq!(steps(&mut live).await.len() + steps(&mut live).await.len(), 20);
        gzip(&path);
        let removal = std::thread::spawn(move || {
            std::thread::sleep(Duration::from_millis(delay_ms));
            fs::remove_file(path).unwrap();
        });
        while !removal.is_finished() {
            assert!(matches!(live.read(1).await.unwrap(), Read::Idle));
        }
        assert_eq!(steps(&mut live).await.len(), 0);
    }
}

/// Compresses a plain file directly before its first read.
struct Compressing(Decoder<String>);

impl Reader for Compressing {
    fn input(&mut self) -> &mut Input {
        self.0.input()
    }
}

impl Decode<String> for Compressing {
    fn decode(&mut self, demand: Demand<'_, String>, out: &mut Vec<FileRecord<String>>) -> Result<(), FileSourceError> {
        let path = self.input().path().to_owned();
        if path.ends_with("input") {
            compress(path.parent().unwrap(), "input");
        }
        self.0.decode(demand, out)
    }
}

#[tokio::test]
async fn a_file_that_is_compressed_between_its_opening_and_its_first_read_is_read_once() {
    let text = "x".repeat(99_999);
    let (dir, _) = file(format!("{text}\n").repeat(3));
    let mut files = FileSource::from(LineSource::new(dir.path()));
    let format = files.format.clone();
    files.format = Arc::new(move |input| Ok(Box::new(Compressing(format(input)?))));
    let read = run(DirectorySource::new(files).settle_time(Duration::ZERO), &mut None).await.unwrap();
    assert_eq!(read.len(), 3 * text.len());
}
