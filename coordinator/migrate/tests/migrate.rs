//! Migrates a fixture: the data directory that a coordinator of release 8c024a7 left when it was killed.
//!
//! The old store is the fjall database in `store/`. The migration archives it in `original-8c024a7/`. The file `STORE`
//! marks a complete store of the current format, and `MARK` records how much data was synced.
#![allow(clippy::unwrap_used, clippy::indexing_slicing, reason = "a failure here is a failed test")]

use std::{
    collections::BTreeMap,
    env,
    fs::{self, File},
    os::unix::{fs::MetadataExt as _, process::ExitStatusExt as _},
    path::{Path, PathBuf},
    process::{Command, Stdio},
};

use ratified_coordinator::{
    backup,
    spi::{
        check_store,
        store::{EmbeddedOptions, EmbeddedStore, Store as _},
    },
};
use rustix::process::{Signal, geteuid, getpid, kill_process};
use tempfile::TempDir;
use walkdir::WalkDir;

type Records = BTreeMap<Vec<u8>, Vec<u8>>;

fn unpack_fixture() -> TempDir {
    let dir = TempDir::new().unwrap();
    let fixture = concat!(env!("CARGO_MANIFEST_DIR"), "/../../tests/compat/fixtures/8c024a7/local.tar.gz");
    let arguments = ["--no-same-owner", "--strip-components=2", "-xzf", fixture, "./data"];
    assert!(Command::new("tar").args(arguments).current_dir(&dir).status().unwrap().success());
    dir
}

/// Runs `ratifyd-migrate`, and checks its exit code and that its output contains `text`.
#[track_caller]
fn run_migrate(dir: &Path, code: i32, text: &str) {
    let program = env::current_exe().unwrap().parent().unwrap().with_file_name("ratifyd-migrate");
    let output = Command::new(program).arg("--data-dir").arg(dir).output().unwrap();
    let printed = String::from_utf8([output.stdout, output.stderr].concat()).unwrap();
    assert!(output.status.code() == Some(code) && printed.contains(text), "{}: {printed}", output.status);
}

/// Returns the CRC-32 of each file under `dir` except the lock file, by relative path.
fn checksums(dir: &Path) -> BTreeMap<PathBuf, u32> {
    let files = WalkDir::new(dir).into_iter().map(|entry| entry.unwrap().into_path()).filter(|path| path.is_file());
    let files = files.filter(|path| *path != dir.join("LOCK"));
    files.map(|path| (path.strip_prefix(dir).unwrap().to_owned(), crc32fast::hash(&fs::read(path).unwrap()))).collect()
}

/// Reads the fixture's records with fjall, without the migration's code. Omits the batch number, which is rewritten.
fn old_records() -> Records {
    let dir = unpack_fixture();
    let database = fjall::Database::builder(dir.path().join("store")).open().unwrap();
    let keyspace = database.keyspace("ratified", fjall::KeyspaceCreateOptions::default).unwrap();
    let entries = keyspace.iter().map(|entry| entry.into_inner().unwrap());
    let mut records: Records = entries.map(|(key, value)| (key.to_vec(), value.to_vec())).collect();
    records.remove(b"\x01batch".as_slice()).unwrap();
    records
}

/// Reads a migrated store's records. Omits the batch number and the load history, which the migration writes itself.
fn new_records(dir: &Path) -> Records {
    let mut records = Records::new();
    let mut store = EmbeddedStore::open(EmbeddedOptions::new(dir)).unwrap();
    let mut visit = |key: &[u8], value: &[u8]| {
        records.insert(key.to_vec(), value.to_vec());
        Ok(())
    };
    store.load(&mut visit).unwrap();
    records.retain(|key, _| key != b"\x01batch" && key != b"\x01history");
    records
}

fn edit_file(path: &Path, change: impl FnOnce(&mut Vec<u8>)) {
    let mut bytes = fs::read(path).unwrap();
    change(&mut bytes);
    fs::write(path, bytes).unwrap();
}

/// Checks that opening, checking and restoring all reject the directory, with an error that names the command to run.
fn assert_needs_migration(dir: &Path) {
    let elsewhere = TempDir::new().unwrap();
    let errors = [
        EmbeddedStore::open(EmbeddedOptions::new(dir)).unwrap_err().to_string(),
        check_store(dir).unwrap_err().to_string(),
        backup::restore(dir, elsewhere.path()).unwrap_err().to_string(),
        backup::restore(elsewhere.path(), dir).unwrap_err().to_string(),
    ];
    for error in errors {
        assert!(error.contains("ratifyd-migrate --data-dir"), "{error}");
    }
}

/// Migrates in a child process that is killed before the given step. Returns false if there are fewer steps.
fn kill_at_step(dir: &Path, step: usize) -> bool {
    let mut child = Command::new(env::current_exe().unwrap());
    child.args(["--exact", "a_kill_at_any_step_loses_no_record_and_no_original_file"]).stdout(Stdio::null());
    let status = child.env("KILL_AT_STEP", step.to_string()).current_dir(dir).status().unwrap();
    assert!(status.success() || status.signal() == Some(9), "{status}");
    !status.success()
}

#[test]
fn a_kill_at_any_step_loses_no_record_and_no_original_file() {
    if let Ok(step) = env::var("KILL_AT_STEP") {
        // This is the child process that `kill_at_step` started.
        let mut earlier_steps = 0..step.parse::<usize>().unwrap();
        let mut kill_when_due = |_| {
            // Once the earlier steps have passed, this loop never ends, so the step cannot start before the kill.
            while earlier_steps.next().is_none() {
                kill_process(getpid(), Signal::KILL).unwrap();
            }
        };
        ratifyd_migrate::migrate(Path::new("."), &mut kill_when_due).unwrap();
        return;
    }
    let expected = old_records();
    for step in 0.. {
        let dir = unpack_fixture();
        let dir = dir.path();
        fs::create_dir(dir.join("journal-aside")).unwrap();
        fs::write(dir.join("journal-aside/0.jnl"), "left by an interrupted start").unwrap();
        let originals = checksums(dir);
        fs::create_dir(dir.join("lost+found")).unwrap();
        if !kill_at_step(dir, step) {
            assert_eq!(step, 12);
            break;
        }
        assert_needs_migration(dir);
        // With an empty MARK and no store/, the old release would start over.
        assert_ne!(fs::read(dir.join("MARK")).unwrap(), b"");
        // Kill the second run too, unless it finishes first.
        if kill_at_step(dir, step / 2) {
            run_migrate(dir, 0, "migrated");
        }
        assert!(new_records(dir) == expected, "step {step}");
        assert_eq!(checksums(&dir.join("original-8c024a7")), originals, "step {step}");
        assert!(dir.join("lost+found").is_dir());
    }
}

#[test]
fn a_rerun_never_replaces_a_migrated_store_with_the_archived_one() {
    let dir = unpack_fixture();
    let dir = dir.path();
    assert_needs_migration(dir);
    run_migrate(dir, 0, "migrated");
    let before = checksums(dir);
    run_migrate(dir, 0, "nothing was changed");
    fs::rename(dir.join("STORE"), dir.join("mislaid")).unwrap();
    run_migrate(dir, 1, "no store found");
    fs::rename(dir.join("mislaid"), dir.join("STORE")).unwrap();
    assert_eq!(checksums(dir), before);
}

#[test]
fn a_rollback_that_left_the_converted_store_in_place_is_reported() {
    let dir = unpack_fixture();
    let dir = dir.path();
    let original = dir.join("original-8c024a7");
    run_migrate(dir, 0, "migrated");
    // The old release creates this file when it opens the archive.
    fs::write(original.join("LOCK"), "").unwrap();
    run_migrate(dir, 1, "may hold newer outcomes");
    fs::rename(original.join("store"), dir.join("store")).unwrap();
    run_migrate(dir, 1, "holds both");
    assert!(EmbeddedStore::open(EmbeddedOptions::new(dir)).unwrap_err().to_string().contains("holds both"));
}

#[test]
fn a_directory_in_use_or_without_a_store_is_rejected() {
    let dir = unpack_fixture();
    let lock = File::open(dir.path().join("LOCK")).unwrap();
    lock.lock().unwrap();
    run_migrate(dir.path(), 1, "is in use");
    let empty = TempDir::new().unwrap();
    run_migrate(empty.path(), 1, "no store found");
    run_migrate(&empty.path().join("missing"), 1, "no store found");
    assert_eq!(fs::read_dir(&empty).unwrap().count(), 0);
}

#[test]
fn damage_and_name_conflicts_are_rejected_and_nothing_changes() {
    type Damage = fn(&Path);
    // Each case has a path in the data directory, the change to it, and a part of the expected error.
    let cases: [(&str, Damage, &str); 7] = [
        ("store/1.jnl", |path| edit_file(path, |bytes| bytes[5000] ^= 1), "record is corrupt"),
        ("store/1.jnl", |path| edit_file(path, |bytes| bytes[7] ^= 1), "sequence number"),
        ("store/1.jnl", |path| edit_file(path, |bytes| bytes.truncate(5000)), "acknowledged data is missing"),
        ("store/keyspaces/1/current", |path| edit_file(path, |bytes| bytes[9] ^= 1), "checksum does not match"),
        ("store/keyspaces/1/tables/1", |path| edit_file(path, |bytes| bytes[100] ^= 1), "undamaged copy"),
        ("store/keyspaces/0", |path| fs::remove_dir_all(path).unwrap(), "is missing"),
        ("log", |path| fs::write(path, "an operator's file").unwrap(), "already exists"),
    ];
    for (file, damage, text) in cases {
        let dir = unpack_fixture();
        damage(&dir.path().join(file));
        let before = checksums(dir.path());
        run_migrate(dir.path(), 1, text);
        assert_eq!(checksums(dir.path()), before, "{text}");
    }
}

#[test]
fn a_torn_tail_and_a_missing_mark_are_tolerated() {
    let dir = unpack_fixture();
    // Append the first bytes of a batch, as a crash during a write would.
    edit_file(&dir.path().join("store/1.jnl"), |bytes| bytes.extend_from_within(..30));
    fs::remove_file(dir.path().join("MARK")).unwrap();
    run_migrate(dir.path(), 0, "warning: MARK");
    assert!(new_records(dir.path()) == old_records());
}

#[test]
fn the_new_store_belongs_to_the_owner_of_the_old_one() {
    let dir = unpack_fixture();
    // Only root can give the files to another user.
    let owner = if geteuid().is_root() { 65_534 } else { geteuid().as_raw() };
    let paths = || WalkDir::new(&dir).into_iter().map(|entry| entry.unwrap().into_path());
    for path in paths() {
        std::os::unix::fs::chown(path, Some(owner), None).unwrap();
    }
    run_migrate(dir.path(), 0, "migrated");
    for path in paths() {
        assert_eq!(path.metadata().unwrap().uid(), owner, "{}", path.display());
    }
}
