//! The job that is killed: it appends purchases to the table.

use std::{
    error::Error,
    fs,
    path::{Path, PathBuf},
    sync::Arc,
};

use clap::Args;
use ratified::{
    Cause, JobSinkBuilder,
    job::{Job, MemorySource},
    pending::FileStore,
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
use crate::{Control, DrillError, DrilledSink, NearCoordinator, cli, of_subject};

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
    #[command(flatten)]
    common: cli::CommonArgs,
}

impl JobArgs {
    pub(super) async fn run<L: Lakehouse>(self) -> Result<(), Box<dyn Error>> {
        let control = Control::start()?;
        let cli::CommonArgs { data_dir, coordinator, sabotage } = self.common;
        let coordinator = NearCoordinator::start(coordinator.as_deref(), &data_dir.join("coordinator")).await?;
        let (address, faults) = (serde_json::from_str(&self.address)?, Faults::new(self.fault_seed, &self.fault_log)?);
        let sink =
            Raced { own: faults.inject(sink::<L>(&address), control.clone()), rival: sink::<L>(&address), faults };
        let points = control.clone();
        let sink = JobSinkBuilder::new(DrilledSink::new(sink, control.clone(), sabotage), coordinator.api()?)
            .pending(FileStore::new(data_dir.join("pending")))
            .first_start(true)
            // Otherwise the writer runs far ahead, and few transactions are left to kill.
            .max_pending(2)
            .on_point(move |point| points.point(point));
        let copy = |purchase: Purchase, emit: &mut Vec<Purchase>| {
            emit.push(purchase);
            Ok::<_, Cause>(())
        };
        Job::new("purchases".parse()?, MemorySource::new(purchases(&self.input, self.rows)?), copy, sink)
            .checkpoint_records(self.checkpoint_records.into())
            .batch_records(self.checkpoint_records.into())
            .run()
            .await?;
        coordinator.stop().await?;
        control.done("finished");
        Ok(())
    }
}
