//! A backup of the whole store.

use std::path::Path;

use ratified_runtime::CoordinatorApi;
use serde_json::json;

use crate::{failure::Failure, output::Out};

pub(crate) async fn backup(api: &CoordinatorApi, out: &Out, file: &Path) -> Result<(), Failure> {
    let taken = api.backup_to(file).await?;
    let (store, batch) = (taken.header.store.to_string(), taken.header.batch);
    let told = json!({"file": file, "store": store, "batch": batch, "records": taken.records, "bytes": taken.bytes});
    out.show(&told, |_| {
        let (file, records, bytes) = (file.display(), taken.records, taken.bytes);
        format!(
            "{file}: {records} records, {bytes} bytes, verified; restore with `ratifyd restore --from {file} \
             --data-dir DIR`\n"
        )
    })
}
