//! `status`, `seek`, `skip`, `redrive`, `accept` and `reset`.

use std::{
    fs,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::{Duration, SystemTime},
};

use ratified::{
    SinkError,
    job::{Command, CommandOptions, SeekTarget},
    prelude::*,
};

use crate::support::{
    World,
    site::{POISON, Row, Running, Site, advised},
};

fn at(text: &str) -> Command {
    Command::Seek(SeekTarget::At(text.to_owned()))
}

fn apply() -> CommandOptions {
    CommandOptions::default()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn status_reads_a_running_job_and_other_commands_are_rejected() {
    let site = Site::new();
    fs::write(site.path("in.csv"), "note,id\nn,1\nn,2\n\n").unwrap();
    let running = Running::start(site.job_with("state", "out", true));
    site.until_rows(2).await;
    let status = site.execute(Command::Status).await.clients.remove(0);
    assert!(status.position.unwrap().ends_with("in.csv line 3") && status.destination.unwrap().ends_with("/out"));
    assert_eq!(
        (status.lag.lag_bytes, status.claimed_by, status.problem),
        (Some(0), status.owner.map(|(owner, _)| owner), None)
    );
    assert!(site.job().execute(Command::Reset, apply()).await.unwrap_err().to_string().contains("running"));
    site.append(3..=3);
    site.until_rows(3).await;
    running.stop().await.unwrap();

    site.append(4..=4);
    fs::remove_dir_all(site.path("out")).unwrap();
    let status = site.execute(Command::Status).await.clients.remove(0);
    assert_eq!((status.lag.lag_bytes, status.claimed_by), (Some(4), None));
    assert!(status.problem.unwrap().contains("`accept`"));
}

#[tokio::test]
async fn seek_previews_and_records_what_it_skips_and_repeats() {
    let site = Site::new();
    site.load(1..=4).await.unwrap();
    for options in [apply().dry_run(true), apply().confirm(|_| false)] {
        let report = site.job().execute(at("4"), options).await.unwrap();
        assert!(!report.is_applied && report.to_string().contains("repeats lines 4 to 5"), "{report}");
    }
    assert_eq!(site.job().run().await.unwrap().records_in, 0);
    site.job().execute(at("4"), apply().reason("ticket 7")).await.unwrap();
    site.job().run().await.unwrap();
    site.append(5..=6);
    assert!(site.execute(Command::Seek(SeekTarget::End)).await.to_string().contains("skips lines 6 to 7"));
    site.load(7..=7).await.unwrap();
    assert_eq!(site.rows("out"), [1, 2, 3, 4, 3, 4, 7]);
    let actions = site.execute(Command::Status).await.clients.remove(0).actions;
    assert_eq!(actions.iter().map(|action| &*action.reason).collect::<Vec<_>>(), ["", "ticket 7"]);
    for wrong in [at("0"), at("x"), at("100"), Command::Seek(SeekTarget::Time(SystemTime::now()))] {
        assert!(site.job().execute(wrong, apply()).await.is_err());
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_command_applies_only_to_the_commit_that_it_previewed() {
    let world = World::start().await;
    let site = Arc::new(Site::new());
    let api = world.api();
    let shared = site.clone();
    let job = move |state| shared.job_with(state, "out", false).coordinator_api(api.clone());
    site.append(1..=1);
    job("a").run().await.unwrap();
    site.append(2..=2);
    let other = job.clone();
    let runtime = tokio::runtime::Handle::current();
    let options = apply().confirm(move |_| runtime.block_on(other("a").run()).is_ok());
    let error = job("b").execute(Command::Seek(SeekTarget::Start), options).await.unwrap_err();
    assert!(error.to_string().contains("since the preview"), "{error}");
    assert_eq!(job("a").run().await.unwrap().records_in, 0);
}

#[tokio::test]
async fn state_is_never_fed_an_input_twice() {
    let site = Site::new();
    let job = || {
        let sum = |sum: &mut u64, row: Row, emit: &mut Vec<u64>| {
            *sum += row.id;
            emit.push(*sum);
            Ok(())
        };
        let steps = Job::named("sums").source(CsvSource::new(site.path("in.csv"))).stateful(State::version(1), sum);
        steps.sink(FileSink::json(site.path("out"))).state_dir(site.path("state")).with_commands()
    };
    site.append([1000, 1, 2]);
    job().execute(at("3"), apply()).await.unwrap();
    job().run().await.unwrap();
    for rejected in [at("2"), Command::Redrive(site.path("in.csv"))] {
        assert!(job().execute(rejected, apply()).await.unwrap_err().to_string().contains("state"));
    }
    site.append([50, 4]);
    job().execute(at("6"), apply()).await.unwrap();
    job().run().await.unwrap();
    job().execute(Command::Seek(SeekTarget::Start), apply()).await.unwrap();
    job().run().await.unwrap();
    assert_eq!(site.rows("out"), [1, 3, 7, 1000, 1001, 1003, 1053, 1057]);
}

#[tokio::test]
async fn skip_passes_one_poison_at_a_time_and_keeps_its_neighbours() {
    let site = Site::new();
    site.append((1..=POISON).chain([POISON]).chain(700..=2000));
    for line in ["line 667", "line 668"] {
        let error = site.job().run().await.unwrap_err();
        let report = site.execute(advised(&error).remove(0)).await;
        assert!(report.to_string().contains(&format!("{line} becomes a dead letter: poison")), "{report}");
    }
    assert!(!site.execute(Command::Skip).await.is_applied);
    site.job().run().await.unwrap();
    assert_eq!(site.rows("out"), Vec::from_iter((1..POISON).chain(700..=2000)));
    assert_eq!(site.lines("rejects").iter().filter(|letter| letter.contains(r#""n,666""#)).count(), 2);
}

#[tokio::test]
async fn without_a_dead_letter_sink_skip_drops_an_unreadable_or_rejected_input() {
    let world = World::start().await;
    world.sink.reject("pre_commit", "3");
    let job = || {
        let steps = Job::named("numbers").source(MemorySource::new(["1", "x", "2", "3", "4"]));
        steps
            .parse(|text| Ok(text.parse::<u32>()?.to_string()))
            .sink(world.sink.clone())
            .coordinator_api(world.api())
            .with_commands()
    };
    for content in ["x", "3"] {
        let error = job().run().await.unwrap_err();
        let report = job().execute(advised(&error).remove(0), apply()).await.unwrap().to_string();
        assert!(report.contains("is dropped") && report.contains(content), "{report}");
    }
    assert!(!job().execute(Command::Skip, apply()).await.unwrap().is_applied);
    job().run().await.unwrap();
    assert_eq!((world.sink.visible().concat(), world.sink.staged()), ("124".to_owned(), 0));
}

#[tokio::test]
async fn redrive_delivers_each_edited_letter_once() {
    let site = Site::new();
    site.load(["1", "x2", "x3", "x4", "5"]).await.unwrap();
    let letters = site.lines("rejects").join("\r\n");
    let file = site.path("edited.jsonl");
    let unedited = site.execute(Command::Redrive(site.path("rejects"))).await;
    assert_eq!(unedited.undelivered, 3, "{unedited}");
    for (edits, undelivered) in [
        (&[("n,x2", "n,2")][..], 2),
        (&[("n,x2", "n,2"), ("n,x3", r#"\"a,\nb\",3"#), ("n,x4", r"n,4\nn,44")], 1),
        (&[("n,x2", "n,22"), ("n,x3", r#"\"a,\nb\",3"#), ("n,x4", "n,4")], 1),
    ] {
        fs::write(&file, edits.iter().fold(letters.clone(), |text, (from, to)| text.replace(from, to))).unwrap();
        for _ in 0..2 {
            let report = site.execute(Command::Redrive(file.clone())).await;
            assert_eq!(report.undelivered, undelivered, "{report}");
        }
    }
    site.load(6..=6).await.unwrap();
    assert_eq!((site.rows("out"), site.lines("rejects").len()), (vec![1, 5, 2, 3, 4, 6], 3));
    let error = site.job().execute(Command::Redrive(site.path("in.csv")), apply()).await.unwrap_err();
    assert!(error.to_string().contains("in.csv line 1 is not a dead letter"), "{error}");
}

/// Loads `count` good and bad rows, and returns the command that delivers the bad ones as ids from 1000 on.
async fn with_letters(site: &Site, count: u64) -> Command {
    let rows = (0..count).flat_map(|n| [(5000 + n).to_string(), format!("x{}", 1000 + n)]);
    site.load(rows).await.unwrap();
    fs::write(site.path("edited"), site.lines("rejects").join("\n").replace("n,x", "n,")).unwrap();
    Command::Redrive(site.path("edited"))
}

#[tokio::test]
async fn after_a_replay_a_delivered_letter_is_sent_only_on_request() {
    for replay in [at("2"), Command::Seek(SeekTarget::Start)] {
        let site = Site::new();
        let redrive = with_letters(&site, 1).await;
        site.execute(redrive.clone()).await;
        site.consume();
        site.execute(replay).await;
        site.job().run().await.unwrap();
        assert_eq!((site.execute(redrive.clone()).await.undelivered, site.rows("out")), (1, vec![5000]));
        for again in [true, true, false] {
            assert_eq!(site.job().execute(redrive.clone(), apply().again(again)).await.unwrap().undelivered, 0);
        }
        assert_eq!(site.rows("out"), [5000, 1000]);
    }
}

#[tokio::test]
async fn a_lost_state_is_recovered_however_many_letters_were_redriven() {
    for (count, doubtful) in [(2, 0), (700, 700)] {
        let site = Site::new();
        let redrive = with_letters(&site, count).await;
        site.execute(redrive.clone()).await;
        fs::remove_dir_all(site.path("state")).unwrap();
        site.execute(Command::Seek(SeekTarget::Destination)).await;
        site.load([1]).await.unwrap();
        assert_eq!((site.execute(redrive).await.undelivered, site.rows("out").len() as u64), (doubtful, 2 * count + 1));
    }
}

#[tokio::test]
async fn a_restore_that_loses_only_redriven_rows_stops_the_job() {
    let site = Site::new();
    let redrive = with_letters(&site, 1).await;
    site.copy("out", "backup");
    site.execute(redrive.clone()).await;
    site.copy("backup", "out");
    let error = site.load([1]).await.unwrap_err();
    assert!(site.execute(advised(&error).remove(0)).await.to_string().contains("redrive them again"));
    site.execute(redrive).await;
    site.job().run().await.unwrap();
    assert_eq!(site.rows("out"), [5000, 1000, 1]);
}

#[tokio::test]
async fn redrive_isolates_letters_that_the_sink_still_rejects() {
    let world = World::start().await;
    let site = Site::new();
    let is_fixed = Arc::new(AtomicBool::new(false));
    let fixed = is_fixed.clone();
    let is_invalid = move |records: &[String]| records.contains(&"3".to_owned()) && !fixed.load(Ordering::SeqCst);
    world.sink.validate("pre_commit", move |records| is_invalid(records).then(|| SinkError::invalid_record("three")));
    let letter =
        |n| serde_json::to_string(&DeadLetter::new(format!("in line {n}"), format!("{n}"), "")).unwrap() + "\n";
    fs::write(site.path("letters"), (1..=6).map(letter).collect::<String>()).unwrap();
    for undelivered in [1, 0] {
        let job = Job::named("lines").source(LineSource::new(site.path("gone"))).sink(world.sink.clone());
        let report =
            job.coordinator_api(world.api()).execute(Command::Redrive(site.path("letters")), apply()).await.unwrap();
        assert_eq!(report.undelivered, undelivered, "{report}");
        is_fixed.store(true, Ordering::SeqCst);
    }
    assert_eq!(world.sink.visible().concat(), "124563");
}

#[tokio::test]
async fn reset_starts_over_with_or_without_the_state_and_keeps_the_output() {
    for keeps_state in [true, false] {
        let site = Site::new();
        site.load(1..=2).await.unwrap();
        if !keeps_state {
            fs::remove_dir_all(site.path("state")).unwrap();
        }
        for _ in 0..2 {
            site.execute(Command::Reset).await;
        }
        assert_eq!(fs::read_dir(site.path("out/.claims/load")).unwrap().count(), 0);
        site.job().run().await.unwrap();
        assert_eq!(site.rows("out"), [1, 2, 1, 2]);
    }
}

#[tokio::test]
async fn a_directory_sets_a_bad_file_aside_and_replays_by_time() {
    let site = Site::new();
    fs::create_dir(site.path("inbox")).unwrap();
    let deliver = |name: &str, text: &str, age_days: u64| {
        let path = site.path("inbox").join(name);
        fs::write(&path, text).unwrap();
        let modified = SystemTime::now() - Duration::from_secs(age_days * 86_400);
        fs::File::options().write(true).open(path).unwrap().set_modified(modified).unwrap();
    };
    let job = || {
        let source = DirectorySource::new(CsvSource::<Row>::new(site.path("inbox"))).settle_time(Duration::ZERO);
        Job::named("inbox")
            .source(source)
            .map(|row| row.id)
            .sink(FileSink::json(site.path("out")))
            .state_dir(site.path("state"))
            .with_commands()
    };
    deliver("a.csv", "id\n1\n", 5);
    deliver("b.csv", "wrong,header\n2,2\n", 5);
    deliver("c.csv", "id\n3\n", 1);
    let error = job().run().await.unwrap_err();
    let report = job().execute(advised(&error).remove(0), apply()).await.unwrap();
    assert!(report.to_string().contains("sets b.csv aside"), "{report}");
    job().run().await.unwrap();
    deliver("b.csv", "id\n2\n", 4);
    job().run().await.unwrap();
    let day = SeekTarget::Time(SystemTime::now() - Duration::from_secs(2 * 86_400));
    job().execute(Command::Seek(day), apply()).await.unwrap();
    job().run().await.unwrap();
    deliver("d.csv", "id\n4\n", 1);
    assert_eq!(job().execute(Command::Status, apply()).await.unwrap().clients[0].lag.lag_bytes, Some(5));
    job().execute(Command::Seek(SeekTarget::End), apply()).await.unwrap();
    job().run().await.unwrap();
    assert_eq!(site.rows("out"), [1, 3, 2, 3]);
}

#[tokio::test]
async fn the_rest_of_a_removed_file_is_given_up_by_accept() {
    let site = Site::new();
    fs::create_dir(site.path("inbox")).unwrap();
    fs::write(site.path("inbox/a.csv"), format!("id\n1\n{POISON}\n2\n")).unwrap();
    fs::write(site.path("inbox/b.csv"), "id\n3\n").unwrap();
    let job = || {
        let source = DirectorySource::new(CsvSource::<Row>::new(site.path("inbox"))).settle_time(Duration::ZERO);
        let steps = Job::named("inbox").source(source).try_map(|row| Ok(u8::try_from(row.id)?));
        steps.sink(FileSink::json(site.path("out"))).state_dir(site.path("state")).with_commands()
    };
    job().execute(Command::Skip, apply()).await.unwrap();
    fs::remove_file(site.path("inbox/a.csv")).unwrap();
    let error = job().run().await.unwrap_err();
    job().execute(advised(&error).remove(0), apply()).await.unwrap();
    assert!(!job().execute(Command::Accept, apply()).await.unwrap().is_applied);
    job().run().await.unwrap();
    assert_eq!(site.rows("out"), [1, 3]);
}
