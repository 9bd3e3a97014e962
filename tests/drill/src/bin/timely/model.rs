//! Runs the example for Timely Dataflow, a stream engine, as a child process of its crash test. The dataflow commits
//! once per *epoch*, which here is Timely's term for a batch of input events.
//!
//! The test, which is the parent process, must be able to pause the dataflow at a *kill point*, a named step of a
//! commit, and kill it there. This file adds the kill points to each worker's sink, and leaves the example unmodified.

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
        // After a restart, a sink finishes the commits that the killed process left behind. `wrap` makes it report each
        // of those to the parent, which counts them.
        let wrap = instrumented.sink_wrapper();
        // `apply_options` adds the kill points, and the directory in which the SDK records unfinished transactions.
        let apply_options = instrumented.sink_options();
        let sink_for_worker = move |worker| {
            let builder = EngineSinkBuilder::new(wrap(sink(&dir)?), api.clone());
            // A job that the coordinator does not know is either new, or the coordinator has lost its data. In the
            // second case, starting over would duplicate output. `first_start(true)` declares that the job is new, so
            // that the SDK registers it. This process cannot know whether its killed predecessor got that far, so it
            // always sets the option. That is safe here, because the test never loses the coordinator's data.
            Ok(apply_options(builder).worker(worker).first_start(true))
        };
        // The dataflow blocks its thread. Its workers use this handle to call the asynchronous SDK.
        let tokio = tokio::runtime::Handle::current();
        tokio::task::spawn_blocking(move || flow.run(&tokio, sink_for_worker)).await??;
        // The parent needs a summary line as the sign of completion, but ignores its text.
        Ok(instrumented.finish("all").await?)
    }
}
