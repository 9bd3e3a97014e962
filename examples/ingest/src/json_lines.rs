//! JSON Lines output. Rows are encoded on the threads that parse them.

use std::path::Path;

use anyhow::Result;
use ratified::{
    RecordSize, TwoPhaseSink,
    job::{BatchError, BatchFormat, CsvRows},
    sinks::file::{FileSink, MAX_RECORD_BYTES},
};

use crate::{
    input::Load,
    record::object,
    run::{Outcome, Run},
};

const FILE_BYTES: u64 = 256 << 20;

/// Encoded records, each with its line end.
#[derive(Clone)]
pub(crate) struct Lines {
    bytes: Vec<u8>,
    count: usize,
}

impl Lines {
    #[cfg(feature = "parquet")]
    pub(crate) fn of_batch(batch: &ratified::object_store::arrow::array::RecordBatch) -> Self {
        let mut bytes = ratified::object_store::arrow::json_rows(batch).into_bytes();
        bytes.extend((batch.num_rows() > 0).then_some(b'\n'));
        Self { bytes, count: batch.num_rows() }
    }

    pub(crate) fn size(&self) -> RecordSize {
        RecordSize::new(self.count as u64, self.bytes.len())
    }
}

impl AsRef<[u8]> for Lines {
    fn as_ref(&self) -> &[u8] {
        &self.bytes
    }
}

pub(crate) fn sink(dir: &Path) -> Result<FileSink<Lines>> {
    let sink = FileSink::raw(dir, "part".parse()?)
        .extension("jsonl")
        .file_bytes(FILE_BYTES)
        .max_record_bytes(MAX_RECORD_BYTES);
    Ok(sink.record_size(Lines::size).build()?)
}

pub(crate) async fn load(run: Run<'_>, load: &Load, sink: impl TwoPhaseSink<Record = Lines>) -> Result<Outcome> {
    #[cfg(feature = "parquet")]
    if load.kind == Some(crate::kinds::Kind::Parquet) {
        let batches = ratified::job::Job::named(&load.job).source(run.parquet_files(load));
        return run.job(load, batches.map(|batch| Lines::of_batch(&batch)).sink(sink)).await;
    }
    run.text(load, run.args.input.files(load, run.is_json(load).await?, || ToJsonLines), sink).await
}

/// Converts rows to JSON Lines. CSV cells become strings, so `007` stays `007`. JSON values are copied as written.
pub(crate) struct ToJsonLines;

impl BatchFormat for ToJsonLines {
    type Batch = Lines;

    fn convert_csv(&self, rows: &CsvRows<'_>) -> Result<Lines, BatchError> {
        let key = |(column, name)| {
            let mut key = vec![if column == 0 { b'{' } else { b',' }];
            string(name, &mut key).map(|()| (column, [&key[..], b":"].concat()))
        };
        let keys: Vec<_> = rows.columns().map(key).collect::<Result<_, _>>()?;
        let mut bytes = Vec::new();
        for row in 0..rows.count() {
            for (column, key) in &keys {
                bytes.extend_from_slice(key);
                string(rows.text(row, *column), &mut bytes)?;
            }
            bytes.extend_from_slice(b"}\n");
            if row == 0 {
                bytes.reserve((bytes.len() * 9 / 8 * (rows.count() - 1)).min(1 << 20));
            }
        }
        Ok(Lines { bytes, count: rows.count() })
    }

    fn convert_json(&self, lines: &[&str]) -> Result<Lines, BatchError> {
        let mut bytes = Vec::with_capacity(lines.iter().map(|line| line.len() + 1).sum());
        for (index, line) in lines.iter().enumerate() {
            serde_json::to_writer(&mut bytes, &object(index, line)?).map_err(unusable)?;
            bytes.push(b'\n');
        }
        Ok(Lines { bytes, count: lines.len() })
    }

    fn memory_bytes(&self, lines: &Lines) -> usize {
        lines.bytes.capacity()
    }
}

#[inline]
fn string(text: &str, out: &mut Vec<u8>) -> Result<(), BatchError> {
    // Without an early exit, the compiler vectorizes this loop.
    if text.bytes().fold(false, |found, byte| found | (byte < b' ') | (byte == b'"') | (byte == b'\\')) {
        return serde_json::to_writer(out, text).map_err(unusable);
    }
    out.push(b'"');
    out.extend_from_slice(text.as_bytes());
    out.push(b'"');
    Ok(())
}

pub(crate) fn unusable(error: serde_json::Error) -> BatchError {
    BatchError::Unusable(error.to_string())
}
