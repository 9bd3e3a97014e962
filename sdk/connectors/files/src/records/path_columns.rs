//! Columns that come from the path of a file.

use std::path::Path;

use percent_encoding::percent_decode_str;

use crate::bytes::letter_context::FileFacts;

/// A directory named `name=value`.
#[derive(Debug)]
pub struct FolderColumn<'a> {
    /// The folder.
    pub dir: &'a Path,
    /// The column's name.
    pub name: String,
    /// `None` for a null.
    pub value: Option<String>,
}

/// The `name=value` directories of a path, from the top. Of two with one name, the deeper counts.
pub fn folder_columns(path: &Path) -> Vec<FolderColumn<'_>> {
    let decode = |text| percent_decode_str(text).decode_utf8_lossy().into_owned();
    let mut columns = Vec::<FolderColumn<'_>>::new();
    for dir in path.ancestors().skip(1) {
        let Some((name, value)) = dir.file_name().and_then(|level| level.to_str()?.split_once('=')) else { continue };
        let name = decode(name);
        let value = (value != "__HIVE_DEFAULT_PARTITION__").then(|| decode(value));
        if !name.is_empty() && columns.iter().all(|deeper| deeper.name != name) {
            columns.insert(0, FolderColumn { dir, name, value });
        }
    }
    columns
}

/// The options that add columns to each record.
#[derive(Debug, Clone, Default)]
pub(crate) struct PathColumns {
    pub(crate) has_partitions: bool,
    pub(crate) filename: Option<String>,
}

#[derive(Debug, Clone)]
pub(crate) struct AddedColumn {
    pub(crate) name: String,
    pub(crate) value: Option<String>,
    /// A record's own field of that name then takes its place. Otherwise such a field is an error.
    pub(crate) is_partition: bool,
}

impl PathColumns {
    pub(crate) fn of(&self, file: &FileFacts) -> Vec<AddedColumn> {
        let path = file.letter_path.as_ref().unwrap_or(&file.path);
        let folders = if self.has_partitions { folder_columns(path) } else { Vec::new() };
        let folders = folders.into_iter().filter(|folder| Some(&folder.name) != self.filename.as_ref());
        let folders = folders.map(|FolderColumn { name, value, .. }| AddedColumn { name, value, is_partition: true });
        let filename = |name| AddedColumn { name, value: Some(path.display().to_string()), is_partition: false };
        folders.chain(self.filename.clone().map(filename)).collect()
    }
}

impl AddedColumn {
    pub(crate) fn conflict(&self) -> String {
        format!("the input already has the column {:?}; give filename_column another name", self.name)
    }
}
