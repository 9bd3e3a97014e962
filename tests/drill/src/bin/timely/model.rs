//! The dataflow as a process of a drill: its sinks are decorated from outside, it knows nothing of it.

use std::{error::Error, path::PathBuf};

use clap::Args;
use ratified::EngineSinkBuilder;
use ratified_drill::CommonArgs;
use timely_sink::{Flow, sink};

/// How the dataflow is run.
#[derive(Debug, Clone, Args)]
pub(crate) struct JobArgs {
    /// The catalogue.
    #[arg(long)]
    input: PathBuf,
    /// Where output and checkpoints are.
    #[arg(long)]
    dir: PathBuf,
    /// How often the catalogue is read.
    #[arg(long)]
    passes: u64,
    /// How many events make an epoch.
    #[arg(long)]
    epoch_events: usize,
    /// How many workers there are.
    #[arg(long)]
    workers: u32,
    #[command(flatten)]
    common: CommonArgs,
}

impl JobArgs {
    pub(crate) async fn run(self) -> Result<(), Box<dyn Error>> {
        let Self { input, dir, passes, epoch_events, workers, common } = self;
        let drilled = common.start().await?;
        let flow = Flow { input, passes, epoch_events, workers, dir: dir.clone() };
        let api = drilled.api.clone();
        let wrap = drilled.sink_wrapper();
        let options = drilled.sink_options();
        let sinks = move |worker| {
            Ok(options(EngineSinkBuilder::new(wrap(sink(&dir)?), api.clone()))
                .worker(worker)
                // The drill keeps what the coordinator knows, but may kill the dataflow before it is known.
                .first_start(true))
        };
        let tokio = tokio::runtime::Handle::current();
        tokio::task::spawn_blocking(move || flow.run(&tokio, sinks)).await??;
        Ok(drilled.finish("all").await?)
    }
}
