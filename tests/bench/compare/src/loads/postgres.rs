//! CSV to a PostgreSQL table with a primary key, against psql. The server has default settings.

use std::{path::Path, process::Command};

use anyhow::{Result, ensure};
use ratified_servers::Postgres;

use super::inputs::{Input, Shape};
use crate::{Sample, measure};

const UPSERT: &str = "INSERT INTO loaded SELECT * FROM incoming ON CONFLICT (id) DO UPDATE SET placed_at = \
    excluded.placed_at, basket = excluded.basket, customer = excluded.customer, address = excluded.address, note = \
    excluded.note, amount = excluded.amount, quantity = excluded.quantity, is_paid = excluded.is_paid";

/// Loads into a new table.
#[derive(Debug)]
pub struct Tables {
    server: Postgres,
}

impl Tables {
    /// Starts the server.
    pub fn start() -> Self {
        Self { server: Postgres::start_with(&[("max_prepared_transactions", "0")]) }
    }

    /// With this build of `load`. `records` is its first argument.
    pub fn job(&self, load: &Path, records: &str, input: &Input, is_upsert: bool) -> Result<Sample> {
        let dir = tempfile::tempdir()?;
        let mut job = Command::new(load);
        job.args([records, &input.shape.name()]).arg(&input.path).arg(if is_upsert { "upsert" } else { "append" });
        let sample = self.load(job.arg(self.server.url()).current_dir(&dir), input, is_upsert)?;
        let letters = format!(" {} dead letter", input.rejected);
        ensure!(input.rejected == 0 || sample.stdout.contains(&letters), "expected{letters}s: {}", sample.stdout);
        Ok(sample)
    }

    /// With `\copy`, which for an upsert fills a temporary table.
    pub fn psql(&self, input: &Input, is_upsert: bool) -> Result<Sample> {
        let copy = |table| format!("\\copy {table} FROM '{}' CSV HEADER", input.path.display());
        let statements = match is_upsert {
            true => {
                vec!["CREATE TEMPORARY TABLE incoming (LIKE loaded)".to_owned(), copy("incoming"), UPSERT.to_owned()]
            }
            false => vec![copy("loaded")],
        };
        let mut psql = Command::new("psql");
        psql.args(["--no-psqlrc", "--single-transaction", &self.server.url()]);
        self.load(psql.args(statements.iter().flat_map(|statement| ["-c", statement])), input, is_upsert)
    }

    /// For an upsert, the table starts with the even keys.
    fn load(&self, command: &Command, input: &Input, is_upsert: bool) -> Result<Sample> {
        let existing = input.totals.split_once('|').filter(|_| is_upsert).map_or("0", |(count, _)| count);
        self.server
            .sql(&format!("DROP SCHEMA IF EXISTS ratified CASCADE; CREATE TABLE loaded ({})", input.shape.columns()));
        let mut written = "true";
        if input.shape == Shape::Payments {
            self.server.sql(&format!("INSERT INTO loaded (id, amount) SELECT generate_series(2, {existing}, 2), 0"));
            written = "amount > 0";
        }
        self.server.sql("CHECKPOINT");
        let sample = measure(command)?;
        let totals = self
            .server
            .sql(&format!("SELECT count(*), sum({}) FROM loaded WHERE {written}", input.shape.first_column()));
        ensure!(totals == input.totals, "the count and the sum of the keys are {totals} instead of {}", input.totals);
        self.server.sql("DROP TABLE loaded");
        Ok(sample)
    }
}
