//! The remedies that the runbook and error messages give for repositioning a job. Each test follows the text and checks
//! the output.

use std::fs;

use ratified::{
    job::{Command, CommandOptions, SeekTarget, State, StateDirectory},
    prelude::*,
};

use crate::support::site::{FileJob, Row, Site, advised};

fn to_line(line: u64) -> Command {
    Command::Seek(SeekTarget::At(line.to_string()))
}

#[track_caller]
fn assert_contains(error: &RunError, text: &str) {
    assert!(error.to_string().contains(text), "{error}");
}

fn without_disk(site: &Site) -> FileJob {
    let rows = Job::named("load").source(CsvSource::<Row>::new(site.path("in.csv"))).map(|row| row.id);
    rows.sink(FileSink::json(site.path("out"))).state_in_destination().durable_dir(site.path("out")).with_commands()
}

#[tokio::test]
async fn a_line_that_has_grown_is_read_again_or_passed() {
    for (line, expected) in [(3, &[1, 2, 23, 4][..]), (4, &[1, 2, 4])] {
        let site = Site::new();
        fs::write(site.path("in.csv"), "note,id\nn,1\nn,2").unwrap();
        site.job().run().await.unwrap();
        fs::write(site.path("in.csv"), "note,id\nn,1\nn,23\nn,4\n").unwrap();
        assert_contains(&site.job().run().await.unwrap_err(), "`seek --to LINE`");
        site.execute(to_line(line)).await;
        site.job().run().await.unwrap();
        assert_eq!(site.rows("out"), expected);
    }
}

#[tokio::test]
async fn the_line_in_the_preview_of_accept_loads_exactly_the_new_records() {
    let site = Site::new();
    site.load(1..=100).await.unwrap();
    fs::write(site.path("in.csv"), "note,id\n").unwrap();
    site.load((1..=49).chain(51..=102)).await.unwrap_err();
    let preview = site.job().execute(Command::Accept, CommandOptions::default().dry_run(true)).await.unwrap();
    assert!(preview.to_string().contains("`seek --to 101`"), "{preview}");
    site.execute(to_line(101)).await;
    site.job().run().await.unwrap();
    assert_eq!(site.rows("out"), Vec::from_iter(1..=102));
}

#[tokio::test]
async fn a_job_without_state_or_records_continues_at_the_first_missing_record() {
    for has_disk in [true, false] {
        let site = Site::new();
        site.load(1..=2).await.unwrap();
        for lost in ["state", "out/.claims"] {
            fs::remove_dir_all(site.path(lost)).unwrap();
        }
        site.append(3..=4);
        let job = || if has_disk { site.job() } else { without_disk(&site) };
        assert_contains(&job().run().await.unwrap_err(), "the position of the first missing record");
        job().execute(to_line(4), CommandOptions::default()).await.unwrap();
        job().run().await.unwrap();
        assert_eq!(site.rows("out"), [1, 2, 3, 4]);
    }
}

#[tokio::test]
async fn a_job_moves_into_its_destination_without_its_state_directory() {
    let site = Site::new();
    site.load(1..=2).await.unwrap();
    site.append(3..=3);
    let error = without_disk(&site).run().await.unwrap_err();
    assert_contains(&error, "If that state is lost");
    without_disk(&site).execute(advised(&error).remove(0), CommandOptions::default()).await.unwrap();
    without_disk(&site).run().await.unwrap();
    assert_eq!(site.rows("out"), [1, 2, 3]);
}

#[tokio::test]
async fn a_job_that_has_lost_its_state_store_is_reloaded() {
    let site = Site::new();
    let job = || {
        let add = |(sum, padding): &mut (u64, String), row: Row, emit: &mut Vec<u64>| {
            *sum += row.id;
            *padding = "x".repeat(20_000);
            emit.push(*sum);
            Ok(())
        };
        let sums =
            Job::named("load").source(CsvSource::<Row>::new(site.path("in.csv"))).stateful(State::version(1), add);
        let job = sums.sink(FileSink::json(site.path("out"))).state_store(StateDirectory::new(site.path("store")));
        job.state_dir(site.path("state")).with_commands()
    };
    site.append(1..=3);
    job().run().await.unwrap();
    fs::remove_dir_all(site.path("store")).unwrap();
    let error = job().run().await.unwrap_err();
    assert_contains(&error, "is not in the state store");
    site.consume();
    job().execute(advised(&error).remove(0), CommandOptions::default()).await.unwrap();
    job().run().await.unwrap();
    assert_eq!(site.rows("out"), [1, 3, 6]);
}

#[tokio::test]
async fn another_file_is_loaded_or_passed() {
    for (choice, expected) in [(0, &[1, 2, 7, 8, 9][..]), (1, &[1, 2])] {
        let site = Site::new();
        site.load(1..=2).await.unwrap();
        fs::write(site.path("next.csv"), "note,id\nn,7\nn,8\nn,9\n").unwrap();
        let job = || {
            let rows = Job::named("load").source(CsvSource::<Row>::new(site.path("next.csv"))).map(|row| row.id);
            rows.sink(FileSink::json(site.path("out"))).state_dir(site.path("state")).with_commands()
        };
        let error = job().run().await.unwrap_err();
        assert_contains(&error, "now names another file");
        job().execute(advised(&error).remove(choice), CommandOptions::default()).await.unwrap();
        job().run().await.unwrap();
        assert_eq!(site.rows("out"), expected);
    }
}

#[tokio::test]
async fn another_kind_of_source_can_skip_its_present_input() {
    let site = Site::new();
    let earlier = Job::named("load").source(MemorySource::new([1])).sink(FileSink::<u64>::json(site.path("out")));
    earlier.state_dir(site.path("state")).run().await.unwrap();
    let error = site.load(1..=1).await.unwrap_err();
    assert_contains(&error, "To skip its present input, use `seek --to end`");
    site.execute(Command::Seek(SeekTarget::End)).await;
    site.load(2..=2).await.unwrap();
    assert_eq!(site.rows("out"), [1, 2]);
}

#[tokio::test]
async fn a_return_to_the_destination_undoes_a_seek_without_output_until_that_is_repeated() {
    for (repeats, expected) in [(true, &[1, 3][..]), (false, &[1, 2, 3])] {
        let site = Site::new();
        site.load(1..=1).await.unwrap();
        site.append(2..=3);
        site.execute(to_line(4)).await;
        fs::remove_dir_all(site.path("state")).unwrap();
        site.execute(Command::Seek(SeekTarget::Destination)).await;
        if repeats {
            site.execute(to_line(4)).await;
        }
        site.job().run().await.unwrap();
        assert_eq!(site.rows("out"), expected);
    }
}

#[tokio::test]
async fn skip_passes_a_file_with_an_oversized_document() {
    let site = Site::new();
    fs::create_dir(site.path("in")).unwrap();
    fs::write(site.path("in/a.json"), format!("{{\n{} \"id\": 1\n}}\n", " \"note\": 0,\n".repeat(500))).unwrap();
    fs::write(site.path("in/b.json"), "{\"id\": 2}\n").unwrap();
    let job = || {
        let files = DirectorySource::new(JsonLinesSource::<Row>::new(site.path("in")).max_line_bytes(1000));
        let rows = Job::named("load").source(files.settle_time(std::time::Duration::ZERO)).map(|row| row.id);
        rows.sink(FileSink::json(site.path("out"))).state_dir(site.path("state")).with_commands()
    };
    assert_contains(&job().run().await.unwrap_err(), "the JSON document in line");
    job().execute(Command::Skip, CommandOptions::default()).await.unwrap();
    job().run().await.unwrap();
    assert_eq!(site.rows("out"), [2]);
}

#[tokio::test]
async fn an_unsupported_url_gets_no_advice_that_cannot_help() {
    let site = Site::new();
    let rows = Job::named("load").source(CsvSource::<Row>::new("gs://shop/in.csv")).map(|row| row.id);
    let source = rows.sink(FileSink::json(site.path("out"))).state_dir(site.path("state"));
    let store = without_disk(&site).state_store(StateDirectory::new("gs://shop/state"));
    for job in [source, store] {
        let error = job.run().await.unwrap_err().to_string();
        assert!(error.contains("s3://") && !error.contains(".s3()") && !error.contains("durable_dir"), "{error}");
    }
}
