//! A `ClaimStore` with one file per record, for sinks that write to a directory.

use std::{
    fs::{self, File},
    io::{self, Write as _},
    path::{Path, PathBuf},
};

use async_trait::async_trait;
use ratified_protocol::ClientName;

use super::{FileError, at, blocking, check_local, sync_dir};
use crate::{
    connector::{ClaimStore, Claims, Place},
    disk::if_found,
    error::SinkError,
};

/// Readers of data sets skip names that start with a dot or an underscore.
const DIRECTORY: &str = ".claims";
const PREFIX: char = '_';

/// The [`Claims`] of a sink that writes below a directory. They are the files `<root>/.claims/<client>/_<key>`.
pub fn claims_in_directory(root: &Path, client: &ClientName) -> Claims {
    Claims::new(Place::directory(root), ClaimDirectory(root.join(DIRECTORY).join(client.as_str())))
}

struct ClaimDirectory(PathBuf);

impl ClaimDirectory {
    fn file(&self, key: &str) -> PathBuf {
        self.0.join(format!("{PREFIX}{key}"))
    }
}

#[async_trait]
impl ClaimStore for ClaimDirectory {
    async fn list(&self) -> Result<Vec<String>, SinkError> {
        let names = names_in(self.0.clone()).await?;
        Ok(names.iter().filter_map(|name| name.strip_prefix(PREFIX)).map(str::to_owned).collect())
    }

    async fn clients(&self) -> Result<Vec<ClientName>, SinkError> {
        let Some(parent) = self.0.parent() else { return Ok(Vec::new()) };
        Ok(names_in(parent.to_owned()).await?.iter().filter_map(|name| name.parse().ok()).collect())
    }

    async fn get(&self, key: &str) -> Result<Option<Vec<u8>>, SinkError> {
        let path = self.file(key);
        on_disk(move || if_found(fs::read(&path)).map_err(at("read", &path))).await
    }

    // The runtime tolerates a value that a crash cut short, so the sync can come last.
    async fn put(&self, key: &str, value: &[u8]) -> Result<(), SinkError> {
        let dir = self.0.clone();
        let path = self.file(key);
        let value = value.to_vec();
        on_disk(move || {
            let dir = check_local(&dir).and_then(|()| std::path::absolute(&dir)).map_err(at("resolve", &dir))?;
            let new_dirs = dir.ancestors().take_while(|dir| !dir.exists()).count();
            fs::create_dir_all(&dir).map_err(at("create", &dir))?;
            let file = write_record(&dir, &path, &value).map_err(at("write", &path))?;
            if !value.is_empty() {
                file.sync_data().map_err(at("write", &path))?;
            }
            dir.ancestors().take(new_dirs + 1).try_for_each(sync_dir)
        })
        .await
    }

    async fn delete(&self, key: &str) -> Result<(), SinkError> {
        let path = self.file(key);
        on_disk(move || if_found(fs::remove_file(&path)).map(drop).map_err(at("remove", &path))).await
    }
}

async fn names_in(dir: PathBuf) -> Result<Vec<String>, SinkError> {
    on_disk(move || {
        let mut names = Vec::new();
        for entry in if_found(fs::read_dir(&dir)).map_err(at("list", &dir))?.into_iter().flatten() {
            names.extend(entry.map_err(at("list", &dir))?.file_name().into_string());
        }
        Ok(names)
    })
    .await
}

/// Replaces an existing record atomically, because other processes read heartbeats and flags while they change.
fn write_record(dir: &Path, path: &Path, value: &[u8]) -> io::Result<File> {
    match File::create_new(path) {
        Ok(mut file) => file.write_all(value).map(|()| file),
        Err(error) if error.kind() == io::ErrorKind::AlreadyExists => {
            // The temporary name starts with a dot, so a file that a crash leaves is not a record.
            let mut file = tempfile::Builder::new().make_in(dir, |path: &Path| File::create_new(path))?;
            file.as_file_mut().write_all(value)?;
            Ok(file.persist(path)?)
        }
        Err(error) => Err(error),
    }
}

async fn on_disk<T: Send + 'static>(
    work: impl FnOnce() -> Result<T, FileError> + Send + 'static,
) -> Result<T, SinkError> {
    blocking(move || work().map_err(|error| error.permanent_or(SinkError::indeterminate))).await
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_read_that_overlaps_a_replacement_gets_a_whole_value() {
        let dir = tempfile::tempdir().unwrap();
        let store = ClaimDirectory(dir.path().join("client"));
        store.put("alive", b"first beat").await.unwrap();
        let reader = File::open(store.file("alive")).unwrap();

        store.put("alive", b"second").await.unwrap();
        assert_eq!(io::read_to_string(reader).unwrap(), "first beat");
        assert_eq!(store.get("alive").await.unwrap().unwrap(), b"second");
        assert_eq!(fs::read_dir(&store.0).unwrap().count(), 1);
    }

    #[tokio::test]
    async fn a_failed_replacement_leaves_no_temporary_file() {
        let dir = tempfile::tempdir().unwrap();
        let store = ClaimDirectory(dir.path().to_owned());
        fs::create_dir(store.file("pause")).unwrap();

        let error = store.put("pause", b"value").await.unwrap_err();
        assert!(error.to_string().contains("_pause"), "{error}");
        assert_eq!(fs::read_dir(&store.0).unwrap().count(), 1);
    }
}
