//! Loads into files, against DuckDB and Polars.

use std::{
    fs,
    path::{Path, PathBuf},
    process::Command,
};

use anyhow::{Result, ensure};

use super::inputs::Input;
use crate::{Sample, measure, output, python};

/// Without `all_varchar`, DuckDB would change values such as `007`.
const DUCKDB: &str = r#"
import duckdb, os, sys
duckdb.execute("COPY (FROM read_csv(?, all_varchar = true)) TO 'out/all.jsonl' (FORMAT json)", [sys.argv[1]])
os.fsync(os.open("out/all.jsonl", os.O_RDONLY))
"#;
const DUCKDB_PARQUET: &str = r#"
import duckdb, os, sys
duckdb.execute("COPY (FROM read_json(?)) TO 'out/all.parquet'", [sys.argv[1]])
os.fsync(os.open("out/all.parquet", os.O_RDONLY))
"#;
const POLARS: &str = r#"
import os, polars, sys
scan = polars.scan_csv if sys.argv[1].endswith(".csv") else polars.scan_ndjson
scan(sys.argv[1]).sink_parquet("out/all.parquet")
os.fsync(os.open("out/all.parquet", os.O_RDONLY))
"#;
const TOTALS: &str = r#"
import duckdb, sys
column, extension = sys.argv[1:]
duckdb.execute("SET enable_progress_bar = false")
print(*duckdb.sql(f"SELECT count(*), sum({column}::bigint) FROM 'out/*.{extension}'").fetchall()[0], sep="|")
"#;

/// Loads into a temporary directory.
#[derive(Debug)]
pub struct Files {
    python: PathBuf,
}

impl Files {
    /// Installs DuckDB and Polars if they are missing.
    pub fn new() -> Result<Self> {
        Ok(Self { python: python(&["duckdb", "polars"])? })
    }

    /// CSV to JSON Lines with this build of `ingest`.
    pub fn ingest(&self, ingest: &Path, input: &Input) -> Result<Sample> {
        self.run(Command::new(ingest).arg(&input.path).arg("out"), input, "jsonl")
    }

    /// CSV to JSON Lines with DuckDB.
    pub fn duckdb(&self, input: &Input) -> Result<Sample> {
        self.run(Command::new(&self.python).args(["-c", DUCKDB]).arg(&input.path), input, "jsonl")
    }

    /// JSON Lines to Parquet with DuckDB.
    pub fn duckdb_parquet(&self, input: &Input) -> Result<Sample> {
        self.run(Command::new(&self.python).args(["-c", DUCKDB_PARQUET]).arg(&input.path), input, "parquet")
    }

    /// To Parquet with this build of `load`. `records` is its first argument.
    pub fn parquet(&self, load: &Path, records: &str, input: &Input) -> Result<Sample> {
        self.run(Command::new(load).args([records, &input.shape.name()]).arg(&input.path), input, "parquet")
    }

    /// To Parquet with Polars.
    pub fn polars(&self, input: &Input) -> Result<Sample> {
        self.run(Command::new(&self.python).args(["-c", POLARS]).arg(&input.path), input, "parquet")
    }

    fn run(&self, command: &mut Command, input: &Input, extension: &str) -> Result<Sample> {
        let dir = tempfile::tempdir()?;
        fs::create_dir(dir.path().join("out"))?;
        let sample = measure(command.current_dir(&dir))?;
        let mut check = Command::new(&self.python);
        let found = output(check.args(["-c", TOTALS, input.shape.first_column(), extension]).current_dir(&dir))?;
        ensure!(found == input.totals, "the count and the sum of the keys are {found} instead of {}", input.totals);
        Ok(sample)
    }
}
