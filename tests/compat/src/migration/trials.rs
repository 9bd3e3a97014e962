//! The faults of a rolling deploy. Each trial returns the number of its jobs.

use std::{fs, process::Command, time::Duration};

use ratified_servers::launcher::Signal;
use ratified_tests::poll;

use super::{
    Place, REFUSAL, Setup, Sink,
    job::{LiveJob, commits, keeps_committing, refuses, start_committing},
    limiter::Limiter,
};
use crate::process::{Coordinator, Process};

const STEPS: [&str; 7] = ["begun", "staged", "prepared", "committed", "decided", "applied", "acked"];
/// The first commit of a new copy converts the records, and the second one is narrow.
const FIRST_COMMITS: usize = 2;
/// Longer than the job's `standby_timeout`, so that a standby has had every chance to act.
const STANDBY_ROUND: Duration = Duration::from_secs(4);
const COMMANDS: [&str; 6] =
    ["accept", "seek --to destination", "seek --to start", "seek --to end", "seek --to 5", "reset"];

/// Kills the new copy after each write of its takeover and its first commits. Each kill needs a new job, because a
/// job migrates only once.
pub(super) async fn kill_at_each_step(setup: &Setup) -> usize {
    let limiter = Limiter::new();
    let server = limiter.relay(&setup.server().address());
    let coordinator = limiter.relay(&setup.coordinator().url);
    let mut jobs = 0;
    for writes in 1.. {
        let mut job = LiveJob::create(setup);
        job.server.clone_from(&server);
        job.coordinator.clone_from(&coordinator);
        let old = job.start_old_owner().await;
        let budget = limiter.allow(writes);
        let mut new = Process::start(&mut job.current());
        poll::until_some("the new copy to write", || {
            new.assert_running();
            budget.is_used_up().then_some(())
        })
        .await;
        new.signal(Signal::KILL);
        new.wait().await;
        drop(old);
        limiter.allow(usize::MAX);
        roll_back_and_forward(job, &new).await;
        jobs += 1;
        if commits(&new) > FIRST_COMMITS {
            break;
        }
    }
    if setup.place == Place::Directory {
        jobs += kill_between_local_writes(setup).await;
    }
    jobs
}

/// The writes to a state directory pass no relay.
async fn kill_between_local_writes(setup: &Setup) -> usize {
    for skip in 0..FIRST_COMMITS {
        for step in STEPS {
            let job = LiveJob::create(setup);
            job.start_old_owner().await;
            let mut new = Process::start(job.current().env("KILL_AT", step).env("KILL_SKIP", skip.to_string()));
            assert_eq!(new.wait().await.code(), None, "the new copy was not killed at {step}");
            roll_back_and_forward(job, &new).await;
        }
    }
    FIRST_COMMITS * STEPS.len()
}

/// Starts the old release again. It may continue only if the killed copy has committed nothing.
async fn roll_back_and_forward(job: LiveJob, killed: &Process) {
    let mut old = Process::start(&mut job.old());
    poll::until_some("the old copy to commit or stop", || (old.has_exited() || commits(&old) > 0).then_some(())).await;
    if commits(killed) > 0 || old.has_exited() {
        refuses(&mut old, 0).await;
    }
    drop(old);
    let new = job.current();
    job.finish(new).await;
}

/// Freezes the old owner at each step of a commit. It wakes up after the new copy has committed.
pub(super) async fn wake_old_owners(setup: &Setup) -> usize {
    for step in STEPS {
        let job = LiveJob::create(setup);
        let mut old = Process::start(job.old().env("FREEZE", "1").env("KILL_AT", step).env("KILL_SKIP", "1"));
        old.until_frozen().await;
        let mut new = Process::start(&mut job.current());
        if setup.place == Place::Directory {
            // The frozen copy keeps the directory locked, and so stays the owner.
            assert_eq!(new.wait().await.code(), Some(1));
            old.signal(Signal::CONT);
            keeps_committing(&mut old).await;
        } else {
            keeps_committing(&mut new).await;
            old.signal(Signal::CONT);
            assert!(!old.wait().await.success(), "the old owner has not noticed its successor");
            keeps_committing(&mut new).await;
        }
        drop((old, new));
        let new = job.current();
        job.finish(new).await;
    }
    STEPS.len()
}

/// Replicas of both releases run side by side, before and after the migration.
pub(super) async fn mix_standbys(setup: &Setup) -> usize {
    let job = LiveJob::create(setup);
    let replica = |mut copy: Command| Process::start(copy.env("STANDBY", "1"));

    // A new standby changes nothing, so an old one can still take over.
    let mut first = replica(job.old());
    keeps_committing(&mut first).await;
    let mut second = replica(job.old());
    let new = replica(job.current());
    tokio::time::sleep(STANDBY_ROUND).await;
    keeps_committing(&mut first).await;
    assert_eq!(commits(&new), 0, "a new standby has replaced a healthy owner");
    new.stop().await;
    first.stop().await;
    keeps_committing(&mut second).await;

    // The owner freezes. So does the old standby, which lets the new one win.
    let mut new = replica(job.current());
    let third = replica(job.old());
    tokio::time::sleep(STANDBY_ROUND / 4).await;
    third.signal(Signal::STOP);
    second.signal(Signal::STOP);
    keeps_committing(&mut new).await;

    // Both wake up beside the new owner, and a further old copy starts.
    let logged = new.log().len();
    third.signal(Signal::CONT);
    second.signal(Signal::CONT);
    let mut old = [second, third, replica(job.old())];
    tokio::time::sleep(STANDBY_ROUND).await;
    keeps_committing(&mut new).await;
    assert!(!new.log()[logged..].contains("becomes a standby"), "an old copy has fenced the new owner");

    // None of them can take over.
    let committed = [commits(&old[0]), 0, 0];
    new.stop().await;
    for (copy, committed) in old.iter_mut().zip(committed) {
        refuses(copy, committed).await;
    }
    let new = job.current();
    job.finish(new).await;
    1
}

/// After the migration, 0.8.0 can neither run the job nor change it, whether or not the new owner is running.
pub(super) async fn run_old_commands(setup: &Setup) -> usize {
    let job = LiveJob::create(setup);
    let mut new = job.migrate().await;
    if setup.place != Place::Directory {
        refuses_everything(|| job.old(), &COMMANDS, &[REFUSAL]).await;
        keeps_committing(&mut new).await;
    }
    new.stop().await;
    refuses_everything(|| job.old(), &COMMANDS, &[REFUSAL]).await;
    drop(start_committing(&mut job.current()).await);
    refuses_everything(|| job.old(), &COMMANDS, &[REFUSAL]).await;

    // An operator may try an empty state directory or coordinator. Of a `PostgresSink`, 0.8.0 then finds a commit whose
    // position it cannot read. It must not guess one, but it still obeys a command that states the position.
    let reasons = [REFUSAL, "seek --to destination", "has no record with a position", "cannot tell where"];
    let commands = if matches!(setup.sink, Sink::Tables) { &COMMANDS[..2] } else { &COMMANDS };
    if setup.has_coordinator() {
        let empty = Coordinator::start(&setup.site.old.ratifyd, &job.dir.join("empty"), &[]).await;
        let on_empty = || {
            let mut old = job.old();
            old.env("COORDINATOR", &empty.url);
            old
        };
        refuses_everything(on_empty, commands, &reasons).await;
    } else if setup.place == Place::Directory {
        let [state, aside] = ["state", "aside"].map(|name| job.dir.join(name));
        fs::rename(&state, &aside).unwrap();
        refuses_everything(|| job.old(), commands, &reasons).await;
        fs::remove_dir_all(&state).unwrap();
        fs::rename(&aside, &state).unwrap();
    }
    let new = job.current();
    job.finish(new).await;
    1
}

/// The run and each command must fail with one of the reasons.
async fn refuses_everything(old: impl Fn() -> Command, commands: &[&str], reasons: &[&str]) {
    let commands = Vec::from_iter(commands.iter().map(|command| format!("{command} --yes --force")));
    let mut mistakes = Vec::new();
    for command in ["run"].into_iter().chain(commands.iter().map(String::as_str)) {
        let mut copy = Process::start(old().env("COMMAND", command).env_remove("FOLLOW"));
        let status = copy.wait().await;
        let log = copy.log();
        if status.code() != Some(1) || !reasons.iter().any(|reason| log.contains(reason)) {
            mistakes.push(format!("`{command}` ended with {status}:\n{log}"));
        }
    }
    assert!(mistakes.is_empty(), "0.8.0 did not stop with one of {reasons:?}\n{}", mistakes.join("\n"));
}
