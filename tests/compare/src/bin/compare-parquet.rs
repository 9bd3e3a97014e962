//! CSV to Parquet against pyarrow's streaming reader and writer, and the job's peak memory at two input sizes.

use std::{
    fs::{self, File},
    io::{BufWriter, Write},
    path::Path,
    process::Command,
};

use anyhow::{Result, ensure};
use ratified_compare::{Options, Report, Sample, interleave, measure, output, python, release_bin};

const PYARROW: &str = "
from pyarrow import csv, parquet
reader = csv.open_csv('orders.csv')
with parquet.ParquetWriter('orders/all.parquet', reader.schema) as writer:
    for batch in reader:
        writer.write_batch(batch)
";
const COUNT: &str = r#"
import duckdb
print(*duckdb.sql("""select count(*), sum(id), count_if(customer = 'customer-' || (id % 9973) and cents = id % 50000)
                     from 'orders/*.parquet'""").fetchall()[0])
"#;

fn main() -> Result<()> {
    let options = Options::with_parts(&["speed", "memory"]);
    let (job, python) = (release_bin("ingest", "csv-to-parquet", &["parquet"])?, python(&["pyarrow", "duckdb"])?);
    let (rows, top, mut report) = (options.rows.unwrap_or(10_000_000).max(10), tempfile::tempdir()?, Report::default());
    let input = |rows: u64| top.path().join(format!("{rows}.csv"));
    let run = |command: &mut Command, rows: u64| -> Result<Sample> {
        let dir = tempfile::tempdir_in(&top)?;
        fs::hard_link(input(rows), dir.path().join("orders.csv"))?;
        fs::create_dir(dir.path().join("orders"))?;
        let sample = measure(command.current_dir(&dir))?;
        let found = output(Command::new(&python).args(["-c", COUNT]).current_dir(&dir))?;
        let expected = format!("{rows} {} {rows}", rows * (rows + 1) / 2);
        ensure!(found.ends_with(&expected), "rows, sum of ids and correct rows are {found}, not {expected}");
        Ok(sample)
    };
    let ours = |rows| run(&mut Command::new(&job), rows);
    write_orders(&input(rows), rows)?;
    if options.runs("speed") {
        let mut peer = || run(Command::new(&python).args(["-c", PYARROW]), rows);
        let [ours, peer] = interleave(options.rounds, [("ratified", &mut || ours(rows)), ("pyarrow", &mut peer)])?;
        report.at_least("CSV to Parquet, rows/s relative to pyarrow", peer.seconds / ours.seconds, 0.9);
    }
    if options.runs("memory") {
        let tenth = rows / 10;
        write_orders(&input(tenth), tenth)?;
        let samples = interleave(options.rounds, [("a tenth", &mut || ours(tenth)), ("all rows", &mut || ours(rows))])?;
        for (rows, sample) in [tenth, rows].into_iter().zip(samples) {
            report.at_most(&format!("Peak MiB at {rows} rows"), sample.peak_mib, 256.0);
        }
    }
    report.finish()
}

fn write_orders(path: &Path, rows: u64) -> Result<()> {
    let mut file = BufWriter::new(File::create(path)?);
    writeln!(file, "id,customer,cents")?;
    (1..=rows).try_for_each(|id| writeln!(file, "{id},customer-{},{}", id % 9973, id % 50_000))?;
    Ok(file.into_inner()?.sync_all()?)
}
