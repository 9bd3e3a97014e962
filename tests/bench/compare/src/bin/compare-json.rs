//! `ingest` on JSON objects without line ends, against the same objects as JSON Lines.
//!
//! If `EARLIER_INGEST` names another build of `ingest`, JSON Lines are compared with that too.

use std::{
    env,
    fs::{self, File},
    io::{BufRead as _, BufReader, BufWriter, Write as _},
    path::{Path, PathBuf},
    process::Command,
};

use anyhow::{Result, ensure};
use ratified_compare::{Options, Ratio, Report, Sample, interleave, measure, release_bin};
use serde_json::{Value, json};

fn event(id: u64) -> Value {
    let mixed = id.wrapping_mul(0x9e37_79b9_7f4a_7c15);
    json!({
        "id": id, "session": format!("{mixed:032x}"), "url": format!("https://shop.example/items/{}", mixed % 9973),
        "at": "2026-03-01T10:00:00Z", "device": {"os": "linux", "width": mixed % 2000}, "tags": ["a", "b"],
        "note": if id.is_multiple_of(20) { "a \"quoted\" word" } else { "" },
    })
}

fn write(path: PathBuf, rows: u64, form: fn(Value) -> String) -> Result<(PathBuf, u64)> {
    eprintln!("writing {rows} rows");
    let mut file = BufWriter::new(File::create(&path)?);
    (0..rows).try_for_each(|id| file.write_all(form(event(id)).as_bytes()))?;
    file.into_inner()?.sync_all()?;
    Ok((path, rows))
}

fn load(ingest: &Path, (input, rows): &(PathBuf, u64)) -> Result<Sample> {
    let out = tempfile::tempdir()?;
    let sample = measure(Command::new(ingest).arg(input).arg(out.path()))?;
    let mut lines = 0;
    for entry in fs::read_dir(out.path())? {
        let path = entry?.path();
        if path.extension().is_some_and(|extension| extension == "jsonl") {
            lines += BufReader::new(File::open(path)?).split(b'\n').count() as u64;
        }
    }
    ensure!(lines == *rows, "{lines} rows instead of {rows}");
    Ok(sample)
}

fn main() -> Result<()> {
    let options = Options::with_parts(&["speed", "memory"]);
    let (rows, rounds, mut report) = (options.rows.unwrap_or(3_000_000), options.rounds, Report::default());
    let (ingest, dir) = (release_bin("ingest", "ingest", &[])?, tempfile::tempdir()?);
    let joined = write(dir.path().join("joined.json"), rows, |event| event.to_string())?;
    if options.runs("speed") {
        let lines = write(dir.path().join("lines.json"), rows, |event| format!("{event}\n"))?;
        let indented = write(dir.path().join("indented.json"), rows, |event| format!("{event:#}\n"))?;
        let [of_lines, of_joined, of_indented] = interleave(
            rounds,
            [
                ("JSON Lines", &mut || load(&ingest, &lines)),
                ("without line ends", &mut || load(&ingest, &joined)),
                ("indented", &mut || load(&ingest, &indented)),
            ],
        )?;
        report.ratio("without line ends, against JSON Lines", Ratio::of_speeds(&of_joined, &of_lines), 0.8);
        report.ratio("indented, against JSON Lines", Ratio::of_speeds(&of_indented, &of_lines), 0.0);
        if let Some(earlier) = env::var_os("EARLIER_INGEST").map(PathBuf::from) {
            let [now, before] = interleave(
                rounds,
                [("JSON Lines", &mut || load(&ingest, &lines)), ("earlier build", &mut || load(&earlier, &lines))],
            )?;
            report.ratio("JSON Lines, against the earlier build", Ratio::of_speeds(&now, &before), 0.95);
        }
    }
    if options.runs("memory") {
        let tenth = write(dir.path().join("tenth.json"), rows / 10, |event| event.to_string())?;
        let [small, large] =
            interleave(rounds, [("a tenth", &mut || load(&ingest, &tenth)), ("all", &mut || load(&ingest, &joined))])?;
        report.at_most("peak memory at ten times the size", large.peak_mib / small.peak_mib, 1.25);
    }
    report.finish()
}
