//! SQLite and Parquet files, through Python's own readers and writers.

use std::{path::Path, process::Command};

use crate::{job::lines, process::run};

const SQLITE: &str = "
import sqlite3, sys
db = sqlite3.connect(sys.argv[1], isolation_level=None)
for statement in sys.argv[2].split(';'):
    for (value,) in db.execute(statement):
        print(value)
";
const WRITE_PARQUET: &str = "
import os, sys, pyarrow, pyarrow.parquet
lines = open('input.txt').read().splitlines()
size = int(sys.argv[1])
os.mkdir('parquet')
for start in range(0, len(lines), size):
    pyarrow.parquet.write_table(pyarrow.table({'line': lines[start:start + size]}), f'parquet/{start:05}.parquet')
";
const READ_PARQUET: &str = "
import glob, sys, pyarrow.parquet
for path in glob.glob(sys.argv[1] + '/*.parquet'):
    table = pyarrow.parquet.ParquetFile(path).read(sys.argv[2:])
    for row in table.to_pylist():
        print(*(f'{field.type} {row[field.name]}' for field in table.schema), sep='|')
";

fn python(script: &str) -> Command {
    let mut command = Command::new(ratified_servers::python());
    command.args(["-c", script]);
    command
}

/// Runs statements that each select at most one column, and returns its values.
pub(crate) fn sqlite(database: &Path, statements: &str) -> Vec<String> {
    lines(&run(python(SQLITE).arg(database).arg(statements)))
}

/// Writes a scenario's rows again, as Parquet files of `rows_per_file` rows.
pub(crate) fn write_parquet(dir: &Path, rows_per_file: usize) {
    run(python(WRITE_PARQUET).arg(rows_per_file.to_string()).current_dir(dir));
}

/// The rows of a directory of Parquet files, as `TYPE VALUE|TYPE VALUE`.
pub(crate) fn read_parquet(dir: &Path, columns: &[&str]) -> Vec<String> {
    lines(&run(python(READ_PARQUET).arg(dir).args(columns)))
}
