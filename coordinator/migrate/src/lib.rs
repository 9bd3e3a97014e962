//! Converts a coordinator data directory from release 8c024a7 to the current format.
//!
//! The new store is built and verified in a working directory, from a copy of the old one. The old store then moves to
//! an archive, and the new one takes its place, `STORE` last. At most one of the two can be served at any moment. A run
//! that finds no `STORE` converts again from the original files, so it never depends on an interrupted run's output.
//!
//! The old store is verified against its checksums and `MARK`. The new store's records are compared with it byte for byte.

mod files;
mod old;
mod report;

use std::{
    fs,
    path::{Path, PathBuf},
};

use ratified_coordinator::{
    backup::import_legacy,
    store::{
        StoreError,
        log::legacy::{ENGINE, ORIGINAL, Stage, WORK},
    },
};

use crate::files::{LOCK, Lock, file_error};
pub use crate::report::{MigrateError, Outcome, Step};

const LOG: &str = "log";
const MARK: &str = "MARK";
const STORE: &str = "STORE";
/// Directories that release 8c024a7 leaves after an interrupted start.
const LEFTOVERS: [&str; 3] = ["journal-aside", "journal-aside.unfinished", "store-unfinished"];

/// Migrates `dir`, or completes an interrupted migration. Does nothing if the directory has the current format.
///
/// # Errors
/// See [`MigrateError`]. The call can be repeated after any error or crash.
pub fn migrate(dir: &Path, progress: &mut dyn FnMut(Step)) -> Result<Outcome, MigrateError> {
    if dir.is_dir() {
        // Report a permission error instead of a missing store.
        fs::read_dir(dir).map_err(file_error("list", dir))?;
    }
    // Checked before locking, so that a wrong path does not get a lock file.
    if Stage::of(dir)? == Stage::NotLegacy && !dir.join(STORE).is_file() {
        return Err(MigrateError::NoStore(dir.to_owned()));
    }
    let _lock = Lock::take(dir)?;
    let mut migration = Migration { dir, work: dir.join(WORK), original: dir.join(ORIGINAL), progress };
    let stage = Stage::of(dir)?;
    if stage != Stage::Old && migration.original.join(LOCK).exists() {
        return Err(MigrateError::OriginalReopened(migration.original));
    }
    match stage {
        Stage::NotLegacy => return Ok(Outcome::AlreadyCurrent),
        Stage::Old => {
            migration.check_names()?;
            // Free the disk space on failure: the old release may need it to restart.
            let converted = migration.convert(dir).inspect_err(|_| drop(files::remove_dir(&migration.work)))?;
            migration.archive()?;
            migration.install(&converted)?;
        }
        Stage::Archived => {
            let converted = migration.convert(&dir.join(ORIGINAL))?;
            migration.install(&converted)?;
        }
        Stage::Installed => {}
    }
    (migration.progress)(Step::CleanUp);
    files::sync(dir)?;
    files::remove_dir(&migration.work)?;
    files::sync(dir)?;
    Ok(Outcome::Migrated)
}

struct Migration<'a> {
    dir: &'a Path,
    work: PathBuf,
    original: PathBuf,
    progress: &'a mut dyn FnMut(Step),
}

impl Migration<'_> {
    /// The old release tolerated unrelated files in its directory. None of them may be replaced.
    fn check_names(&self) -> Result<(), MigrateError> {
        let engine = self.dir.join(ENGINE);
        if engine.read_link().is_ok_and(|target| target.is_relative()) {
            return Err(MigrateError::RelativeLink(engine));
        }
        let needed = [self.dir.join(LOG), self.original.join(ENGINE), self.original.join(LOCK)];
        let taken = needed.into_iter().find(|path| path.symlink_metadata().is_ok());
        taken.map_or(Ok(()), |path| Err(MigrateError::Occupied(path)))
    }

    /// Builds the new store from the old data directory `source`, and returns its path.
    fn convert(&mut self, source: &Path) -> Result<PathBuf, MigrateError> {
        let (copy, converted) = (self.work.join("old"), self.work.join("new"));
        files::create_dir(&self.work)?;
        (self.progress)(Step::Copy);
        files::remove_dir(&copy)?;
        files::remove_dir(&converted)?;
        let records = old::read(source, &copy, self.progress)?;
        if records.is_empty() {
            return Err(MigrateError::Empty(source.to_owned()));
        }
        files::remove_dir(&copy)?;
        let total = records.len() as u64;
        (self.progress)(Step::Write { done: 0, total });
        import_legacy(records, &converted, &mut |done| (self.progress)(Step::Write { done, total }))?;
        files::sync(&converted.join(MARK))?;
        files::copy_owner(&source.join(ENGINE), &converted)?;
        (self.progress)(Step::Write { done: total, total });
        Ok(converted)
    }

    fn archive(&mut self) -> Result<(), StoreError> {
        let (mark, engine) = (self.dir.join(MARK), self.dir.join(ENGINE));
        files::create_dir(&self.original)?;
        (self.progress)(Step::Archive(MARK));
        // MARK stays in place and must not be empty. Otherwise the old release would create an empty store here.
        if !mark.metadata().is_ok_and(|found| found.len() > 0) {
            fs::write(&mark, "unknown").map_err(file_error("write", &mark))?;
            files::copy_owner(&engine, &mark)?;
        }
        files::sync(&mark)?;
        files::sync(self.dir)?;
        let saved = self.original.join(MARK);
        fs::copy(&mark, &saved).map_err(file_error("write", &saved))?;
        files::sync(&saved)?;
        files::sync(&self.original)?;
        files::copy_owner(&engine, &self.original)?;
        (self.progress)(Step::Archive(ENGINE));
        files::move_entry(ENGINE, self.dir, &self.original)
    }

    fn install(&mut self, converted: &Path) -> Result<(), StoreError> {
        for name in LEFTOVERS.into_iter().filter(|name| self.dir.join(name).exists()) {
            (self.progress)(Step::Archive(name));
            files::move_entry(name, self.dir, &self.original)?;
        }
        // An interrupted run may have installed a log. Without STORE it was never served.
        files::remove_dir(&self.dir.join(LOG))?;
        for name in [LOG, MARK, STORE] {
            (self.progress)(Step::Install(name));
            files::move_entry(name, converted, self.dir)?;
        }
        Ok(())
    }
}
