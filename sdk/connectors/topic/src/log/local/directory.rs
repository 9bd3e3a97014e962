//! Creates the files of a new local log, and checks the format version of an existing one.
//!
//! A log starts with three files: an empty first segment, `END` (the log's bounds) and `ID` (its unique id).

use std::{
    fs::{self, File},
    io,
    path::Path,
};

use ratified_runtime::{SinkError, author::sync_dir, spi::at};
use uuid::Uuid;

use super::{
    end_file::LogOffsets,
    segment::{list_base_offsets, segment_path},
    store::open_or_create,
};

/// Rejects a log in a newer format. The first line of the optional file `FORMAT` is the version of all the log's files.
/// Without that file the version is 1. Further lines and unknown files are ignored, so that a later release can add
/// them.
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

/// Creates an empty log and returns its id. `ID` is written last, so an interrupted creation can simply be repeated.
pub(super) fn create_empty_log(dir: &Path, id_path: &Path) -> Result<String, SinkError> {
    let first_segment = segment_path(dir, 0);
    // Appends begin only after `ID` exists, so a log with records has lost that file.
    let has_records = fs::metadata(&first_segment).is_ok_and(|metadata| metadata.len() > 0)
        || list_base_offsets(dir)?.iter().any(|base| *base > 0);
    if has_records {
        return Err(damaged_error(id_path, "it is missing, and the topic is not empty"));
    }
    let end_path = dir.join("END");
    let end_file = open_or_create(&end_path)?;
    open_or_create(&first_segment)?;
    LogOffsets::default().write(&end_file).map_err(at("write", &end_path))?;
    end_file.sync_all().map_err(at("sync", &end_path))?;
    let id = Uuid::new_v4().to_string();
    let temporary = dir.join("ID.new");
    fs::write(&temporary, format!("{id}\n")).map_err(at("write", &temporary))?;
    File::open(&temporary).and_then(|file| file.sync_all()).map_err(at("sync", &temporary))?;
    fs::rename(&temporary, id_path).map_err(at("create", id_path))?;
    sync_dir(dir)?;
    Ok(id)
}

pub(super) fn damaged_error(path: &Path, reason: &str) -> SinkError {
    SinkError::rejected(format!("{} is damaged: {reason}; restore the topic from a backup", path.display()))
}
