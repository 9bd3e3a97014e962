//! Creates a log's directory and checks its format.

use std::{
    fs::{self, File},
    io,
    path::Path,
};

use uuid::Uuid;

use super::{
    end_file::LogOffsets,
    segment::{list_base_offsets, segment_path},
    store::open_or_create,
};
use crate::{
    connector::author::{at, sync_dir},
    error::SinkError,
};

/// The first line of `FORMAT` is the version of records, `END` and heads. Without the file it is 1. Further lines and
/// unknown files are compatible additions.
pub(super) fn check_format(dir: &Path) -> Result<(), SinkError> {
    let path = dir.join("FORMAT");
    let text = match fs::read_to_string(&path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
        text => text.map_err(at("read", &path))?,
    };
    match text.lines().next().unwrap_or_default().trim() {
        "1" => Ok(()),
        version => Err(SinkError::rejected(format!(
            "topic {} has format version {version:?}, but this release reads 1; upgrade Ratified",
            dir.display()
        ))),
    }
}

/// Makes an empty log. Its id comes last: without one nothing was ever appended.
pub(super) fn create_empty_log(dir: &Path, id_path: &Path) -> Result<String, SinkError> {
    let first = segment_path(dir, 0);
    if fs::metadata(&first).is_ok_and(|first| first.len() > 0) || list_base_offsets(dir)?.iter().any(|base| *base > 0) {
        return Err(damaged_error(id_path, "it is missing, and the topic is not empty"));
    }
    let end_path = dir.join("END");
    let end = open_or_create(&end_path)?;
    open_or_create(&first)?;
    LogOffsets::default().write(&end).map_err(at("write", &end_path))?;
    end.sync_all().map_err(at("sync", &end_path))?;
    let id = Uuid::new_v4().to_string();
    let other = dir.join("ID.new");
    fs::write(&other, format!("{id}\n")).map_err(at("write", &other))?;
    File::open(&other).and_then(|file| file.sync_all()).map_err(at("sync", &other))?;
    fs::rename(&other, id_path).map_err(at("create", id_path))?;
    sync_dir(dir)?;
    Ok(id)
}

pub(super) fn damaged_error(path: &Path, why: &str) -> SinkError {
    SinkError::rejected(format!("{} is damaged: {why}; restore the topic from a backup", path.display()))
}
