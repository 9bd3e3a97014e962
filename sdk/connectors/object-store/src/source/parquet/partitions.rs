//! What the directories above a file say about it.

use std::path::Path;

use arrow_schema::{DataType, Field};
use ratified_files::spi::{FolderColumn, folder_columns};

use crate::arrow::Origin;

/// The `name=value` directories of a path, as text columns with their values. `given` is the path or glob of the
/// source.
pub(super) fn columns(path: &Path, given: &Path) -> Vec<(Field, Option<String>)> {
    let column = |FolderColumn { dir, name, value }| {
        let origin = if given.starts_with(dir) { Origin::ParentDirectory } else { Origin::Partition };
        (origin.mark(Field::new(name, DataType::Utf8, true)), value)
    };
    folder_columns(path).into_iter().map(column).collect()
}

/// The directory of a Delta Lake or Iceberg table that has this file. Blocks.
pub(super) fn table_of(path: &Path) -> Option<&Path> {
    path.ancestors().skip(1).find(|dir| {
        let mut metadata = dir.join("metadata").read_dir().into_iter().flatten().flatten();
        dir.join("_delta_log").is_dir()
            || metadata.any(|entry| entry.file_name().to_string_lossy().ends_with(".metadata.json"))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_level_is_a_column_and_those_that_the_program_spelled_out_are_optional() {
        let path = Path::new("env=a/in/day=1/env=b%2Fc/shop=__HIVE_DEFAULT_PARTITION__/x=y.parquet");
        let found = columns(path, Path::new("env=a/in/day=1/*/*/*.parquet"));
        let found = found.iter().map(|(field, value)| (field.name().as_str(), value.as_deref(), Origin::of(field)));
        let expected = [
            ("day", Some("1"), Some(Origin::ParentDirectory)),
            ("env", Some("b/c"), Some(Origin::Partition)),
            ("shop", None, Some(Origin::Partition)),
        ];
        assert_eq!(Vec::from_iter(found), expected);
    }
}
