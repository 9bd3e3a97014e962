//! State snapshots as files.

use std::{
    fs::{self, File},
    io::{self, Write},
    path::{Path, PathBuf},
};

use async_trait::async_trait;

use super::StateStore;
use crate::{
    connector::author::{FileError, at, check_local, create_private_dir, sync_dir},
    error::{Cause, SinkError},
    span::traced_blocking,
};

/// A [`StateStore`] in a directory. Every host that may run the job must see the same directory.
#[derive(Debug, Clone)]
pub struct StateDirectory(PathBuf);

impl StateDirectory {
    /// Uses this directory, which is created with mode 700 for the first snapshot.
    pub fn new(path: impl Into<PathBuf>) -> Self {
        Self(path.into())
    }

    fn file(&self, name: &str) -> Result<PathBuf, Cause> {
        if Path::new(name).file_name() != Some(name.as_ref()) {
            return Err(Cause::new(format!("invalid snapshot name {name:?}; use a plain file name")));
        }
        Ok(self.0.join(name))
    }
}

#[async_trait]
impl StateStore for StateDirectory {
    async fn put(&self, name: &str, bytes: Vec<u8>) -> Result<(), Cause> {
        let dir = self.0.clone();
        let path = self.file(name)?;
        on_disk(move || {
            let dir = check_local(&dir).and_then(|()| std::path::absolute(&dir)).map_err(at("resolve", &dir))?;
            let created = dir.ancestors().take_while(|dir| !dir.exists()).count();
            create_private_dir(&dir).map_err(at("create", &dir))?;
            write(&dir, &path, &bytes).map_err(at("write", &path))?;
            dir.ancestors().take(created + 1).try_for_each(sync_dir)
        })
        .await
    }

    async fn get(&self, name: &str) -> Result<Option<Vec<u8>>, Cause> {
        let path = self.file(name)?;
        on_disk(move || if_found(fs::read(&path)).map_err(at("read", &path))).await
    }

    async fn list(&self) -> Result<Vec<String>, Cause> {
        let dir = self.0.clone();
        on_disk(move || {
            check_local(&dir).map_err(at("list", &dir))?;
            let entries = if_found(fs::read_dir(&dir)).map_err(at("list", &dir))?.into_iter().flatten();
            entries
                .map(|entry| Ok(entry.map_err(at("list", &dir))?.file_name().to_string_lossy().into_owned()))
                .collect()
        })
        .await
    }

    async fn delete(&self, name: &str) -> Result<(), Cause> {
        let path = self.file(name)?;
        on_disk(move || if_found(fs::remove_file(&path)).map(drop).map_err(at("remove", &path))).await
    }

    fn local_directory(&self) -> Option<&Path> {
        Some(&self.0)
    }
}

/// No commit refers to a new file before it is complete, so only a replacement needs a temporary name.
fn write(dir: &Path, path: &Path, bytes: &[u8]) -> io::Result<()> {
    let fill = |mut file: &File| file.write_all(bytes).and_then(|()| file.sync_all());
    match File::create_new(path) {
        Err(error) if error.kind() == io::ErrorKind::AlreadyExists => {
            let file = tempfile::Builder::new().make_in(dir, |path: &Path| File::create_new(path))?;
            fill(file.as_file())?;
            Ok(file.persist(path).map(drop)?)
        }
        file => fill(&file?),
    }
}

fn if_found<T>(result: io::Result<T>) -> io::Result<Option<T>> {
    match result {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        result => result.map(Some),
    }
}

async fn on_disk<T: Send + 'static>(work: impl FnOnce() -> Result<T, FileError> + Send + 'static) -> Result<T, Cause> {
    let result = tokio::task::spawn_blocking(traced_blocking(work)).await.map_err(Cause::new)?;
    result.map_err(|error| match error.permanent_or(SinkError::indeterminate) {
        SinkError::Retry { cause, .. } => Cause::temporary(cause),
        SinkError::Rejected(cause) => cause,
    })
}
