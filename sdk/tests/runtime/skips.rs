//! `skip` passes whatever input stops a job, and the error names that input.

use std::fs;

use ratified::{
    SinkError,
    job::{Command, CommandOptions, channel},
    prelude::*,
};

use crate::support::{
    World,
    site::{POISON, Row, Site, advised},
};

fn apply() -> CommandOptions {
    CommandOptions::default()
}

fn assert_names(error: &RunError, input: &str) {
    assert!(error.to_string().contains(input) && advised(error) == [Command::Skip], "{error}");
}

#[tokio::test]
async fn a_preview_commits_nothing() {
    let site = Site::new();
    site.append((1..=POISON).chain([7]));
    let job = site.job().checkpoint_records(200).batch_records(50);
    let report = job.execute(Command::Skip, apply().dry_run(true)).await.unwrap();
    assert!(report.to_string().contains("line 667 becomes a dead letter"), "{report}");
    assert_eq!((site.rows("out"), site.letters()), (vec![], vec![]));
    assert_eq!(site.execute(Command::Status).await.clients[0].position, None);
}

#[tokio::test]
async fn a_panic_is_the_failure_of_its_input() {
    for is_async in [false, true] {
        let site = Site::new();
        site.append(1..=9);
        let job = || {
            let check = |row: Row| Some(row.id).filter(|id| *id != 5).expect("five");
            let rows = Job::named("load").source(CsvSource::<Row>::new(site.path("in.csv"))).map(|row| row);
            let ids =
                if is_async { rows.map_async(4, move |row| async move { Ok(check(row)) }) } else { rows.map(check) };
            ids.sink(FileSink::json(site.path("out"))).state_dir(site.path("state"))
        };
        let error = job().with_commands().run().await.unwrap_err();
        assert_names(&error, "panicked: five (input: ");
        assert_names(&error, "in.csv line 6");
        job().execute(Command::Skip, apply()).await.unwrap();
        job().run().await.unwrap();
        assert_eq!(site.rows("out"), [1, 2, 3, 4, 6, 7, 8, 9]);
    }
}

#[tokio::test]
async fn an_error_of_the_sink_names_an_input_unless_every_input_causes_it() {
    for (bad, is_named) in [(&["0"][..], true), (&["6"], true), (&["9"], true), (&["0", "1", "6"], false)] {
        let world = World::start().await;
        let fails = move |records: &[String]| records.iter().any(|record| bad.contains(&record.as_str()));
        world.sink.validate("pre_commit", move |records| fails(records).then(|| SinkError::unusable("no partition")));
        let job = || {
            let steps = Job::named("numbers").source(MemorySource::new(0..10)).map(|number: u8| number.to_string());
            steps.sink(world.sink.clone()).coordinator_api(world.api())
        };
        let error = job().with_commands().run().await.unwrap_err();
        let skipped = job().execute(Command::Skip, apply()).await;
        assert_eq!((error.to_string().contains("`skip`"), skipped.is_ok()), (is_named, is_named), "{error}");
        if is_named {
            job().run().await.unwrap();
        }
        assert_eq!(
            world.sink.visible().concat(),
            if is_named { "0123456789".replace(bad[0], "") } else { String::new() }
        );
    }
}

#[tokio::test]
async fn the_earliest_stop_is_passed_first_although_a_later_one_shows_first() {
    let world = World::start().await;
    world.sink.reject("pre_commit", "2");
    let job = || {
        let check = |number: u8| if number == 5 { Err("five".into()) } else { Ok(number.to_string()) };
        let steps = Job::named("numbers").source(MemorySource::new([1, 2, 3, 5, 6])).try_map(check);
        steps.sink(world.sink.clone()).coordinator_api(world.api())
    };
    for content in ["\"2\"", "\"5\""] {
        assert_names(&job().with_commands().run().await.unwrap_err(), "five");
        assert!(job().execute(Command::Skip, apply()).await.unwrap().to_string().contains(content));
    }
    job().run().await.unwrap();
    assert_eq!(world.sink.visible().concat(), "136");
}

#[tokio::test]
async fn one_skip_passes_all_checkpoints_that_exceed_the_budget_and_no_later_ones() {
    let site = Site::new();
    site.load(1..=2).await.unwrap();
    let bad = || std::iter::repeat_n("x".to_owned(), 600);
    site.append(bad().chain((1000..1400).map(|id| id.to_string())).chain(bad()));
    let job = || {
        site.job().checkpoint_records(200).batch_records(50).checkpoint_interval(std::time::Duration::from_secs(600))
    };
    for letters in [600, 1200] {
        assert_names(&job().with_commands().run().await.unwrap_err(), "in.csv line");
        job().execute(Command::Skip, apply()).await.unwrap();
        assert_eq!(site.letters().len(), letters);
    }
    site.load([3]).await.unwrap();
    assert_eq!(site.rows("out"), Vec::from_iter((1..=2).chain(1000..1400).chain([3])));
}

#[tokio::test]
async fn skip_passes_a_budget_that_only_a_smaller_checkpoint_exceeds() {
    let site = Site::new();
    site.load(1..=2).await.unwrap();
    site.append(std::iter::repeat_n("x".to_owned(), 150).chain((1000..1400).map(|id| id.to_string())));
    let job = || site.job().checkpoint_records(100).batch_records(50);
    assert_names(&job().with_commands().run().await.unwrap_err(), "in.csv line");
    site.job().execute(Command::Skip, apply()).await.unwrap();
    job().run().await.unwrap();
    assert_eq!((site.rows("out"), site.letters().len()), (Vec::from_iter((1..=2).chain(1000..1400)), 150));
}

#[tokio::test]
async fn a_line_with_an_unmatched_quote_becomes_a_dead_letter() {
    let site = Site::new();
    fs::write(site.path("in.csv"), "note,id\nn,1\n\"open,2\nn,3\n").unwrap();
    assert_names(&site.job().run().await.unwrap_err(), "line 3");
    site.execute(Command::Skip).await;
    site.job().run().await.unwrap();
    assert_eq!((site.rows("out"), site.letters()[0].content.as_str()), (vec![1, 3], "\"open,2"));
}

#[tokio::test]
async fn a_channel_gets_past_a_rejected_record_and_a_failing_one() {
    for (has_letters, is_of_sink) in [(true, false), (false, false), (true, true)] {
        let world = World::start().await;
        let site = Site::new();
        let error = move || if is_of_sink { SinkError::unusable("no partition") } else { SinkError::rejected("three") };
        world.sink.validate("pre_commit", move |records| records.contains(&"3".to_owned()).then(error));
        let job = || {
            let (mut sender, source) = channel::<u8, u8>(16);
            tokio::spawn(async move {
                for number in sender.resume_after().await?.map_or(0, |last| last + 1)..9 {
                    sender.send(number, number).await?;
                }
                Ok::<_, ratified::job::ChannelError>(())
            });
            let check = |number: u8| if number == 6 { Err("six".into()) } else { Ok(number.to_string()) };
            let job =
                Job::named("fed").source(source).try_map(check).sink(world.sink.clone()).coordinator_api(world.api());
            if has_letters { job.dead_letters(FileSink::json(site.path("rejects"))) } else { job }
        };
        for _ in 0..if has_letters && !is_of_sink { 1 } else { 2 } {
            job().with_commands().run().await.unwrap_err();
            job().execute(Command::Skip, apply()).await.unwrap();
        }
        job().run().await.unwrap();
        assert_eq!(world.sink.visible().concat(), "0124578");
        let letters = Vec::from_iter(site.letters().into_iter().map(|letter| letter.content));
        assert_eq!(letters.concat(), if has_letters { "36" } else { "" });
    }
}

#[tokio::test]
async fn a_letter_that_its_sink_cannot_hold_is_shortened_and_not_redriven() {
    let world = World::start().await;
    let site = Site::new();
    let is_large = |records: &[String]| records.iter().any(|record| record.len() > 2000);
    world.sink.validate("pre_commit", move |records| is_large(records).then(|| SinkError::invalid_record("too large")));
    site.append(["1".to_owned(), "x".repeat(5000), "2".to_owned()]);
    let job = || {
        let steps = Job::named("load").source(CsvSource::<Row>::new(site.path("in.csv"))).map(|row| row.id);
        let job = steps.sink(FileSink::json(site.path("out"))).state_dir(site.path("state"));
        job.dead_letters_with(world.sink.clone(), |letter| serde_json::to_string(letter).unwrap())
    };
    assert_names(&job().with_commands().run().await.unwrap_err(), "in.csv line 3");
    job().execute(Command::Skip, apply()).await.unwrap();
    job().run().await.unwrap();
    fs::write(site.path("letters"), world.sink.visible().concat()).unwrap();
    let report = job().execute(Command::Redrive(site.path("letters")), apply()).await.unwrap();
    assert!(report.undelivered == 1 && report.to_string().contains("shortened"), "{report}");
    assert_eq!(site.rows("out"), [1, 2]);
}
