//! Runs the example job `earthquakes` as a child process of its crash test. The job reads a CSV file of earthquakes. It
//! writes the valid events to one file sink, and the rejected lines, its *dead letters*, to another.
//!
//! The test, which is the parent process, must be able to pause the job at a *kill point*, a named step of a commit,
//! and kill it there. This file adds the kill points, and leaves the example's own code unmodified.

pub(crate) mod dead_letters;

use std::{
    error::Error,
    path::{Path, PathBuf},
};

use clap::Args;
use earthquakes::{Position, Tally, job};
use ratified::{job::Job, sinks::file::FileSink, spi::FileStep};
use ratified_drill::CommonArgs;

use self::dead_letters::EventSource;
use crate::faults::BETWEEN_RENAMES;

/// The job's name at the coordinator.
const CLIENT: &str = "earthquakes";
/// The maximum number of lines in one batch.
const BATCH_RECORDS: usize = 256;

/// The command line of the job's process.
#[derive(Debug, Clone, Args)]
pub(crate) struct JobArgs {
    /// Earthquake CSV file.
    #[arg(long)]
    input: PathBuf,
    /// Directory in which the output is published.
    #[arg(long)]
    output: PathBuf,
    /// Lines per checkpoint.
    #[arg(long)]
    checkpoint_records: u64,
    #[command(flatten)]
    common: CommonArgs,
}

impl JobArgs {
    /// Runs the job to the end of its input, and reports its counts to the parent process.
    pub(crate) async fn run(self) -> Result<(), Box<dyn Error>> {
        // Connect to the parent process and to the coordinator. `instrumented` adds the standard kill points.
        let instrumented = self.common.start().await?;
        // Add one more kill point. A file sink publishes a file by renaming it, and a commit publishes the events
        // before the dead letters. When the dead-letter sink is about to rename, the commit is therefore half
        // published.
        let control = instrumented.control.clone();
        // `job` is the example's module, and `job::REJECTS` is its file name prefix for rejected lines.
        let dead_letter_sink =
            FileSink::raw(dead_letters_dir(&self.output), job::REJECTS.parse()?).on_step(move |step| {
                if matches!(step, FileStep::Rename { .. }) {
                    // Report this kill point to the parent, and block if the parent has chosen it for a kill.
                    control.pass(BETWEEN_RENAMES);
                }
                Ok(())
            });
        // Limit a batch to the size of one checkpoint.
        let batch_size =
            usize::try_from(self.checkpoint_records).map_or(BATCH_RECORDS, |records| records.min(BATCH_RECORDS));
        let job = Job::named(CLIENT)
            .source(EventSource(job::CatalogueSource::new(&self.input)))
            .flat_map(job::transform)
            .sink(instrumented.wrap_sink(job::sink(&self.output)?.build()?))
            .dead_letters_with(dead_letter_sink, dead_letters::to_line)
            .checkpoint_records(self.checkpoint_records)
            .batch_records(batch_size);
        let summary = instrumented.run(job).await?;
        // The source keeps its line counts (`tally`) in its position, which each commit stores and each restart
        // restores. The final position therefore has the counts of the whole input, including the lines that killed
        // processes read.
        let report = summary.last_attempt::<Position>().ok_or("the job was stopped before it opened")?;
        let Tally { lines, kept, filtered, rejected } = report.position.tally;
        Ok(instrumented.finish(&format!("{lines} {kept} {filtered} {rejected}")).await?)
    }
}

/// Parses the summary that [`JobArgs::run`] reports: the numbers of lines read, kept, filtered and rejected.
pub(crate) fn parse_tally(line: &str) -> Option<Tally> {
    let numbers: Vec<u64> = line.split_whitespace().map_while(|word| word.parse().ok()).collect();
    match *numbers.as_slice() {
        [lines, kept, filtered, rejected] => Some(Tally { lines, kept, filtered, rejected }),
        _ => None,
    }
}

/// Returns the directory of the dead letters, which is beside that of the output.
pub(crate) fn dead_letters_dir(output: &Path) -> PathBuf {
    output.with_file_name("dead-letters")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_summary_must_have_exactly_four_numbers() {
        let tally = Tally { lines: 10, kept: 5, filtered: 3, rejected: 2 };
        assert_eq!(parse_tally("10 5 3 2"), Some(tally));
        for invalid in ["", "10 5 3", "10 5 3 2 1", "10 5 x 2"] {
            assert_eq!(parse_tally(invalid), None);
        }
    }
}
