//! The stored position of a Parquet source, and the migration of version 1.

use std::{
    fs::File,
    path::{Path, PathBuf},
    sync::Arc,
};

use async_trait::async_trait;
use ratified_files::DirectoryPosition;
use ratified_runtime::{
    Cause,
    job::SourceProgress,
    spi::{LagProbe, VersionUpTo},
};
use serde::{Deserialize, Serialize};

use super::footer::footer;

/// A position between two rows of a [`ParquetSource`](super::ParquetSource).
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ParquetPosition {
    version: VersionUpTo<2>,
    /// Version 1: the number of files that were opened, in the order of their paths.
    pub(super) files: usize,
    /// Version 1: identifies those files.
    checksum: u32,
    /// Version 1: the rows read from the last of them.
    pub(super) rows: u64,
    /// Version 2.
    #[serde(default)]
    pub(super) directory: Option<DirectoryPosition>,
}

impl ParquetPosition {
    pub(super) fn of(directory: DirectoryPosition) -> Self {
        Self { version: VersionUpTo::LATEST, directory: Some(directory), ..Self::default() }
    }

    /// The names of the files that a position of version 1 has opened. They are the first by path or, if later arrivals
    /// sort before them, the oldest. Blocks.
    pub(super) fn opened_files(&self, mut listed: Vec<(String, PathBuf)>, is_one_file: bool) -> Option<Vec<String>> {
        listed.sort_by(|(_, one), (_, other)| one.cmp(other));
        let mut oldest = listed.clone();
        oldest.sort_by_cached_key(|(_, path)| path.metadata().and_then(|metadata| metadata.modified()).ok());
        oldest.truncate(self.files);
        oldest.sort_by(|(_, one), (_, other)| one.cmp(other));
        listed.truncate(self.files);
        let opened = [listed, oldest]
            .into_iter()
            .find(|files| files.len() == self.files && chain(files, is_one_file) == Some(self.checksum))?;
        Some(opened.into_iter().map(|(name, _)| name).collect())
    }

    pub(super) fn cannot_migrate(&self, path: &Path) -> Cause {
        Cause::new(format!(
            "the position is from release 0.3.0, and the {} files of {} that it covers are not all there unchanged. \
             Restore them for one run. Otherwise use `seek --to TIME` with a time between the modification of the last \
             loaded file and that of the first new one",
            self.files,
            path.display()
        ))
    }
}

/// A source that named a single file hashed no name.
fn chain(files: &[(String, PathBuf)], is_one_file: bool) -> Option<u32> {
    let mut chain = crc32fast::Hasher::new();
    for (name, path) in files {
        let file = File::open(path).ok()?;
        chain.update(if is_one_file { &[] } else { name.as_bytes() });
        chain.update(&file.metadata().ok()?.len().to_le_bytes());
        chain.update(&crc32fast::hash(&footer(&file).ok()??).to_le_bytes());
    }
    Some(chain.finalize())
}

pub(super) struct Lag(pub(super) Arc<dyn LagProbe<DirectoryPosition>>);

#[async_trait]
impl LagProbe<ParquetPosition> for Lag {
    async fn lag(&self, committed: Option<&ParquetPosition>) -> Result<SourceProgress, Cause> {
        match committed.map(|committed| committed.directory.as_ref()) {
            Some(None) => Ok(SourceProgress::default()),
            directory => self.0.lag(directory.flatten()).await,
        }
    }
}
