//! One transaction's bytes in a file.

use std::{
    fs::{self, File},
    io::Write as _,
    path::{Path, PathBuf},
    sync::Arc,
};

use crate::{
    connector::author::{at, blocking, check_local, create_private_dir, sync_dir},
    disk::if_found,
    error::SinkError,
};

/// An append-only file that stages one transaction. The sink chooses its path and the format of its bytes.
#[derive(Debug)]
pub struct SpoolFile {
    path: PathBuf,
    /// The highest directory that `seal` syncs.
    top: PathBuf,
    file: Arc<File>,
}

impl SpoolFile {
    /// Creates or truncates the file at `path`, which is below `root`, and creates its directories. Only the
    /// owner can enter a new directory of the file.
    ///
    /// # Errors
    /// The file or a directory cannot be created.
    pub async fn create(root: &Path, path: PathBuf) -> Result<Self, SinkError> {
        let root = root.to_owned();
        blocking(move || {
            check_local(&root).map_err(at("create", &root)).map_err(SinkError::unusable)?;
            let root = std::path::absolute(&root).map_err(at("resolve", &root))?;
            let top = root.ancestors().find(|directory| directory.exists()).unwrap_or(&root).to_owned();
            let directory = path.parent().unwrap_or(&root);
            create_private_dir(directory).map_err(at("create", directory))?;
            let file = File::create(&path).map_err(at("create", &path))?;
            Ok(Self { path, top, file: Arc::new(file) })
        })
        .await
    }

    /// The path that was passed to `create`.
    pub fn path(&self) -> &Path {
        &self.path
    }

    /// Appends the bytes, and returns their buffer empty.
    ///
    /// # Errors
    /// The write failed. Abort the transaction.
    pub async fn write(&self, mut bytes: Vec<u8>) -> Result<Vec<u8>, SinkError> {
        let file = self.file.clone();
        let path = self.path.clone();
        blocking(move || {
            (&*file).write_all(&bytes).map_err(at("write", &path))?;
            bytes.clear();
            Ok(bytes)
        })
        .await
    }

    /// Makes the file durable, and every directory up to the root, whichever process created them.
    ///
    /// # Errors
    /// A sync failed. Abort the transaction, because a second sync would prove nothing.
    pub async fn seal(&self) -> Result<(), SinkError> {
        let file = self.file.clone();
        let path = self.path.clone();
        let top = self.top.clone();
        blocking(move || {
            file.sync_all().map_err(at("sync", &path))?;
            let path = std::path::absolute(&path).map_err(at("resolve", &path))?;
            Ok(path.ancestors().skip(1).take_while(|directory| directory.starts_with(&top)).try_for_each(sync_dir)?)
        })
        .await
    }

    /// Opens a sealed file for reading; `None` if it does not exist. Blocks.
    ///
    /// # Errors
    /// The file exists but cannot be opened.
    pub fn open(path: &Path) -> Result<Option<File>, SinkError> {
        Ok(if_found(File::open(path)).map_err(at("read", path))?)
    }

    /// Removes a file, if it exists. Blocks.
    ///
    /// # Errors
    /// The file exists but cannot be removed.
    pub fn remove(path: &Path) -> Result<(), SinkError> {
        Ok(if_found(fs::remove_file(path)).map(drop).map_err(at("remove", path))?)
    }
}
