//! The data directory's part in a migration to or from etcd or PostgreSQL (`ratifyd move`).
//!
//! A *notice* is a file that stops coordinators from serving the directory, so that at most one copy of a store is
//! served:
//!
//! - `IMPORTING` exists from before the first record is copied into the directory until the copy is complete.
//! - `MOVED` is written once the store has been migrated elsewhere, and stays.
//!
//! A notice's first line is a message for the operator. Its last line is the migration's random ID (`nonce`). The other
//! copy of the store carries that ID too, so a repeated command can recognize its own work. The lines between them are
//! ignored, except `version=N`.

use std::{fs, io, path::Path};

use ratified_protocol::LoadNonce;
use uuid::Uuid;

use super::{
    EmbeddedOptions, EmbeddedStore,
    directory::{self, DirContents, IMPORTING, LOG, MARK, MOVED, STORE},
    files::{self, file_error},
    identity::Identity,
    legacy, load,
};
use crate::store::{StoreError, Visit};

const UNFINISHED_IMPORT: &str =
    "a move into this directory is unfinished; rerun `ratifyd move --to-dir`, or remove this directory";

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct MigrationNotice {
    /// The reason why the directory must not be served, and the remedy.
    pub(crate) text: String,
    /// The random ID of the migration.
    pub(crate) nonce: LoadNonce,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum TargetState {
    /// No store.
    Empty,
    /// The leftovers of an unfinished migration: its ID, and the store's ID if it got as far as creating the store.
    UnfinishedImport(LoadNonce, Option<Uuid>),
    /// A complete store with this ID.
    Store(Uuid),
}

impl MigrationNotice {
    /// Returns `None` if the file does not exist.
    fn read(path: &Path) -> Result<Option<Self>, StoreError> {
        let content = match files::read_small(path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
            content => content.map_err(file_error("read", path))?,
        };
        let content = String::from_utf8_lossy(&content);
        let version = content.lines().skip(1).find_map(|line| line.strip_prefix("version="));
        if let Some(version) = version.filter(|version| *version != "1") {
            let problem = format!("version {version:?} is not supported (this build reads 1); upgrade ratifyd");
            return Err(StoreError::damaged(path.display().to_string(), problem));
        }
        let mut lines = content.lines();
        let text = lines.next().unwrap_or_default().to_owned();
        let nonce = lines.next_back().and_then(|line| line.parse().ok());
        let nonce = nonce.ok_or_else(|| {
            StoreError::damaged(path.display().to_string(), "the last line must hold the id of the move; undo any edit")
        })?;
        Ok(Some(Self { text, nonce }))
    }

    fn write(&self, path: &Path) -> Result<(), StoreError> {
        files::write_atomically(path, format!("{}\n{}\n", self.text, self.nonce).as_bytes())
    }
}

pub(super) fn reject_moved_or_importing(dir: &Path) -> Result<(), StoreError> {
    reject_unfinished_import(dir)?;
    match MigrationNotice::read(&dir.join(MOVED))? {
        Some(MigrationNotice { text: notice, .. }) => Err(StoreError::Moved { path: dir.to_owned(), notice }),
        None => Ok(()),
    }
}

pub(super) fn reject_unfinished_import(dir: &Path) -> Result<(), StoreError> {
    let path = dir.join(IMPORTING);
    if path.try_exists().map_err(file_error("inspect", &path))? {
        return Err(StoreError::Moved { path: dir.to_owned(), notice: UNFINISHED_IMPORT.to_owned() });
    }
    Ok(())
}

/// The steps of a migration that concern the data directory.
impl EmbeddedStore {
    /// Locks a migration's source directory without modifying the store, and returns its `MOVED` notice, if any. Fails
    /// if there is no store, a coordinator is using it, or a migration into the directory is unfinished.
    pub(crate) fn open_for_export(dir: &Path) -> Result<(Self, Option<MigrationNotice>), StoreError> {
        legacy::ensure_migrated(dir)?;
        let path = dir.join(STORE);
        if !path.try_exists().map_err(file_error("inspect", &path))? {
            return Err(StoreError::damaged(
                dir.display().to_string(),
                "no store found; set data_dir to the store's directory",
            ));
        }
        let store = Self::lock(EmbeddedOptions::new(dir))?;
        reject_unfinished_import(dir)?;
        let notice = MigrationNotice::read(&dir.join(MOVED))?;
        Ok((store, notice))
    }

    /// Visits every record in key order, as a load does, but without modifying the directory.
    pub(crate) fn read(&self, visit: &mut Visit<'_>) -> Result<(), StoreError> {
        load::read_only(&self.options.data_dir, visit)
    }

    /// Writes the `MOVED` notice, which permanently stops coordinators from serving this directory. After an error, the
    /// notice may or may not have been written.
    pub(crate) fn mark_moved(&self, notice: &MigrationNotice) -> Result<(), StoreError> {
        self.locked_dir.check_not_replaced()?;
        notice.write(&self.options.data_dir.join(MOVED))
    }

    /// Locks a migration's target directory. Fails if it holds unrelated files, or a coordinator is using it.
    pub(crate) fn open_for_import(options: EmbeddedOptions) -> Result<(Self, TargetState), StoreError> {
        let store = Self::lock(options)?;
        let target_state = store.target_state()?;
        Ok((store, target_state))
    }

    pub(crate) fn target_state(&self) -> Result<TargetState, StoreError> {
        let dir = &self.options.data_dir;
        if let Some(notice) = MigrationNotice::read(&dir.join(IMPORTING))? {
            let identity = files::read_small(&dir.join(STORE)).ok().and_then(|bytes| Identity::decode(&bytes).ok());
            return Ok(TargetState::UnfinishedImport(notice.nonce, identity.map(|identity| identity.cluster_id)));
        }
        Ok(match directory::inspect(dir)? {
            DirContents::Empty => TargetState::Empty,
            DirContents::Store(identity, _) => TargetState::Store(identity.cluster_id),
        })
    }

    /// Writes the `IMPORTING` notice, and deletes the leftovers of an earlier attempt. A load then creates an empty
    /// store. The caller must have checked that the directory holds no complete store.
    pub(crate) fn begin_import(&self, nonce: LoadNonce) -> Result<(), StoreError> {
        let dir = &self.options.data_dir;
        MigrationNotice { text: UNFINISHED_IMPORT.to_owned(), nonce }.write(&dir.join(IMPORTING))?;
        for name in files::list_names(dir)? {
            if name == Path::new(STORE) || name == Path::new(MARK) {
                let path = dir.join(name);
                fs::remove_file(&path).map_err(file_error("remove", &path))?;
            }
        }
        let log_dir = dir.join(LOG);
        match fs::remove_dir_all(&log_dir) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => Err(file_error("remove", &log_dir)(error)),
            _ => files::sync_dir(dir),
        }
    }

    /// Removes the `IMPORTING` notice, so that the store can be served. After an error, the notice may remain.
    pub(crate) fn finish_import(&self) -> Result<(), StoreError> {
        let root = self.locked_dir.root();
        let removed = root.remove(IMPORTING).and_then(|()| root.sync());
        removed.map_err(file_error("remove", &root.path_of(IMPORTING)))
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;
    use crate::store::{Batch, Change, Claim, Store as _};

    fn nonce(number: u128) -> LoadNonce {
        LoadNonce::new(Uuid::from_u128(number))
    }

    fn open_error(dir: &Path) -> String {
        EmbeddedStore::open(EmbeddedOptions::new(dir)).unwrap_err().to_string()
    }

    /// Loads an empty store, and writes one record with the key `[1]` and the value `[value]`.
    fn load_and_write(store: &mut EmbeddedStore, value: u8) {
        store.load(&mut |_, _| Ok(())).unwrap();
        let change = Change { key: vec![1], value: Some(vec![value]) };
        // The embedded store ignores this fencing token.
        let claim = Claim { load_count: 1, nonce: nonce(0) };
        store.write(claim, Batch { number: 1, changes: vec![change], ..Batch::default() }).unwrap();
        store.sync().unwrap();
    }

    fn read_records(store: &EmbeddedStore) -> BTreeMap<Vec<u8>, Vec<u8>> {
        let mut map = BTreeMap::new();
        store
            .read(&mut |key, value| {
                map.insert(key.to_vec(), value.to_vec());
                Ok(())
            })
            .unwrap();
        map
    }

    #[test]
    fn a_notice_tolerates_added_lines_and_rejects_a_newer_version() {
        let file = tempfile::NamedTempFile::new().unwrap();
        let read = |added: &str| {
            fs::write(&file, format!("moved\n{added}{}\n", nonce(5))).unwrap();
            MigrationNotice::read(file.path())
        };
        for added in ["", "reason=maintenance\n", "version=1\n"] {
            assert_eq!(read(added).unwrap(), Some(MigrationNotice { text: "moved".to_owned(), nonce: nonce(5) }));
        }
        assert!(read("version=2\n").unwrap_err().to_string().contains("version \"2\" is not supported"));
    }

    #[test]
    fn exported_store_can_be_read_but_not_served() {
        let dir = tempfile::tempdir().unwrap();
        let data = dir.path().join("data");
        assert!(EmbeddedStore::open_for_export(&data).unwrap_err().to_string().contains("no store found"));
        assert!(!data.exists());
        load_and_write(&mut EmbeddedStore::open(EmbeddedOptions::new(&data)).unwrap(), 7);
        let (store, notice) = EmbeddedStore::open_for_export(&data).unwrap();
        assert_eq!((notice, read_records(&store)), (None, BTreeMap::from([(vec![1], vec![7])])));
        let notice = MigrationNotice { text: "It is in etcd.".to_owned(), nonce: nonce(5) };
        store.mark_moved(&notice).unwrap();
        drop(store);
        assert_eq!(open_error(&data), format!("{} must not be served: It is in etcd.", data.display()));
        assert_eq!(EmbeddedStore::open_for_export(&data).unwrap().1, Some(notice));
    }

    #[test]
    fn import_is_served_only_when_finished_and_a_retry_starts_over() {
        let dir = tempfile::tempdir().unwrap();
        let data = dir.path().join("data");
        let mut options = EmbeddedOptions::new(&data);
        // The UUID of the store that is being imported. The first attempt stops before `finish_import`.
        options.cluster_id = Some(Uuid::from_u128(9));
        let (mut store, target_state) = EmbeddedStore::open_for_import(options.clone()).unwrap();
        assert_eq!(target_state, TargetState::Empty);
        store.begin_import(nonce(1)).unwrap();
        load_and_write(&mut store, 1);
        drop(store);
        assert_eq!(open_error(&data), format!("{} must not be served: {UNFINISHED_IMPORT}", data.display()));
        assert!(
            EmbeddedStore::read_copy(&data, &mut |_, _| Ok(())).is_err(),
            "an unfinished import must not be readable as a copy"
        );

        let (mut store, target_state) = EmbeddedStore::open_for_import(options.clone()).unwrap();
        assert_eq!(target_state, TargetState::UnfinishedImport(nonce(1), Some(Uuid::from_u128(9))));
        store.begin_import(nonce(2)).unwrap();
        load_and_write(&mut store, 2);
        store.finish_import().unwrap();
        drop(store);
        assert_eq!(EmbeddedStore::open_for_import(options).unwrap().1, TargetState::Store(Uuid::from_u128(9)));
        assert_eq!(
            read_records(&EmbeddedStore::open(EmbeddedOptions::new(&data)).unwrap()),
            BTreeMap::from([(vec![1], vec![2])])
        );
    }
}
