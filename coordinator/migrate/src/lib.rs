//! Converts a coordinator data directory from release 8c024a7 to the current format.
//!
//! Release 8c024a7 keeps its records in `store/`, a database of the LSM engine fjall. The current format keeps them in
//! `log/`, and has a file `STORE` that marks a complete store. Both have a file `MARK`, which records how much data was
//! synced, so that a truncated store can be detected.
//!
//! [`migrate`] takes these steps:
//!
//! 1. Lock the data directory, so that no coordinator uses it (`files.rs`).
//! 2. Read a copy of the old store, and verify it against its checksums and `MARK` (`old/`).
//! 3. Write the new store in a working directory, and compare its records with the old ones byte for byte.
//! 4. Archive: move the old store to the subdirectory `original-8c024a7`.
//! 5. Install: move the new store into the data directory, `STORE` last.
//! 6. Remove the working directory.
//!
//! At most one of the two stores can be served at any moment. A run that finds no `STORE` converts again from the
//! original files, so it never depends on an interrupted run's output.

mod files;
mod old;
mod report;

use std::{
    fs,
    path::{Path, PathBuf},
};

use ratified_coordinator::spi::{
    import_legacy,
    store::{
        StoreError,
        legacy::{ENGINE, ORIGINAL, Stage, WORK},
    },
};

use crate::files::{LOCK, Lock, file_error};
pub use crate::report::{MigrateError, Outcome, Step};

/// The new store's directory of log files.
const LOG: &str = "log";
/// The file that records how much of the store was synced. Both formats use this name.
const MARK: &str = "MARK";
/// The file that marks a complete store of the current format.
const STORE: &str = "STORE";
/// Directories that release 8c024a7 leaves after an interrupted start.
const LEFTOVER_DIRS: [&str; 3] = ["journal-aside", "journal-aside.unfinished", "store-unfinished"];

/// Migrates `dir`, or completes an interrupted migration. Does nothing if the directory has the current format.
/// `progress` is called with each [`Step`].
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
    let _lock = Lock::acquire(dir)?;
    let mut migration = Migration { dir, work_dir: dir.join(WORK), archive_dir: dir.join(ORIGINAL), progress };
    // Read the stage again, because another run may have advanced it before this one got the lock.
    let stage = Stage::of(dir)?;
    // The migration puts no lock file in the archive, so a lock file there means that a coordinator has opened it.
    if stage != Stage::Old && migration.archive_dir.join(LOCK).exists() {
        return Err(MigrateError::OriginalReopened(migration.archive_dir));
    }
    match stage {
        Stage::NotLegacy => return Ok(Outcome::AlreadyCurrent),
        Stage::Old => {
            migration.check_paths()?;
            let converted = migration.convert(dir).inspect_err(|_| {
                // Free the disk space: the old release may need it to restart.
                let _ = files::remove_dir(&migration.work_dir);
            })?;
            migration.archive()?;
            migration.install(&converted)?;
        }
        // An earlier run stopped after step 4.
        Stage::Archived => {
            let converted = migration.convert(&dir.join(ORIGINAL))?;
            migration.install(&converted)?;
        }
        // An earlier run stopped after step 5.
        Stage::Installed => {}
    }
    (migration.progress)(Step::CleanUp);
    files::sync(dir)?;
    files::remove_dir(&migration.work_dir)?;
    files::sync(dir)?;
    Ok(Outcome::Migrated)
}

/// One run of the migration, which holds the lock on the data directory.
struct Migration<'a> {
    dir: &'a Path,
    /// Holds the copy of the old store and the unfinished new store.
    work_dir: PathBuf,
    /// Receives the original files.
    archive_dir: PathBuf,
    progress: &'a mut dyn FnMut(Step),
}

impl Migration<'_> {
    /// Checks that the migration would neither break a link to the old store nor overwrite a file. The old release
    /// tolerated unrelated files in its directory, so a name that the migration needs may be in use.
    fn check_paths(&self) -> Result<(), MigrateError> {
        let engine = self.dir.join(ENGINE);
        if engine.read_link().is_ok_and(|target| target.is_relative()) {
            return Err(MigrateError::RelativeLink(engine));
        }
        let needed = [self.dir.join(LOG), self.archive_dir.join(ENGINE), self.archive_dir.join(LOCK)];
        match needed.into_iter().find(|path| path.symlink_metadata().is_ok()) {
            Some(occupied) => Err(MigrateError::Occupied(occupied)),
            None => Ok(()),
        }
    }

    /// Steps 2 and 3: builds the new store from the old data directory `source`, and returns the new store's path.
    fn convert(&mut self, source: &Path) -> Result<PathBuf, MigrateError> {
        let copy = self.work_dir.join("old");
        let converted = self.work_dir.join("new");
        files::create_dir(&self.work_dir)?;
        (self.progress)(Step::Copy);
        // Discard the output of an interrupted run.
        files::remove_dir(&copy)?;
        files::remove_dir(&converted)?;
        let records = old::read_records(source, &copy, self.progress)?;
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

    /// Step 4: copies `MARK` to the archive, and then moves the old store there.
    fn archive(&mut self) -> Result<(), StoreError> {
        let mark = self.dir.join(MARK);
        let engine = self.dir.join(ENGINE);
        files::create_dir(&self.archive_dir)?;
        (self.progress)(Step::Archive(MARK));
        // MARK stays in place and must not be empty. Otherwise the old release would create an empty store here.
        let has_mark = mark.metadata().is_ok_and(|metadata| metadata.len() > 0);
        if !has_mark {
            fs::write(&mark, "unknown").map_err(file_error("write", &mark))?;
            files::copy_owner(&engine, &mark)?;
        }
        files::sync(&mark)?;
        files::sync(self.dir)?;
        let archived_mark = self.archive_dir.join(MARK);
        fs::copy(&mark, &archived_mark).map_err(file_error("write", &archived_mark))?;
        files::sync(&archived_mark)?;
        files::sync(&self.archive_dir)?;
        files::copy_owner(&engine, &self.archive_dir)?;
        (self.progress)(Step::Archive(ENGINE));
        files::move_entry(ENGINE, self.dir, &self.archive_dir)
    }

    /// Step 5: moves the new store from `converted` into the data directory. `STORE` goes last, and completes it.
    fn install(&mut self, converted: &Path) -> Result<(), StoreError> {
        for name in LEFTOVER_DIRS.into_iter().filter(|name| self.dir.join(name).exists()) {
            (self.progress)(Step::Archive(name));
            files::move_entry(name, self.dir, &self.archive_dir)?;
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
