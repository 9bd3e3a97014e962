//! Parquet output with one text column per field.

use std::{collections::HashSet, path::Path, sync::Arc, time::Duration};

use anyhow::{Result, ensure};
use indicatif::ProgressBar;
use ratified::{
    job::{JobError, JobSource, Read, Source},
    object_store::arrow::schema::{DataType, Field, Schema},
    prelude::*,
};

use crate::record::{Record, Value};

const MAX_COLUMNS: usize = 10_000;

type TextRecord = Record<Option<String>>;

/// Strings stay as they are. Other JSON values, except null, become their JSON text.
pub(crate) fn as_text<V: Value>(record: Record<V>) -> Result<TextRecord, BoxError> {
    let text = |(name, value)| {
        let json = serde_json::to_string(&value)?;
        Ok((name, serde_json::from_str(&json).unwrap_or(Some(json))))
    };
    record.0.into_iter().map(text).collect::<Result<_, _>>().map(Record)
}

/// Reads the whole input once, because any record or file may add a column.
pub(crate) async fn sink<V, S>(mut source: S, dir: &Path) -> Result<ObjectStoreSink<TextRecord>>
where
    S: JobSource<Value = Record<V>, Source = S> + Source,
{
    let failed = |cause| RunError::from(JobError::Source(cause));
    let (mut seen, mut fields) = (HashSet::new(), Vec::new());
    let spinner = ProgressBar::new_spinner().with_message("finding the columns");
    source.seek(None).await.map_err(failed)?;
    loop {
        match source.read(4096).await.map_err(failed)? {
            Read::Records(records) => {
                for (name, _) in records.into_iter().flat_map(S::value).flat_map(|record| record.0) {
                    if !seen.contains(&name) {
                        fields.push(Field::new(&name, DataType::Utf8, true));
                        seen.insert(name);
                    }
                }
            }
            Read::Idle => tokio::time::sleep(Duration::from_millis(50)).await,
            Read::End => break,
        }
        ensure!(fields.len() <= MAX_COLUMNS, "the input has more than {MAX_COLUMNS} field names; omit --parquet");
        spinner.tick();
    }
    Ok(ObjectStoreSink::local(dir, "parquet".parse()?, Parquet::with_schema(Arc::new(Schema::new(fields)))).build()?)
}
