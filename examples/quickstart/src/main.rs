//! A process commits a transaction and dies before it learns the outcome. Its successor finds the transaction's id on
//! disk, and gets the outcome from the coordinator under the same client name.

use std::{
    env,
    error::Error,
    path::Path,
    process::{self, Command, ExitCode},
    time::Duration,
};

use ratified::{
    Client, Recovered, TxnError,
    testkit::{NetworkFault, Operation, TestCoordinator},
};

const CRASHED: i32 = 137;

#[tokio::main]
async fn main() -> ExitCode {
    let args: Vec<String> = env::args().skip(1).collect();
    let result = match &args[..] {
        [command, url, pending] if command == "job" => job(url, Path::new(pending)).await,
        _ => demonstrate().await,
    };
    if let Err(error) = result {
        eprintln!("error: {error}");
        return ExitCode::FAILURE;
    }
    ExitCode::SUCCESS
}

/// Starts the job twice. The first gets no response to its commit, and the coordinator restarts before the second.
async fn demonstrate() -> Result<(), Box<dyn Error>> {
    let coordinator = TestCoordinator::start().await;
    let mut job = Command::new(env::current_exe()?);
    job.args(["job", &coordinator.url()]).arg(coordinator.pending_dir());

    println!("Starting the job on a network that loses every response to a commit.");
    coordinator.inject_always(Operation::Commit, NetworkFault::LoseResponse);
    run(&mut job, CRASHED)?;

    println!("Restarting the coordinator and the job.");
    coordinator.heal();
    coordinator.restart().await;
    run(&mut job, 0)
}

fn run(job: &mut Command, expected: i32) -> Result<(), Box<dyn Error>> {
    let status = job.status()?;
    if status.code() == Some(expected) { Ok(()) } else { Err(format!("the job ended with {status}").into()) }
}

async fn job(url: &str, pending_dir: &Path) -> Result<(), Box<dyn Error>> {
    // The name is the same in every process of the job.
    let options = Client::named("orders").coordinator(url).pending_dir(pending_dir);
    let client = options.deadline(Duration::from_secs(3)).open().await?;
    for txn in client.recover().await? {
        match txn {
            Recovered::Committed(txn) => {
                println!("  recovered {}: committed with {:?}", txn.id(), txn.payload::<String>()?);
                txn.finish().await?;
            }
            Recovered::Aborted(txn) => txn.finish().await?,
            Recovered::Prepared(txn) => txn.abort().await?.finish().await?,
        }
    }
    if let Some(last) = client.last_commit() {
        println!("  the preserver reports {:?}, so the batch is not written again", client.outcome(last.id()).await?);
        return Ok(());
    }

    let txn = client.begin().await?;
    println!("  persisted pending id {}", txn.id());
    match txn.commit("batch 1").await {
        Err(TxnError::OutcomeUnknown { .. }) => {
            println!("  the outcome is unknown, and the process crashes");
            process::exit(CRASHED)
        }
        committed => Ok(committed?.finish().await?),
    }
}
