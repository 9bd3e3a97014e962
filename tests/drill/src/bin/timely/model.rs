//! The child process of the Timely crash test. It runs the example dataflow, which commits once per *epoch*: a batch of
//! input events.
//!
//! The parent process, which is the test, must be able to hold the dataflow at a chosen step of a commit and kill it
//! there. The example is unmodified: this file only adds those *kill points* to each worker's sink.

use std::{error::Error, path::PathBuf};

use clap::Args;
use ratified::EngineSinkBuilder;
use ratified_drill::CommonArgs;
use timely_sink::{Flow, sink};

/// The command line of the dataflow's process.
#[derive(Debug, Clone, Args)]
pub(crate) struct JobArgs {
    /// Earthquake CSV file.
    #[arg(long)]
    input: PathBuf,
    /// Directory of the output and the checkpoints.
    #[arg(long)]
    dir: PathBuf,
    /// Number of times to read the input file.
    #[arg(long)]
    passes: u64,
    /// Events per epoch.
    #[arg(long)]
    epoch_events: usize,
    /// Number of workers.
    #[arg(long)]
    workers: u32,
    #[command(flatten)]
    common: CommonArgs,
}

impl JobArgs {
    /// Runs the dataflow to the end of its input, and reports the end to the parent process.
    pub(crate) async fn run(self) -> Result<(), Box<dyn Error>> {
        let Self { input, dir, passes, epoch_events, workers, common } = self;
        // Connect to the parent process and to the coordinator.
        let instrumented = common.start().await?;
        let flow = Flow { input, passes, epoch_events, workers, dir: dir.clone() };
        let api = instrumented.api.clone();
        // `wrap` makes a sink notify the parent of each commit that it finishes for a killed process. `apply_options`
        // adds the kill points, and the directory in which the SDK records unfinished transactions.
        let wrap = instrumented.sink_wrapper();
        let apply_options = instrumented.sink_options();
        let sink_for_worker = move |worker| {
            let builder = EngineSinkBuilder::new(wrap(sink(&dir)?), api.clone());
            // The SDK registers an unknown job only on a declared first start, because the coordinator might have lost
            // its data. A kill may come before that registration, so every start is declared as the first. That is safe
            // here, because the test never loses the coordinator's data.
            Ok(apply_options(builder).worker(worker).first_start(true))
        };
        let tokio = tokio::runtime::Handle::current();
        tokio::task::spawn_blocking(move || flow.run(&tokio, sink_for_worker)).await??;
        // The parent needs a summary line as the sign of completion, but ignores its text.
        Ok(instrumented.finish("all").await?)
    }
}
