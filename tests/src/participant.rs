//! A child process that takes part in another process's transactions, for the crash tests of participants.
//!
//! A participant stages data in a transaction that it does not own, and applies the coordinator's decision. At startup
//! this one prints `open <applied> <pending>`, the counts from its recovery. It then reads one command per line from
//! stdin:
//!
//! ```text
//! join <client> <txnId> <epoch> <from> <to>    joins, stages the numbers from..to and flushes;
//!                                              prints `flushed <txnId>` or `refused <error>`
//! idle                                         waits until no work is left; prints `idle`
//! ```

use std::{
    io::{self, BufRead, Write},
    sync::Arc,
    thread,
};

use ratified::{
    BoxError, ClientName, Epoch, TxnId,
    engine::participant::{Participant, ParticipantError},
    pending::FileStore,
    sinks::file::FileSink,
    spi::ParticipantTuning as _,
};
use ratified_crash::{
    Control,
    job::{JobSpec, OUT, Row, Workload},
};
use rustix::process::{Signal, getpid, kill_process};
use tokio::sync::mpsc;

/// Runs the participant that a [`JobSpec`] in JSON describes, until stdin is closed.
///
/// Other test jobs block at their kill point and wait for the parent on stdin. Here stdin carries commands, so the
/// process kills itself when it first reaches the point.
///
/// # Errors
/// The participant failed.
///
/// # Panics
/// If a command is invalid.
pub async fn run(json: &str) -> Result<(), BoxError> {
    let spec: JobSpec = serde_json::from_str(json)?;
    let kill_point = spec.hold.clone();
    let control = Arc::new(Control::observed(move |point| {
        if kill_point.as_ref().is_some_and(|(name, _)| name == point) {
            kill_process(getpid(), Signal::KILL).unwrap();
            // The signal may take a moment to arrive.
            loop {
                thread::park();
            }
        }
    }));
    let job = Workload { spec, control: control.clone() };
    let participant = Participant::builder(job.spec.name.parse()?, job.files(OUT)?, job.spec.coordinator()?)
        .pending(FileStore::new(&job.spec.pending))
        .poll_wait(std::time::Duration::from_secs(2))
        .on_point(move |point| control.pass_named(&format!("{point:?}").to_lowercase()))
        .open()
        .await?;
    let report = participant.report();
    print_line(&format!("open {} {}", report.applied, report.pending.len()));
    // A detached thread reads stdin, so that a blocked read cannot delay the exit of the process.
    let (sender, mut lines) = mpsc::unbounded_channel();
    thread::spawn(move || io::stdin().lock().lines().map_while(Result::ok).try_for_each(|line| sender.send(line)));
    loop {
        tokio::select! {
            line = lines.recv() => match line {
                Some(line) => execute(&participant, &line).await?,
                None => return Ok(()),
            },
            error = participant.failed() => return Err(error.into()),
        }
    }
}

async fn execute(participant: &Participant<FileSink<Row>>, line: &str) -> Result<(), ParticipantError> {
    let words: Vec<_> = line.split(' ').collect();
    match *words.as_slice() {
        ["join", client, txn_id, epoch, from, to] => {
            let client: ClientName = client.parse().unwrap();
            let txn_id: TxnId = txn_id.parse().unwrap();
            let branch = match participant.join(&client, txn_id, Epoch::new(epoch.parse().unwrap())).await {
                Ok(branch) => branch,
                Err(error) => {
                    print_line(&format!("refused {error}"));
                    return Ok(());
                }
            };
            let numbers = from.parse().unwrap()..to.parse().unwrap();
            branch.write(numbers.map(Row::new).collect()).await?;
            branch.flush().await?;
            print_line(&format!("flushed {txn_id}"));
        }
        ["idle"] => {
            participant.until_idle().await?;
            print_line("idle");
        }
        _ => panic!("invalid command {line:?}"),
    }
    Ok(())
}

fn print_line(line: &str) {
    let mut out = io::stdout().lock();
    writeln!(out, "{line}").and_then(|()| out.flush()).unwrap();
}
