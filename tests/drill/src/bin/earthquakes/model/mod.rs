//! The `earthquakes` job in a child process. The example is unmodified: the test only wraps its sinks.

pub(crate) mod dead_letters;

use std::{
    error::Error,
    path::{Path, PathBuf},
};

use clap::Args;
use earthquakes::{Position, Tally, job};
use ratified::{
    job::Job,
    sinks::file::{FileSink, FileStep},
};
use ratified_drill::CommonArgs;

use self::dead_letters::EventSource;
use crate::faults::BETWEEN_RENAMES;

/// The job's name at the coordinator.
const CLIENT: &str = "earthquakes";
/// Lines that are read and written at a time.
const BATCH_RECORDS: usize = 256;

/// How the job is run.
#[derive(Debug, Clone, Args)]
pub(crate) struct JobArgs {
    /// The catalogue.
    #[arg(long)]
    input: PathBuf,
    /// Where the visible files are.
    #[arg(long)]
    output: PathBuf,
    /// A checkpoint is taken after so many lines.
    #[arg(long)]
    checkpoint_records: u64,
    #[command(flatten)]
    common: CommonArgs,
}

impl JobArgs {
    pub(crate) async fn run(self) -> Result<(), Box<dyn Error>> {
        let drilled = self.common.start().await?;
        let renames = drilled.control.clone();
        let rejects = FileSink::raw(dead_letters_dir(&self.output), job::REJECTS.parse()?).on_step(move |step| {
            if matches!(step, FileStep::Rename { .. }) {
                renames.pass(BETWEEN_RENAMES);
            }
            Ok(())
        });
        let batch =
            usize::try_from(self.checkpoint_records).map_or(BATCH_RECORDS, |records| records.min(BATCH_RECORDS));
        let job = Job::named(CLIENT)
            .source(EventSource(job::CatalogueSource::new(&self.input)))
            .flat_map(job::transform)
            .sink(drilled.wrap_sink(job::sink(&self.output)?.build()?))
            .dead_letters_with(rejects, dead_letters::to_line)
            .checkpoint_records(self.checkpoint_records)
            .batch_records(batch);
        let summary = drilled.run(job).await?;
        let report = summary.last_attempt::<Position>().ok_or("the job was stopped before it opened")?;
        let Tally { lines, kept, filtered, rejected } = report.position.tally;
        Ok(drilled.finish(&format!("{lines} {kept} {filtered} {rejected}")).await?)
    }
}

/// What the job has said of its end, if it has.
pub(crate) fn parse_tally(words: &str) -> Option<Tally> {
    let numbers: Vec<u64> = words.split_whitespace().map_while(|word| word.parse().ok()).collect();
    match *numbers.as_slice() {
        [lines, kept, filtered, rejected] => Some(Tally { lines, kept, filtered, rejected }),
        _ => None,
    }
}

/// The directory of the dead letters, beside that of the output.
pub(crate) fn dead_letters_dir(output: &Path) -> PathBuf {
    output.with_file_name("dead-letters")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn four_numbers_are_a_tally() {
        let tally = Tally { lines: 10, kept: 5, filtered: 3, rejected: 2 };
        assert_eq!(parse_tally("10 5 3 2"), Some(tally));
        for wrong in ["", "10 5 3", "10 5 3 2 1", "10 5 x 2"] {
            assert_eq!(parse_tally(wrong), None);
        }
    }
}
