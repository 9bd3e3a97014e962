//! A job whose state, destination or input has changed stops, and the command in its error resolves that.

use std::{
    fs,
    sync::{Arc, Barrier, Mutex},
};

use ratified::{
    RuntimeError,
    job::{Command, CommandOptions, JobError, SeekTarget},
    prelude::*,
    spi::Point,
};

use crate::support::site::{Running, Site, advised};

const RETURN: Command = Command::Seek(SeekTarget::Destination);

fn is_ahead(error: &RunError) -> bool {
    matches!(error.job_error(), Some(JobError::Runtime(RuntimeError::SinkAhead { .. })))
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_mistaken_start_names_the_running_job_and_leaves_it_alone() {
    let site = Site::new();
    site.load(1..=2).await.unwrap();
    site.copy("state", "stale");
    site.append(3..=3);
    let first = Running::start(site.job_with("state", "out", true));
    site.until_rows(3).await;
    for state in ["new", "stale"] {
        let error = site.job_with(state, "out", false).run().await.unwrap_err();
        assert!(is_ahead(&error) && error.to_string().contains(&format!(":{}", std::process::id())), "{error}");
        for command in advised(&error) {
            let rejected =
                site.job_with(state, "out", false).execute(command, CommandOptions::default().force(true)).await;
            assert!(rejected.unwrap_err().to_string().contains("is running as"));
        }
    }
    site.append(4..=4);
    site.until_rows(4).await;
    first.stop().await.unwrap();
    assert_eq!(site.rows("out"), [1, 2, 3, 4]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn of_copies_that_start_together_one_writes_each_row() {
    for _ in 0..3 {
        let site = Site::new();
        site.append(1..=500);
        let copies = ["a", "b", "c"].map(|state| Running::start(site.job_with(state, "out", false)).task);
        let results = futures_util::future::join_all(copies).await;
        let errors: Vec<_> = results.into_iter().filter_map(|result| result.unwrap().err()).collect();
        assert!(errors.len() >= 2 && errors.iter().all(|error| is_ahead(error) || error.is_fenced()), "{errors:?}");
        // A copy may commit before it is fenced, and then only that one can continue.
        for state in ["a", "b", "c"].into_iter().filter(|_| errors.len() == 3) {
            match site.job_with(state, "out", false).run().await {
                Ok(_) => break,
                Err(error) => assert!(is_ahead(&error), "{error}"),
            }
        }
        assert_eq!(site.rows("out"), Vec::from_iter(1..=500));
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn a_copy_that_has_lost_its_claim_decides_nothing() {
    let site = Site::new();
    let gate = Arc::new(Barrier::new(2));
    site.append(1..=3);
    let held = Mutex::new(Some(gate.clone()));
    // The file sink stages nothing before the first write.
    let hold = move |point| {
        if let Some(gate) = held.lock().unwrap().take_if(|_| point == Point::Begun) {
            tokio::task::block_in_place(|| [gate.wait(), gate.wait()]);
        }
    };
    let first = Running::start(site.job().sink_options(|options| options.on_point(hold)));
    gate.wait();
    let second = site.job_with("other", "out", false).run().await;
    site.consume();
    gate.wait();
    assert_eq!(second.unwrap().records_out, 3);
    let error = first.task.await.unwrap().unwrap_err();
    assert!(error.is_fenced(), "{error}");
    assert_eq!(site.rows("out"), [0; 0]);
    assert!(is_ahead(&site.job().run().await.unwrap_err()));
}

#[tokio::test]
async fn a_lost_or_outdated_state_continues_from_the_destination() {
    for is_lost in [true, false] {
        let site = Site::new();
        site.load(["1", "x"]).await.unwrap();
        site.copy("state", "backup");
        site.load(2..=3).await.unwrap();
        site.consume();
        fs::remove_dir_all(site.path("rejects")).unwrap();
        if is_lost {
            fs::remove_dir_all(site.path("state")).unwrap()
        } else {
            site.copy("backup", "state")
        }
        let error = site.load(4..=4).await.unwrap_err();
        assert_eq!(advised(&error), [RETURN, Command::Seek(SeekTarget::Start)], "{error}");
        assert!(site.execute(RETURN).await.is_applied);
        assert!(!site.execute(RETURN).await.is_applied);
        site.load(5..=5).await.unwrap();
        assert_eq!(site.rows("out"), [4, 5]);
    }
}

#[tokio::test]
async fn a_replaced_coordinator_store_continues_from_the_destination() {
    let site = Site::new();
    site.load(1..=2).await.unwrap();
    fs::remove_dir_all(site.path("state/coordinator")).unwrap();
    let error = site.load(3..=3).await.unwrap_err();
    site.execute(advised(&error).remove(0)).await;
    site.load(4..=4).await.unwrap();
    assert_eq!(site.rows("out"), [1, 2, 3, 4]);
}

#[tokio::test]
async fn a_restored_or_recreated_destination_is_completed_or_accepted() {
    for (is_restored, choice, expected) in
        [(true, 0, &[1, 2, 3, 4][..]), (true, 1, &[1, 3, 4]), (false, 0, &[1, 2, 3, 4]), (false, 1, &[3, 4])]
    {
        let site = Site::new();
        site.load(1..=1).await.unwrap();
        site.copy("out", "backup");
        site.load(["2", "x"]).await.unwrap();
        if is_restored {
            site.copy("backup", "out")
        } else {
            fs::remove_dir_all(site.path("out")).unwrap()
        }
        let error = site.load(3..=3).await.unwrap_err();
        let exact = if is_restored { RETURN } else { Command::Seek(SeekTarget::Start) };
        assert_eq!(advised(&error), [exact, Command::Accept], "{error}");
        assert_eq!(site.job().execute(RETURN, CommandOptions::default().dry_run(true)).await.is_ok(), is_restored);
        assert_eq!(site.path("out").exists(), is_restored, "a stopped job creates nothing");
        site.execute(advised(&error).remove(choice)).await;
        site.job().run().await.unwrap();
        site.load(4..=4).await.unwrap();
        assert_eq!(site.rows("out"), expected);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_running_job_publishes_nothing_onto_a_restored_destination() {
    for (choice, expected) in [(RETURN, &[1, 2, 3][..]), (Command::Accept, &[1, 3])] {
        let site = Site::new();
        site.load(1..=1).await.unwrap();
        site.copy("out", "backup");
        site.append(2..=2);
        let (acked, mut is_acked) = tokio::sync::watch::channel(false);
        let notify = move |point| acked.send_modify(|is_acked| *is_acked |= point == Point::Acked);
        let running =
            Running::start(site.job_with("state", "out", true).sink_options(|options| options.on_point(notify)));
        is_acked.wait_for(|is_acked| *is_acked).await.unwrap();
        site.copy("backup", "out");
        site.append(3..=3);
        let error = running.task.await.unwrap().unwrap_err();
        assert_eq!(advised(&error), [RETURN, Command::Accept], "{error}");
        assert!(site.job().run().await.is_err(), "a restart must not hide the gap");
        assert_eq!(site.rows("out"), [1]);
        site.execute(choice).await;
        site.job().run().await.unwrap();
        assert_eq!(site.rows("out"), expected);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_backup_from_the_middle_of_the_last_commit_is_completed() {
    let site = Arc::new(Site::new());
    site.append(1..=2);
    let shared = site.clone();
    let sink = FileSink::json(site.path("out")).on_step(move |step| {
        if matches!(step, ratified::spi::FileStep::Rename { .. }) {
            shared.copy("out", "backup");
        }
        Ok(())
    });
    let source = CsvSource::<crate::support::site::Row>::new(site.path("in.csv"));
    Job::named("load").source(source).map(|row| row.id).sink(sink).state_dir(site.path("state")).run().await.unwrap();
    site.copy("backup", "out");
    assert_eq!(site.rows("out"), [0; 0]);
    site.load(3..=3).await.unwrap();
    assert_eq!(site.rows("out"), [1, 2, 3]);
}

#[tokio::test]
async fn another_directory_continues_and_the_report_names_the_earlier_one() {
    let site = Site::new();
    site.load(1..=2).await.unwrap();
    site.append(3..=3);
    let summary = site.job_with("state", "later", false).run().await.unwrap().to_string();
    assert!(summary.contains("in.csv line 3 is in directory ") && summary.ends_with("/out"), "{summary}");
    assert_eq!(site.job_with("state", "later", false).run().await.unwrap().earlier_destination, None);
    assert_eq!([site.rows("out"), site.rows("later")], [vec![1, 2], vec![3]]);
}

#[tokio::test]
async fn a_job_does_not_move_into_the_directory_of_an_older_namesake() {
    let site = Site::new();
    site.load(1..=2).await.unwrap();
    site.job_with("second", "later", false).run().await.unwrap();
    site.append(3..=3);
    assert!(is_ahead(&site.job_with("second", "out", false).run().await.unwrap_err()));
    assert_eq!(site.rows("out"), [1, 2]);
}

#[tokio::test]
async fn a_replaced_file_and_another_kind_of_source_start_over_on_command() {
    let site = Site::new();
    site.load(1..=2).await.unwrap();
    fs::write(site.path("in.csv"), "note,id\n").unwrap();
    let error = site.load(7..=9).await.unwrap_err();
    site.execute(advised(&error).remove(0)).await;
    site.job().run().await.unwrap();

    let other = || {
        Job::named("load")
            .source(MemorySource::new([5]))
            .sink(FileSink::<u64>::json(site.path("out")))
            .state_dir(site.path("state"))
            .with_commands()
    };
    let error = other().run().await.unwrap_err();
    other().execute(advised(&error).remove(0), CommandOptions::default()).await.unwrap();
    other().run().await.unwrap();
    assert_eq!(site.rows("out"), [1, 2, 7, 8, 9, 5]);
}

#[tokio::test]
async fn accept_never_repeats_input_that_only_the_destination_knows() {
    let site = Site::new();
    site.load(1..=2).await.unwrap();
    fs::remove_dir_all(site.path("state")).unwrap();
    site.execute(Command::Accept).await;
    site.load(3..=3).await.unwrap();
    assert_eq!(site.rows("out"), [1, 2, 3]);

    for lost in ["state", "out/.claims"] {
        fs::remove_dir_all(site.path(lost)).unwrap();
    }
    let stop = site.job().run().await.unwrap_err();
    let rejected = site.job().execute(Command::Accept, CommandOptions::default()).await.unwrap_err();
    for error in [&stop, &rejected] {
        assert_eq!(advised(error)[0], Command::Seek(SeekTarget::End), "{error}");
    }
    site.execute(advised(&stop).remove(0)).await;
    site.load(4..=4).await.unwrap();
    assert_eq!(site.rows("out"), [1, 2, 3, 4]);
}

/// A commit's record that is written just after a failover does not prove that the commit before it is there.
#[tokio::test]
async fn a_half_finished_commit_is_completed_only_onto_its_predecessor() {
    for has_predecessor in [true, false] {
        let site = Site::new();
        let paths = |dir: &str| fs::read_dir(site.path(dir)).unwrap().map(|entry| entry.unwrap().path());
        site.load([1]).await.unwrap();
        let first = paths("out").find(|path| path.extension().is_some_and(|extension| extension == "jsonl")).unwrap();
        site.load([2]).await.unwrap();
        let done = paths("out/.claims/load").find(|path| path.to_string_lossy().contains("/_done_")).unwrap();
        fs::remove_file(done).unwrap();
        if has_predecessor {
            site.load([3]).await.unwrap();
            assert_eq!(site.rows("out"), [1, 2, 3]);
        } else {
            fs::remove_file(first).unwrap();
            let error = site.load([3]).await.unwrap_err().to_string();
            assert!(error.contains("has lost output"), "{error}");
            assert_eq!(site.rows("out"), [2]);
        }
    }
}
