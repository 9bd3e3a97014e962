//! Stores that are moved: a notice in the data directory keeps coordinators out, from before anything is copied there, or from the
//! moment when the store lives elsewhere. Its first line is for people, its last one names the move. Lines
//! between them are ignored, except `version=N`.

use std::{fs, io, path::Path};

use ratified_protocol::LoadNonce;
use uuid::Uuid;

use super::{
    EmbeddedOptions, EmbeddedStore,
    directory::{self, DirContents, LOG, MARK, STORE},
    files::{self, file_error},
    identity::Identity,
    legacy, load,
};
use crate::store::{StoreError, Visit};

/// The store was moved away.
pub(super) const MOVED: &str = "MOVED";
/// A store is being moved here.
pub(super) const IMPORTING: &str = "IMPORTING";
/// The same, before it is there.
pub(super) const IMPORTING_UNFINISHED: &str = "IMPORTING.unfinished";

const UNFINISHED: &str =
    "a move into this directory is unfinished; rerun `ratifyd move --to-dir`, or remove this directory";

/// What keeps coordinators out.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct MigrationNotice {
    /// Why, and what to do.
    pub(crate) text: String,
    /// What the move has drawn.
    pub(crate) nonce: LoadNonce,
}

/// What is in a data directory that a store would be moved to.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum TargetState {
    /// Nothing.
    Empty,
    /// What a move that has not ended has left: what that one has drawn, and of which store it is, if it came so far.
    UnfinishedImport(LoadNonce, Option<Uuid>),
    /// A store.
    Store(Uuid),
}

impl MigrationNotice {
    fn read(path: &Path) -> Result<Option<Self>, StoreError> {
        let content = match files::read_small(path) {
            Err(e) if e.kind() == io::ErrorKind::NotFound => return Ok(None),
            content => content.map_err(file_error("read", path))?,
        };
        let content = String::from_utf8_lossy(&content);
        let version = content.lines().skip(1).find_map(|line| line.strip_prefix("version="));
        if let Some(version) = version.filter(|version| *version != "1") {
            let problem = format!("version {version:?} is not supported (this build reads 1); upgrade ratifyd");
            return Err(StoreError::damaged(path.display().to_string(), problem));
        }
        let mut lines = content.lines();
        let (text, nonce) =
            (lines.next().unwrap_or_default().to_owned(), lines.next_back().and_then(|l| l.parse().ok()));
        let nonce = nonce.ok_or_else(|| {
            StoreError::damaged(path.display().to_string(), "the last line must hold the id of the move; undo any edit")
        })?;
        Ok(Some(Self { text, nonce }))
    }

    fn write(&self, path: &Path) -> Result<(), StoreError> {
        files::write_atomically(path, format!("{}\n{}\n", self.text, self.nonce).as_bytes())
    }
}

/// Refuses a store that must not be served.
pub(super) fn reject_moved_or_importing(dir: &Path) -> Result<(), StoreError> {
    reject_unfinished_import(dir)?;
    match MigrationNotice::read(&dir.join(MOVED))? {
        Some(MigrationNotice { text: notice, .. }) => Err(StoreError::Moved { path: dir.to_owned(), notice }),
        None => Ok(()),
    }
}

/// Refuses a store that may not be whole.
pub(super) fn reject_unfinished_import(dir: &Path) -> Result<(), StoreError> {
    let path = dir.join(IMPORTING);
    match path.try_exists().map_err(file_error("inspect", &path))? {
        true => Err(StoreError::Moved { path: dir.to_owned(), notice: UNFINISHED.to_owned() }),
        false => Ok(()),
    }
}

/// What whoever moves a store does with its directory.
impl EmbeddedStore {
    /// Takes the directory of a store that is to be moved away; gives its notice if it was. Nothing is changed there.
    ///
    /// # Errors
    /// There is none, a coordinator serves it, or it is half moved there itself.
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

    /// Visits everything in the store, in order of keys, as a load would, and changes nothing.
    ///
    /// # Errors
    /// What would keep a coordinator from starting there.
    pub(crate) fn read(&self, visit: &mut Visit<'_>) -> Result<(), StoreError> {
        load::read_only(&self.options.data_dir, visit)
    }

    /// Says for ever that the store lives elsewhere.
    ///
    /// # Errors
    /// Whether it is said is unknown.
    pub(crate) fn mark_moved(&self, notice: &MigrationNotice) -> Result<(), StoreError> {
        self.locked_dir.check_not_replaced()?;
        notice.write(&self.options.data_dir.join(MOVED))
    }

    /// Takes the directory that a store of this name is to be moved to, and tells what is there.
    ///
    /// # Errors
    /// It is somebody else's, or a coordinator serves it.
    pub(crate) fn open_for_import(options: EmbeddedOptions) -> Result<(Self, TargetState), StoreError> {
        let store = Self::lock(options)?;
        let occupant = store.target_state()?;
        Ok((store, occupant))
    }

    /// What is in the directory.
    ///
    /// # Errors
    /// Something is there that no coordinator has left, or something is not there that must be.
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

    /// Makes room for a store that is moved here, in a directory that has none but what an earlier attempt has left. It may be
    /// loaded then, and is empty.
    ///
    /// # Errors
    /// The disk refuses.
    pub(crate) fn begin_import(&self, nonce: LoadNonce) -> Result<(), StoreError> {
        let dir = &self.options.data_dir;
        MigrationNotice { text: UNFINISHED.to_owned(), nonce }.write(&dir.join(IMPORTING))?;
        for name in
            files::list_names(dir)?.into_iter().filter(|name| [STORE, MARK].map(Path::new).contains(&name.as_path()))
        {
            let path = dir.join(name);
            fs::remove_file(&path).map_err(file_error("remove", &path))?;
        }
        let log = dir.join(LOG);
        match fs::remove_dir_all(&log) {
            Err(e) if e.kind() != io::ErrorKind::NotFound => Err(file_error("remove", &log)(e)),
            _ => files::sync_dir(dir),
        }
    }

    /// Lets coordinators serve what was moved here.
    ///
    /// # Errors
    /// Whether they may is unknown.
    pub(crate) fn finish_import(&self) -> Result<(), StoreError> {
        let root = self.locked_dir.root();
        let ended = root.remove(IMPORTING).and_then(|()| root.sync());
        ended.map_err(file_error("remove", &root.path_of(IMPORTING)))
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

    fn refusal(dir: &Path) -> String {
        EmbeddedStore::open(EmbeddedOptions::new(dir)).unwrap_err().to_string()
    }

    fn filled(store: &mut EmbeddedStore, value: u8) {
        store.load(&mut |_, _| Ok(())).unwrap();
        let change = Change { key: vec![1], value: Some(vec![value]) };
        let claim = Claim { loads: 1, nonce: nonce(0) };
        store.write(claim, Batch { number: 1, changes: vec![change], ..Batch::default() }).unwrap();
        store.sync().unwrap();
    }

    fn content(store: &EmbeddedStore) -> BTreeMap<Vec<u8>, Vec<u8>> {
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
    fn what_was_moved_away_is_read_and_never_served_again() {
        let dir = tempfile::tempdir().unwrap();
        let data = dir.path().join("data");
        assert!(EmbeddedStore::open_for_export(&data).unwrap_err().to_string().contains("no store found"));
        assert!(!data.exists());
        filled(&mut EmbeddedStore::open(EmbeddedOptions::new(&data)).unwrap(), 7);
        let (store, notice) = EmbeddedStore::open_for_export(&data).unwrap();
        assert_eq!((notice, content(&store)), (None, BTreeMap::from([(vec![1], vec![7])])));
        let notice = MigrationNotice { text: "It is in etcd.".to_owned(), nonce: nonce(5) };
        store.mark_moved(&notice).unwrap();
        drop(store);
        assert_eq!(refusal(&data), format!("{} must not be served: It is in etcd.", data.display()));
        assert_eq!(EmbeddedStore::open_for_export(&data).unwrap().1, Some(notice));
    }

    #[test]
    fn what_is_moved_here_is_served_once_it_is_whole_and_an_attempt_begins_anew() {
        let dir = tempfile::tempdir().unwrap();
        let data = dir.path().join("data");
        let mut options = EmbeddedOptions::new(&data);
        options.cluster_id = Some(Uuid::from_u128(9));
        let (mut store, occupant) = EmbeddedStore::open_for_import(options.clone()).unwrap();
        assert_eq!(occupant, TargetState::Empty);
        store.begin_import(nonce(1)).unwrap();
        filled(&mut store, 1);
        drop(store);
        assert_eq!(refusal(&data), format!("{} must not be served: {UNFINISHED}", data.display()));
        assert!(EmbeddedStore::read_copy(&data, &mut |_, _| Ok(())).is_err(), "nor is it a copy");

        let (mut store, occupant) = EmbeddedStore::open_for_import(options.clone()).unwrap();
        assert_eq!(occupant, TargetState::UnfinishedImport(nonce(1), Some(Uuid::from_u128(9))));
        store.begin_import(nonce(2)).unwrap();
        filled(&mut store, 2);
        store.finish_import().unwrap();
        drop(store);
        assert_eq!(EmbeddedStore::open_for_import(options).unwrap().1, TargetState::Store(Uuid::from_u128(9)));
        assert_eq!(
            content(&EmbeddedStore::open(EmbeddedOptions::new(&data)).unwrap()),
            BTreeMap::from([(vec![1], vec![2])])
        );
    }
}
