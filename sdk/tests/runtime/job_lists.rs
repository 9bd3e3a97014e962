//! Several jobs in one program.

use std::process::ExitCode;

use clap::Parser;
use ratified::{
    job::{JobCommand, Jobs},
    prelude::*,
};

use crate::support::site::{FileJob, Row, Site};

#[derive(Parser)]
struct Args {
    #[command(subcommand)]
    command: Option<JobCommand>,
}

fn job(site: &Site, name: &str, follows: bool) -> FileJob {
    let ids = Job::named(name).source(CsvSource::<Row>::new(site.path("in.csv")).follow(follows)).map(|row| row.id);
    ids.sink(FileSink::json(site.path("out"))).stop_on_signals(false).state_dir(site.path("state"))
}

#[tokio::test]
async fn a_command_changes_nothing_without_the_name_of_a_listed_job() {
    let a = Site::new();
    let b = Site::new();
    let jobs = || Jobs::new().add(job(&a, "a", false)).add(job(&b, "b", false));
    let command = |arguments: &str| jobs().run_command(Args::parse_from(arguments.split(' ')).command);
    a.append([1]);
    b.append([2]);
    assert_eq!(command("jobs").await, ExitCode::SUCCESS);
    assert_eq!(command("jobs status").await, ExitCode::SUCCESS);
    assert_eq!(command("jobs reset --yes").await, ExitCode::from(2));
    assert_eq!(command("jobs reset --yes --job c").await, ExitCode::from(2));
    assert_eq!(command("jobs seek --to start --yes --job b").await, ExitCode::SUCCESS);
    let reports = jobs().run().await.unwrap();
    assert_eq!(
        Vec::from_iter(reports.iter().map(|report| (report.name.as_str(), report.records_in))),
        [("a", 0), ("b", 1)]
    );
    assert_eq!((a.rows("out"), b.rows("out")), (vec![1], vec![2, 2]));
}

#[tokio::test]
async fn a_failed_job_is_named_and_stops_the_others() {
    let a = Site::new();
    let b = Site::new();
    a.append([1]);
    let fail = async {
        a.until_rows(1).await;
        b.append(["x"]);
    };
    let (result, ()) = tokio::join!(Jobs::new().add(job(&a, "a", true)).add(job(&b, "b", true)).run(), fail);
    let error = result.unwrap_err().to_string();
    assert!(error.starts_with("job b: "), "{error}");
    assert_eq!(job(&a, "a", false).run().await.unwrap().records_in, 0);
}

#[tokio::test]
async fn no_job_runs_if_a_name_is_repeated_or_invalid() {
    let a = Site::new();
    let b = Site::new();
    for (name, expected) in [("a", "two jobs are named a"), ("", "invalid job name")] {
        let error = Jobs::new().add(job(&a, "a", false)).add(job(&b, name, false)).run().await.unwrap_err();
        assert!(error.to_string().contains(expected), "{error}");
        assert!(!a.path("state").exists());
    }
}
