//! The job that is killed: it appends purchases to the table.

use std::{
    error::Error,
    fs,
    path::{Path, PathBuf},
    sync::Arc,
};

use clap::Args;
use ratified::{
    author::Wrapped,
    job::{Job, MemorySource},
    sinks::file::{FileSink, read_target},
};
use ratified_lake::{
    LakeSink,
    arrow::schema::{DataType, Field, Schema, TimeUnit},
};
use serde::Serialize;

use super::{
    Address, Lakehouse,
    faults::{Faults, Raced},
};
use crate::{CommonArgs, DrillError, of_subject};

/// One purchase that the table rejects follows every so many valid ones.
const REJECT_EVERY: usize = 60;
pub(super) const DEAD_LETTERS: &str = "dead-letters";

#[derive(Debug, Clone, Serialize)]
pub(super) struct Purchase {
    id: usize,
    household: u64,
    week: u32,
    sales_value: String,
    sold_at: String,
}

impl Purchase {
    fn parse(id: usize, line: &str) -> Option<Self> {
        let [household, _, _, _, _, sales_value, _, _, _, week, sold_at] = line.split(',').collect::<Vec<_>>()[..]
        else {
            return None;
        };
        let (household, week) = (household.parse().ok()?, week.parse().ok()?);
        Some(Self { id, household, week, sales_value: sales_value.to_owned(), sold_at: sold_at.to_owned() })
    }

    /// For some purchases, a copy whose amount overflows its column.
    pub(super) fn invalid_copy(&self) -> Option<Self> {
        self.id.is_multiple_of(REJECT_EVERY).then(|| Self { sales_value: "1000000000.00".to_owned(), ..self.clone() })
    }

    /// The row as the readers print it.
    pub(super) fn line(&self) -> String {
        let Self { id, household, week, sales_value, sold_at } = self;
        format!("{id},{household},{week},{sales_value},{}", sold_at.replace('T', " "))
    }
}

pub(super) fn purchases(path: &Path, limit: usize) -> Result<Vec<Purchase>, DrillError> {
    let text = fs::read_to_string(path).map_err(|source| DrillError::Io { path: path.to_owned(), source })?;
    let invalid =
        |id| of_subject(format!("{} line {id} is not a purchase; see examples/data/README.md", path.display()));
    (1..)
        .zip(text.lines())
        .skip(1)
        .take(limit)
        .map(|(id, line)| Purchase::parse(id, line).ok_or_else(|| invalid(id)))
        .collect()
}

/// The content of each visible dead letter under `root`.
pub(super) fn dead_letters(root: &Path) -> Result<Vec<String>, DrillError> {
    let (path, target) = (root.to_owned(), DEAD_LETTERS.parse().map_err(of_subject)?);
    let bytes = read_target(&path, &target).map_err(|source| DrillError::Io { path, source })?;
    Ok(String::from_utf8_lossy(&bytes).lines().map(str::to_owned).collect())
}

pub(super) fn sink<L: Lakehouse>(address: &Address) -> LakeSink<L::Format, Purchase> {
    let schema = Schema::new(vec![
        Field::new("id", DataType::Int64, false),
        Field::new("household", DataType::Int64, true),
        Field::new("week", DataType::Int32, true),
        Field::new("sales_value", DataType::Decimal128(9, 2), true),
        Field::new("sold_at", DataType::Timestamp(TimeUnit::Microsecond, None), true),
    ]);
    LakeSink::records(L::table(address))
        .create_table_with(Arc::new(schema))
        .partition_by(L::PARTITION_BY.iter().copied())
}

#[derive(Debug, Args)]
pub(super) struct JobArgs {
    #[arg(long)]
    input: PathBuf,
    #[arg(long)]
    rows: usize,
    #[arg(long)]
    checkpoint_records: u16,
    #[arg(long)]
    address: String,
    #[arg(long)]
    fault_seed: u64,
    #[arg(long)]
    fault_log: PathBuf,
    #[arg(long, default_value = DEAD_LETTERS)]
    dead_letters: PathBuf,
    #[command(flatten)]
    common: CommonArgs,
}

impl JobArgs {
    pub(super) async fn run<L: Lakehouse>(self) -> Result<(), Box<dyn Error>> {
        let drilled = self.common.start().await?;
        let (address, faults) = (serde_json::from_str(&self.address)?, Faults::new(self.fault_seed, &self.fault_log)?);
        let own = faults.inject(sink::<L>(&address), drilled.control.clone());
        let sink = Wrapped::new(own, Raced::new(sink::<L>(&address), faults));
        let inputs = purchases(&self.input, self.rows)?.into_iter().flat_map(|purchase| {
            let invalid = purchase.invalid_copy();
            [purchase].into_iter().chain(invalid)
        });
        let letters = FileSink::raw(&self.dead_letters, DEAD_LETTERS.parse()?);
        let job = Job::named("purchases")
            .source(MemorySource::new(inputs))
            .sink(drilled.sink(sink))
            .dead_letters_with(letters, |letter| format!("{}\n", letter.content))
            // With more pending commits, the writer runs far ahead, and few transactions are left to kill.
            .sink_options(|options| options.max_pending(2))
            .checkpoint_records(self.checkpoint_records.into())
            .batch_records(self.checkpoint_records.into());
        drilled.run(job).await?;
        Ok(drilled.finish("finished").await?)
    }
}
