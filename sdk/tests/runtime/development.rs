//! A job that is still being written: it is started over, renamed, and run beside another.

use std::{fs, process::ExitCode};

use clap::Parser;
use ratified::{
    Committed, EngineSinkBuilder, Epoch, RuntimeError, SinkCommitter as _, SinkWriter as _, TwoPhaseSink as _,
    TxnContext,
    job::{Command, CommandOptions, JobCommand, SeekTarget},
    prelude::*,
    sinks::file::FileSink,
};

use crate::support::{
    World, checkpoint, completed, name,
    site::{FileJob, Row, Site, advised},
};

const START: Command = Command::Seek(SeekTarget::Start);

/// Writes the running sum of the ids.
fn sums(site: &Site, name: &str, out: &str) -> FileJob {
    let add = |sums: &mut Vec<u64>, row: Row, emit: &mut Vec<u64>| {
        // A large snapshot is stored beside the commit, under the job's name.
        sums.resize(50_000, 0);
        sums[0] += row.id;
        emit.push(sums[0]);
        Ok(())
    };
    let rows = Job::named(name).source(CsvSource::<Row>::new(site.path("in.csv")));
    let job = rows.stateful(State::version(1), add).sink(FileSink::json(site.path(out)));
    job.stop_on_signals(false).state_dir(site.path("state"))
}

fn delete(site: &Site, names: &[&str]) {
    names.iter().for_each(|name| fs::remove_dir_all(site.path(name)).unwrap());
}

#[tokio::test]
async fn a_job_without_state_starts_over_in_a_new_directory_despite_its_dead_letters() {
    let site = Site::new();
    site.load(["1", "x", "2"]).await.unwrap();
    delete(&site, &["out", "state"]);
    assert!(!site.load([3]).await.unwrap().resumed);
    site.load([4]).await.unwrap();
    assert_eq!(site.rows("out"), [1, 2, 3, 4]);
}

#[tokio::test]
async fn a_job_without_state_leaves_the_staged_dead_letters_of_another_copy() {
    let site = Site::new();
    site.load(["1", "x", "2"]).await.unwrap();
    let letters = FileSink::<DeadLetter>::json(site.path("rejects")).build().unwrap();
    let txn = TxnContext::new("load".parse().unwrap(), uuid::Uuid::now_v7().to_string().parse().unwrap(), Epoch::FIRST);
    let mut writer = letters.writer().await.unwrap();
    let mut handle = writer.begin(&txn).await.unwrap();
    writer.write(&txn, &mut handle, site.letters()).await.unwrap();
    writer.pre_commit(&txn, &mut handle).await.unwrap();

    let error = site.job_with("other-state", "other-out", false).run().await.unwrap_err();
    assert!(error.to_string().contains("unknown transactions"), "{error}");
    assert_eq!(letters.committer().await.unwrap().commit(&txn, &handle).await.unwrap(), Committed::Now);
    assert_eq!(site.letters().len(), 2);
}

#[tokio::test]
async fn an_emptied_directory_stops_a_job_without_state_and_offers_both_choices() {
    let site = Site::new();
    site.load([1, 2]).await.unwrap();
    site.consume();
    let idle = site.job().run().await.unwrap().to_string();
    assert!(idle.contains("`seek --to start`"), "{idle}");
    delete(&site, &["state"]);
    assert_eq!(advised(&site.job().run().await.unwrap_err()), [Command::Seek(SeekTarget::Destination), START]);
    site.execute(START).await;
    site.job().run().await.unwrap();
    assert_eq!(site.rows("out"), [1, 2]);
}

#[tokio::test]
async fn an_engine_without_a_snapshot_starts_over_only_in_a_new_directory() {
    let site = Site::new();
    let run = async || {
        let world = World::start().await;
        let sink = FileSink::<u64>::json(site.path("out")).build().unwrap();
        let mut sink = EngineSinkBuilder::new(sink, world.api()).first_start(true).open(name(), None, []).await?;
        sink.write(1).await?;
        sink.pre_commit(checkpoint(1)).await?;
        sink.checkpoint_completed(completed(1))?;
        sink.close().await
    };
    run().await.unwrap();
    site.consume();
    assert!(matches!(run().await, Err(RuntimeError::SinkAhead { .. })));
    delete(&site, &["out"]);
    run().await.unwrap();
    assert_eq!(site.rows("out"), [1]);
}

#[tokio::test]
async fn the_error_of_a_program_without_commands_names_the_files_to_delete() {
    let site = Site::new();
    site.append([1]);
    sums(&site, "sums", "out").run().await.unwrap();
    delete(&site, &["out"]);
    let error = sums(&site, "sums", "out").run().await.unwrap_err().to_string();
    assert!(!error.contains('`') && error.contains(&format!("delete {}", site.path("state").display())), "{error}");
    delete(&site, &["state"]);
    sums(&site, "sums", "out").run().await.unwrap();
    assert_eq!(site.rows("out"), [1]);
}

#[tokio::test]
async fn a_renamed_job_stops_and_accept_carries_its_position_and_state_there_and_back() {
    let site = Site::new();
    site.append([1]);
    sums(&site, "old", "out").run().await.unwrap();
    for (name, other) in [("new", "old"), ("old", "new")] {
        site.append([10]);
        let error = sums(&site, name, "out").with_commands().run().await.unwrap_err();
        assert!(error.to_string().contains(&format!("a job named {other}")), "{error}");
        assert_eq!(advised(&error), [Command::Accept, START]);
        sums(&site, name, "out").execute(Command::Accept, CommandOptions::default()).await.unwrap();
        sums(&site, name, "out").run().await.unwrap();
    }
    let mut rows = site.rows("out");
    rows.sort_unstable();
    assert_eq!(rows, [1, 11, 21]);
}

#[tokio::test]
async fn jobs_with_one_input_and_state_directory_may_write_to_different_destinations() {
    let site = Site::new();
    site.append([1]);
    for name in ["a", "b", "a", "b"] {
        sums(&site, name, name).run().await.unwrap();
        assert_eq!(site.rows(name), [1]);
    }
}

#[tokio::test]
async fn a_command_changes_one_job_of_a_process_and_needs_its_name() {
    #[derive(Parser)]
    struct Args {
        #[command(subcommand)]
        command: JobCommand,
    }
    let a = Site::new();
    let b = Site::new();
    let both = async |arguments: &str| {
        let command = Args::parse_from(arguments.split(' ')).command;
        let start = |site, name| sums(site, name, "out").run_command(Some(command.clone()));
        <[ExitCode; 2]>::from(tokio::join!(start(&a, "a"), start(&b, "b"))).map(|code| code == ExitCode::SUCCESS)
    };
    a.append([1]);
    b.append([2]);
    assert_eq!(both("jobs run").await, [true; 2]);
    assert_eq!(both("jobs seek --to start --yes").await, [false; 2]);
    a.consume();
    assert_eq!(both("jobs seek --to start --yes --job a").await, [true; 2]);
    assert_eq!(both("jobs run").await, [true; 2]);
    assert_eq!((a.rows("out"), b.rows("out")), (vec![1], vec![2]));
}

#[tokio::test]
async fn only_a_destination_with_rows_gets_a_warning_of_duplicates() {
    let site = Site::new();
    site.load([1]).await.unwrap();
    let warns = async || {
        let preview = site.job().execute(START, CommandOptions::default().dry_run(true)).await.unwrap();
        preview.to_string().contains("a second time")
    };
    assert!(warns().await);
    site.consume();
    assert!(!warns().await);
}

#[tokio::test]
async fn the_first_run_after_a_reset_has_not_resumed() {
    let site = Site::new();
    site.load([1]).await.unwrap();
    assert!(site.load([2]).await.unwrap().resumed);
    site.execute(Command::Reset).await;
    assert!(!site.load([3]).await.unwrap().resumed);
}

#[tokio::test]
async fn another_input_file_is_not_reported_as_a_change() {
    let site = Site::new();
    site.load([1, 2]).await.unwrap();
    fs::write(site.path("other.csv"), "note,id\nother,30\nother,40\n").unwrap();
    let rows = Job::named("load").source(CsvSource::<Row>::new(site.path("other.csv"))).map(|row| row.id);
    let job = rows.sink(FileSink::json(site.path("out"))).stop_on_signals(false).state_dir(site.path("state"));
    let error = job.run().await.unwrap_err().to_string();
    assert!(error.contains("names another file") && error.contains("in.csv") && !error.contains("changed"), "{error}");
}

#[tokio::test]
async fn a_program_without_commands_gets_no_advice_to_delete_the_output_of_a_replaced_file() {
    let site = Site::new();
    site.append([1, 2]);
    sums(&site, "sums", "out").run().await.unwrap();
    fs::write(site.path("in.csv"), "note,id\nn,30\nn,40\n").unwrap();
    let error = sums(&site, "sums", "out").run().await.unwrap_err().to_string();
    assert!(error.contains("run_cli") && !error.contains("delete"), "{error}");
}
