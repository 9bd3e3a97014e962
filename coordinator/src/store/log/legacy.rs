//! Recognizes data directories in a legacy format, which must be converted before use. The release that wrote them is
//! known by its commit, 8c024a7, and used another storage engine.
//!
//! The converter, `ratifyd-migrate`, shares this module. It is not part of the documented API. "Migration" here means
//! that conversion.

use std::path::Path;

use super::directory::STORE;
use crate::store::StoreError;

/// The old storage engine's directory.
pub const ENGINE: &str = "store";
/// The migration's working directory. It exists from the first step to the last.
pub const WORK: &str = "unfinished-migration";
/// Holds the original files after a migration. It is a valid data directory for release 8c024a7.
pub const ORIGINAL: &str = "original-8c024a7";

/// The progress of a data directory's migration from release 8c024a7.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Stage {
    /// There is no old store and no unfinished migration.
    NotLegacy,
    /// The old store is in place, and release 8c024a7 can still serve it.
    Old,
    /// The old store is in [`ORIGINAL`], and the new one is incomplete.
    Archived,
    /// The new store is complete, and [`WORK`] is left over.
    Installed,
}

impl Stage {
    /// Determines the stage from the file names in a data directory.
    ///
    /// # Errors
    /// The directory holds stores of both formats.
    pub fn of(dir: &Path) -> Result<Self, StoreError> {
        let has_old_store = ["version", "keyspaces"].iter().any(|name| dir.join(ENGINE).join(name).exists());
        let has_new_store = dir.join(STORE).is_file();
        let has_work_dir = dir.join(WORK).is_dir();
        match (has_old_store, has_new_store, has_work_dir) {
            (true, true, _) => Err(StoreError::damaged(
                dir.display().to_string(),
                "the directory holds both a store of release 8c024a7 (store/) and a current one (STORE and log/); \
                 keep the one that was served last and move the other out",
            )),
            (true, false, _) => Ok(Self::Old),
            (false, false, true) => Ok(Self::Archived),
            (false, true, true) => Ok(Self::Installed),
            (false, _, false) => Ok(Self::NotLegacy),
        }
    }
}

/// Checks that a directory needs no migration.
///
/// # Errors
/// The error contains the command to run.
pub fn ensure_migrated(dir: &Path) -> Result<(), StoreError> {
    let problem = match Stage::of(dir)? {
        Stage::NotLegacy => return Ok(()),
        Stage::Old => "the store has the older format of release 8c024a7; convert it",
        Stage::Archived | Stage::Installed => "the migration from release 8c024a7 is unfinished; complete it",
    };
    // `Moved` is the error for any directory that must not be served, although this store has not moved.
    let notice = format!("{problem} with `{}`", command(dir));
    Err(StoreError::Moved { path: dir.to_owned(), notice })
}

/// Returns the shell command that migrates a directory.
pub fn command(dir: &Path) -> String {
    let path = dir.display().to_string();
    let is_shell_safe = path.chars().all(|c| c.is_ascii_alphanumeric() || "/._-+".contains(c));
    if is_shell_safe {
        return format!("ratifyd-migrate --data-dir {path}");
    }
    format!("ratifyd-migrate --data-dir '{}'", path.replace('\'', r"'\''"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::store::{EmbeddedOptions, EmbeddedStore};

    #[test]
    fn export_and_import_of_a_legacy_directory_name_the_migration_command() {
        for name in ["store/keyspaces", WORK] {
            let dir = tempfile::tempdir().unwrap();
            std::fs::create_dir_all(dir.path().join(name)).unwrap();
            let to_etcd = EmbeddedStore::open_for_export(dir.path()).unwrap_err();
            let to_dir = EmbeddedStore::open_for_import(EmbeddedOptions::new(dir.path())).unwrap_err();
            for error in [to_etcd, to_dir] {
                assert!(error.to_string().contains(&command(dir.path())), "{error}");
            }
        }
    }

    #[test]
    fn the_command_quotes_the_path_for_the_shell() {
        assert_eq!(command(Path::new("/var/lib/ratified")), "ratifyd-migrate --data-dir /var/lib/ratified");
        assert_eq!(command(Path::new("it's $HOME")), r"ratifyd-migrate --data-dir 'it'\''s $HOME'");
    }
}
