//! A process commits a transaction and dies before it learns the outcome. Its successor finds the transaction's id on disk,
//! retries the commit under the same client name, and gets the outcome from the coordinator's preserver.

use std::{
    env,
    error::Error,
    path::Path,
    process::{self, Command, ExitCode},
};

use ratified::{
    ClientName, CoordinatorApi, Epoch, TxnId,
    pending::{FileStore, PendingStore},
    protocol::{BeginRequest, CommitRequest, Incarnation, OpenRequest},
};
use ratified_coordinator::{Config, Coordinator};
use uuid::Uuid;

/// The client name is the same in every process of the job.
const CLIENT: &str = "orders";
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

/// Starts the job twice, and restarts the coordinator in between.
async fn demonstrate() -> Result<(), Box<dyn Error>> {
    let dir = tempfile::tempdir()?;
    for (step, expected) in [("Starting", CRASHED), ("Restarting", 0)] {
        println!("{step} the coordinator and the job.");
        let coordinator = Coordinator::start(Config::local(dir.path().join("coordinator"))).await?;
        let mut job = Command::new(env::current_exe()?);
        job.args(["job", &coordinator.base_url()]).arg(dir.path().join("pending"));
        let status = tokio::task::spawn_blocking(move || job.status()).await??;
        coordinator.shutdown().await?;
        if status.code() != Some(expected) {
            return Err(format!("the job ended with {status}").into());
        }
    }
    Ok(())
}

async fn job(url: &str, pending_dir: &Path) -> Result<(), Box<dyn Error>> {
    let api = CoordinatorApi::new(url)?;
    let client: ClientName = CLIENT.parse()?;
    let pending = FileStore::new(pending_dir).open(&client).await?;

    // Each start gets a new epoch, which fences the previous process.
    let incarnation = Incarnation::new(Uuid::new_v4());
    let epoch =
        api.open(&client, &OpenRequest { incarnation, owner: None, create: true, generation: None }).await?.epoch;
    println!("  opened client {client} with epoch {epoch}");

    if let Some(&id) = pending.contents().entries.keys().next() {
        println!("  found pending id {id} on disk");
        let retried = api.commit(&client, id, &commit_request(epoch), None).await?;
        println!(
            "  retried the commit: {}, replayed: {}, preserved: {}",
            retried.state, retried.replayed, retried.preserved
        );
        pending.remove(id).await?;
        return if retried.replayed { Ok(()) } else { Err("the commit was carried out twice".into()) };
    }

    let id = TxnId::try_from(Uuid::now_v7())?;
    pending.begin(id).await?;
    println!("  persisted pending id {id}");
    api.begin(&client, id, &BeginRequest { epoch: Some(epoch), ..BeginRequest::default() }).await?;
    let _lost_response = api.commit(&client, id, &commit_request(epoch), None).await;
    println!("  sent the commit, lost its response, and crashed");
    process::exit(CRASHED)
}

fn commit_request(epoch: Epoch) -> CommitRequest {
    CommitRequest { epoch: Some(epoch), ..CommitRequest::default() }
}
