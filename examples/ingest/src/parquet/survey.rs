//! Reads the whole input once, because any record or file may add a column or rule out a type.

use std::{collections::HashMap, time::Duration};

use anyhow::{Result, ensure};
use indicatif::ProgressBar;
use ratified::{
    job::{BatchError, BatchFormat, CsvRows, FileRecord, JobError, Read, Source},
    prelude::*,
};

use super::types::Values;
use crate::record::object;

const MAX_COLUMNS: usize = 10_000;
const REPORT_INTERVAL: Duration = Duration::from_secs(5);

/// In the order of their first appearance.
#[derive(Clone, Default)]
pub(super) struct Columns {
    pub(super) list: Vec<(String, Values)>,
    indexes: HashMap<String, usize>,
}

impl Columns {
    fn add(&mut self, name: &str, values: Values) {
        if let Some((_, known)) = self.indexes.get(name).and_then(|index| self.list.get_mut(*index)) {
            *known = known.and(values);
        } else {
            self.indexes.insert(name.to_owned(), self.list.len());
            self.list.push((name.to_owned(), values));
        }
    }
}

pub(super) struct Survey {
    pub(super) infers_types: bool,
}

impl BatchFormat for Survey {
    type Batch = Columns;

    fn convert_csv(&self, rows: &CsvRows<'_>) -> Result<Columns, BatchError> {
        let mut columns = Columns::default();
        for (column, name) in rows.columns() {
            let (mut values, mut row) = (Values::Null, 0);
            while self.infers_types && row < rows.count() && !values.is_text() {
                (values, row) = (values.and(Values::of_cell(rows.text(row, column))), row + 1);
            }
            columns.add(name, values);
        }
        Ok(columns)
    }

    fn convert_json(&self, lines: &[&str]) -> Result<Columns, BatchError> {
        let mut columns = Columns::default();
        for (index, line) in lines.iter().enumerate() {
            for (name, value) in object(index, line)?.0 {
                columns.add(&name, if self.infers_types { Values::of_json(value.get()) } else { Values::Null });
            }
        }
        Ok(columns)
    }

    fn memory_bytes(&self, columns: &Columns) -> usize {
        size_of_val(columns.list.as_slice())
    }
}

pub(super) async fn columns(mut source: impl Source<Record = FileRecord<Columns>>) -> Result<Columns> {
    let failed = |cause| RunError::from(JobError::Source(cause));
    let (mut all, mut reports) = (Columns::default(), 1);
    let spinner = ProgressBar::new_spinner().with_message("finding the columns");
    source.seek(None).await.map_err(failed)?;
    loop {
        match source.read(4096).await.map_err(failed)? {
            Read::Records(records) => {
                let found = records.iter().filter_map(FileRecord::value).flat_map(|columns| &columns.list);
                found.for_each(|(name, values)| all.add(name, *values));
            }
            Read::Idle => tokio::time::sleep(Duration::from_millis(50)).await,
            Read::End => return Ok(all),
        }
        ensure!(all.list.len() <= MAX_COLUMNS, "the input has more than {MAX_COLUMNS} field names; omit --parquet");
        spinner.tick();
        if spinner.is_hidden() && spinner.elapsed() >= REPORT_INTERVAL * reports {
            eprintln!("finding the columns: {} MiB read", source.progress().bytes_read.unwrap_or(0) >> 20);
            reports += 1;
        }
    }
}
