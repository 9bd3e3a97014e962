//! Rejects the files of Delta Lake and Iceberg tables, which include deleted rows.

use std::collections::BTreeSet;

use ratified_runtime::Cause;

use super::{
    Bucket, BucketObject,
    keys::{folders_of, table_of},
};

/// The tables that contain a folder or an object. Its own listing does not show their metadata.
pub(super) async fn above(bucket: &dyn Bucket, key: &str) -> Result<BTreeSet<String>, Cause> {
    let mut tables = BTreeSet::new();
    for folder in folders_of(key).collect::<Vec<_>>() {
        for metadata in ["_delta_log", "metadata"] {
            let mut visit = |object: BucketObject| {
                if table_of(&object.key) == Some(folder) {
                    tables.insert(folder.to_owned());
                }
                tables.is_empty()
            };
            // As on a disk, a folder that the job may not list counts as no table.
            if let Err(error) = bucket.list(&format!("{folder}{metadata}"), &mut visit).await
                && error.is_temporary()
            {
                return Err(error);
            }
        }
    }
    Ok(tables)
}

pub(super) fn check<'a>(tables: &BTreeSet<String>, keys: impl Iterator<Item = &'a str>) -> Result<(), Cause> {
    match keys.flat_map(folders_of).find(|folder| tables.contains(*folder)) {
        Some(table) => Err(Cause::new(format!(
            "{table:?} is a Delta Lake or Iceberg table, whose files include deleted rows; export the table first"
        ))),
        None => Ok(()),
    }
}
