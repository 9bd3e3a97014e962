//! A participant that does what it is told on its standard input, a line at a time.
//!
//! ```text
//! join <client> <txnId> <epoch> <from> <to>    joins, stages the numbers from..to and flushes: `flushed <txnId>`
//! idle                                          waits until nothing is left to do: `idle`
//! ```

use std::{
    io::{self, BufRead, Write},
    sync::Arc,
    thread,
};

use ratified::{
    BoxError, ClientName, Epoch, TxnId,
    participant::{Participant, ParticipantError},
    pending::FileStore,
    sinks::file::FileSink,
};
use ratified_crash::{
    Control,
    job::{JobSpec, OUT, Row, Workload},
};
use rustix::process::{Signal, getpid, kill_process};
use tokio::sync::mpsc;

/// Runs the participant that a [`JobSpec`] in JSON describes, until its stdin ends. Its stdin carries commands, so it kills
/// itself at the first pass of its point instead of waiting for the parent.
///
/// # Errors
/// The participant failed.
///
/// # Panics
/// If a command is invalid.
pub async fn run(json: &str) -> Result<(), BoxError> {
    let spec: JobSpec = serde_json::from_str(json)?;
    let fatal = spec.hold.clone();
    let control = Arc::new(Control::observed(move |point| {
        if fatal.as_ref().is_some_and(|(fatal, _)| fatal == point) {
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
    say(&format!("open {} {}", report.applied, report.pending.len()));
    // A thread of its own: nobody waits for it when the process ends.
    let (told, mut lines) = mpsc::unbounded_channel();
    thread::spawn(move || io::stdin().lock().lines().map_while(Result::ok).try_for_each(|line| told.send(line)));
    loop {
        tokio::select! {
            line = lines.recv() => match line {
                Some(line) => obey(&participant, &line).await?,
                None => return Ok(()),
            },
            error = participant.failed() => return Err(error.into()),
        }
    }
}

async fn obey(participant: &Participant<FileSink<Row>>, line: &str) -> Result<(), ParticipantError> {
    let words: Vec<_> = line.split(' ').collect();
    match *words.as_slice() {
        ["join", client, txn_id, epoch, from, to] => {
            let (client, txn_id): (ClientName, TxnId) = (client.parse().unwrap(), txn_id.parse().unwrap());
            let branch = match participant.join(&client, txn_id, Epoch::new(epoch.parse().unwrap())).await {
                Ok(branch) => branch,
                Err(error) => {
                    say(&format!("refused {error}"));
                    return Ok(());
                }
            };
            let numbers = from.parse().unwrap()..to.parse().unwrap();
            branch.write(numbers.map(Row::new).collect()).await?;
            branch.flush().await?;
            say(&format!("flushed {txn_id}"));
        }
        ["idle"] => {
            participant.until_idle().await?;
            say("idle");
        }
        _ => panic!("{line:?}"),
    }
    Ok(())
}

fn say(line: &str) {
    let mut out = io::stdout().lock();
    writeln!(out, "{line}").and_then(|()| out.flush()).unwrap();
}
