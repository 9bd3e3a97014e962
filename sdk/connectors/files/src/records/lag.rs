//! Measures how much of one file is unread.

use std::{
    fs::{self, File},
    io::{self, Read as _, Seek as _, SeekFrom},
    path::{Path, PathBuf},
};

use async_trait::async_trait;
use ratified_runtime::{Cause, job::SourceProgress, spi::LagProbe};

use crate::{
    bytes::{encoding::to_convert, read_options::ReadOptions},
    error::failed,
    position::FilePosition,
};

const MAX_BLANK_BYTES: u64 = 1024;

/// How gzip and zstd start. Positions in such a file count uncompressed bytes, so its size says nothing about the lag.
const COMPRESSED: [[u8; 2]; 2] = [[0x1f, 0x8b], [0x28, 0xb5]];

pub(crate) struct FileLag {
    pub(crate) path: PathBuf,
    pub(crate) options: ReadOptions,
}

#[async_trait]
impl LagProbe<FilePosition> for FileLag {
    async fn lag(&self, committed: Option<&FilePosition>) -> Result<SourceProgress, Cause> {
        let path = self.path.clone();
        let offset = committed.map_or(0, |committed| committed.offset);
        let options = self.options;
        let lag =
            tokio::task::spawn_blocking(move || unread_bytes(&path, offset, options)).await.map_err(Cause::new)?;
        Ok(SourceProgress::default().lag_bytes(lag.map_err(|error| Cause::new(failed(&self.path)(error)))?))
    }
}

/// `None` for a compressed or converted file. Blank lines at the end are no lag, since a position ends with the last
/// record.
fn unread_bytes(path: &Path, offset: u64, options: ReadOptions) -> io::Result<Option<u64>> {
    let metadata = fs::metadata(path)?;
    let mut start = [0; 2];
    let mut rest = Vec::new();
    if !metadata.is_file() {
        return Ok(None);
    }
    let mut file = File::open(path)?;
    let is_converted = |start: &[u8; 2]| COMPRESSED.contains(start) || to_convert(start, options.encoding).is_some();
    if (file.read(&mut start)? == start.len() && is_converted(&start)) || options.arrays.splits(|| File::open(path))? {
        return Ok(None);
    }
    file.seek(SeekFrom::Start(offset))?;
    file.take(MAX_BLANK_BYTES).read_to_end(&mut rest)?;
    let unread = metadata.len().saturating_sub(offset);
    Ok(Some(if unread <= MAX_BLANK_BYTES && rest.trim_ascii().is_empty() { 0 } else { unread }))
}
