//! Staged rows in files: `<directory>/<owner>/<txnId>`.

use std::{
    fs::{self, File},
    io::{self, Read as _, Write as _},
    path::{Path, PathBuf},
    sync::Arc,
};

use ratified_runtime::{
    SinkError, TxnId,
    author::{at, blocking, sync_dir},
};

use super::{markers::Owner, reader::Stop};

const READ_BYTES: usize = 256 * 1024;

/// The file of a transaction. An owner's `/` makes a folder in a folder.
pub(super) fn path(root: &Path, owner: &Owner, txn_id: TxnId) -> PathBuf {
    root.join(owner.as_str()).join(txn_id.to_string())
}

/// A file that takes rows.
#[derive(Debug)]
pub(super) struct Spool {
    path: PathBuf,
    root: PathBuf,
    file: Arc<File>,
}

impl Spool {
    /// An empty file; one that an earlier attempt has left is emptied.
    pub(super) async fn begin(root: &Path, path: PathBuf) -> Result<Self, SinkError> {
        let root = root.to_owned();
        blocking(move || {
            let folder = path.parent().unwrap_or(&root);
            fs::create_dir_all(folder).map_err(at("create", folder))?;
            let file = File::create(&path).map_err(at("create", &path))?;
            Ok(Self { path, root, file: Arc::new(file) })
        })
        .await
    }

    /// Appends rows, and returns their buffer empty.
    pub(super) async fn write(&self, mut rows: Vec<u8>) -> Result<Vec<u8>, SinkError> {
        let (file, path) = (self.file.clone(), self.path.clone());
        blocking(move || {
            (&*file).write_all(&rows).map_err(at("write", &path))?;
            rows.clear();
            Ok(rows)
        })
        .await
    }

    /// Makes it last: the file, and every folder up to the root, whoever has made them.
    pub(super) async fn seal(&self) -> Result<String, SinkError> {
        let (file, path, root) = (self.file.clone(), self.path.clone(), self.root.clone());
        blocking(move || {
            file.sync_all().map_err(at("sync", &path))?;
            for folder in path.ancestors().skip(1).take_while(|folder| folder.starts_with(&root)) {
                sync_dir(folder)?;
            }
            // The root is Unicode, as the builder has seen, and so are the names below it.
            Ok(path.to_string_lossy().into_owned())
        })
        .await
    }
}

/// Gives `each` what a file holds, piece by piece. Blocks.
pub(super) fn read(path: &Path, mut each: impl FnMut(&[u8]) -> Result<(), Stop>) -> Result<(), Stop> {
    let failed = |error| Stop::Failed(at("read", path)(error).into());
    let mut file = match File::open(path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => {
            return Err(Stop::Gone(format!("{} does not exist", path.display())));
        }
        file => file.map_err(failed)?,
    };
    let mut piece = vec![0; READ_BYTES];
    loop {
        match file.read(&mut piece) {
            Ok(0) => return Ok(()),
            Ok(read) => each(piece.get(..read).unwrap_or_default())?,
            Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
            Err(error) => return Err(failed(error)),
        }
    }
}

/// Removes a file, if it is there. Blocks.
pub(super) fn remove(path: &Path) -> Result<(), SinkError> {
    match fs::remove_file(path) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => Err(at("remove", path)(error).into()),
        _ => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn rows_are_read_back_until_their_file_is_removed() {
        let dir = tempfile::tempdir().unwrap();
        let id = "0190f2c4-7a61-7c3e-9d0a-0d0f6b1c2e3f";
        let owner = Owner::new(&"shop.sink.0".parse().unwrap(), "sums");
        let path = path(dir.path(), &owner, id.parse().unwrap());
        assert_eq!(path, dir.path().join("shop.sink.0/sums").join(id));
        for _ in 0..2 {
            let spool = Spool::begin(dir.path(), path.clone()).await.unwrap();
            spool.write(vec![1; READ_BYTES]).await.unwrap();
            spool.write(vec![2]).await.unwrap();
            assert_eq!(spool.seal().await.unwrap(), path.to_str().unwrap());
        }
        let mut found = Vec::new();
        let each = |piece: &[u8]| {
            found.push((piece.len(), piece[0]));
            Ok(())
        };
        read(&path, each).unwrap();
        assert_eq!(found, [(READ_BYTES, 1), (1, 2)]);
        (0..2).for_each(|_| remove(&path).unwrap());
        let Err(Stop::Gone(why)) = read(&path, |_| Ok(())) else { panic!("it is there") };
        assert_eq!(why, format!("{} does not exist", path.display()));
    }
}
