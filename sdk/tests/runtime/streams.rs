//! Live feeds as sources. Each feed ends with a permanent error, so that its job returns.

use std::{
    fs,
    sync::{Arc, Mutex},
    time::Duration,
};

use futures_util::{StreamExt as _, stream, stream::BoxStream};
use ratified::{
    SinkError,
    job::{Command, CommandOptions, Page, Read, SeekTarget, Source as _},
    prelude::*,
    spi::SourceHooks as _,
    testkit::{MemorySink, SinkMethod},
};
use serde_json::{Value, json};

use crate::{
    paged::{Item, load},
    support::{World, site::Site},
};

type Message = Result<Page<Item, u64>, BoxError>;
type Cursors = Arc<Mutex<Vec<Option<u64>>>>;

#[allow(clippy::unnecessary_wraps, reason = "it is an item of a stream")]
fn page(ids: &[u64], cursor: impl Into<Option<u64>>) -> Message {
    Ok(Page::new(ids.iter().map(|id| Item { id: *id }).collect(), cursor))
}

fn last_error() -> Message {
    Err(Cause::new("the end").into())
}

fn assert_error<T: std::fmt::Debug>(result: Result<T, RunError>, text: &str) {
    let error = result.unwrap_err().to_string();
    assert!(error.contains(text), "{error}");
}

/// Serves these connections in order, and records their cursors.
fn scripted(connections: Vec<BoxStream<'static, Message>>) -> (StreamSource<Item, u64>, Cursors) {
    let connections = Mutex::new(connections.into_iter());
    let cursors = Cursors::default();
    let recorded = cursors.clone();
    let source = StreamSource::new(move |cursor| {
        recorded.lock().unwrap().push(cursor);
        std::future::ready(connections.lock().unwrap().next().ok_or_else(|| Cause::new("too many connections")))
    });
    (source, cursors)
}

/// A cursor is the number of blocks before it.
fn blocks(blocks: &'static [&[u64]]) -> StreamSource<Item, u64> {
    StreamSource::new(move |cursor: Option<u64>| async move {
        let unread = (1..).zip(blocks).filter(move |(number, _)| Some(*number) > cursor);
        Ok(stream::iter(Vec::from_iter(unread.map(|(number, ids)| page(ids, number)).chain([last_error()]))))
    })
}

#[tokio::test]
async fn an_error_an_end_and_silence_reconnect_at_the_last_cursor_without_a_restart() {
    let (source, cursors) = scripted(vec![
        stream::iter([page(&[1], 1), page(&[99], None), Err("reset".into())]).boxed(),
        stream::iter([page(&[2], None), page(&[3], 2), page(&[], 7)]).boxed(),
        stream::pending().boxed(),
        stream::iter([Err(Cause::rate_limited(Duration::ZERO).into())]).boxed(),
        stream::iter([page(&[4], 1), page(&[], 8), last_error()]).boxed(),
    ]);
    let site = Site::new();
    let policy = RetryPolicy::default().max_restarts_without_progress(0);
    assert_error(load(&site, source.timeout(Duration::from_millis(200))).retry_policy(policy).run().await, "the end");
    assert_eq!(*cursors.lock().unwrap(), [None, Some(1), Some(7), Some(7), Some(7)]);
    assert_eq!(site.rows("out"), [1, 2, 3, 4]);
    assert_error(load(&site, blocks(&[])).run().await, "from cursor 8");
}

#[tokio::test(start_paused = true)]
async fn a_feed_that_keeps_failing_is_an_outage_with_a_growing_lag() {
    let (mut source, cursors) = scripted((0..9).map(|_| stream::iter([Err("refused".into())]).boxed()).collect());
    source.seek(None).await.unwrap();
    let error = loop {
        match source.read(10).await {
            Ok(read) => assert!(!matches!(read, Read::Idle)),
            Err(error) => break error,
        }
    };
    assert!(error.is_temporary() && cursors.lock().unwrap().len() == 5, "{error}");
    assert!(source.lag_probe().unwrap().lag(None).await.unwrap().lag_time >= Some(Duration::from_millis(750)));
}

#[tokio::test]
async fn the_starting_cursor_is_committed_before_the_first_connection() {
    let site = Site::new();
    assert_error(load(&site, blocks(&[]).start_at(1)).run().await, "the end");
    assert_error(load(&site, blocks(&[&[1], &[2], &[3]]).start_at(2)).run().await, "the end");
    assert_eq!(site.rows("out"), [2, 3]);
}

#[tokio::test]
async fn a_bad_record_and_a_failed_write_need_no_reconnect() {
    for is_diskless in [false, true] {
        let world = World::start().await;
        let site = Site::new();
        let sink = MemorySink::new().direct_commit(true).store_claims(true);
        sink.fail_next(SinkMethod::Write, SinkError::indeterminate("connection reset"));
        let pages = stream::iter([page(&[1], 1), page(&[2, 13, 3], 2), page(&[4], 1)]);
        let output = sink.clone();
        let end = stream::once(async move {
            while output.visible().len() < 4 {
                tokio::time::sleep(Duration::from_millis(10)).await;
            }
            last_error()
        });
        let (source, _) = scripted(vec![pages.chain(end).boxed(), stream::iter([last_error()]).boxed()]);
        let check = |item: Item| if item.id == 13 { Err(Cause::invalid_record("unlucky").into()) } else { Ok(item.id) };
        let job = Job::named("feed")
            .source(source)
            .try_map(check)
            .sink(sink.clone())
            .checkpoint_interval(Duration::from_millis(50));
        let job = job.dead_letters(FileSink::json(site.path("rejects"))).durable_dir(site.path("rejects"));
        assert_error(
            if is_diskless { job.state_in_destination() } else { job.coordinator_api(world.api()) }.run().await,
            "the end",
        );
        assert_eq!(sink.visible(), [1, 2, 3, 4]);
        assert_eq!(
            Vec::from_iter(site.letters().into_iter().map(|letter| letter.position)),
            ["record 2 of the page with cursor 2"]
        );
    }
}

#[tokio::test]
async fn skip_redrive_and_seek_need_no_more_code() {
    let site = Site::new();
    let job = || load(&site, blocks(&[&[1], &[2, 2003, 4], &[5]]));
    assert_error(job().run().await, "`skip`");
    job().execute(Command::Skip, CommandOptions::default()).await.unwrap();
    assert_error(job().run().await, "the end");
    fs::write(site.path("fixed"), site.lines("rejects").concat().replace(":2003}", ":3}")).unwrap();
    for command in [Command::Redrive(site.path("fixed")), Command::Seek(SeekTarget::At("cursor:2".to_owned()))] {
        job().execute(command, CommandOptions::default()).await.unwrap();
    }
    assert_error(job().run().await, "the end");
    let mut rows = site.rows("out");
    rows.sort_unstable();
    assert_eq!(rows, [1, 2, 3, 4, 5, 5]);
}

#[tokio::test]
async fn a_required_record_stops_the_job_wherever_it_is_rejected() {
    for (place, has_letters) in
        ["parse", "step", "write", "pre_commit"].into_iter().flat_map(|place| [(place, true), (place, false)])
    {
        let world = World::start().await;
        let site = Site::new();
        world.sink.reject(if place == "pre_commit" { place } else { "write" }, "2");
        let check = move |here: &str, id: u64| {
            if (here, id) == (place, 2) { Err(Cause::invalid_record("no").into()) } else { Ok(id) }
        };
        let job = || {
            let job = Job::named("feed").source(blocks(&[&[1, 2, 3]]).never_reject(|item| item.id == 2));
            let job = job.parse(move |item| check("parse", item.id)).try_map(move |id| check("step", id));
            let job =
                job.map(|id| id.to_string()).sink(world.sink.clone()).coordinator_api(world.api()).with_commands();
            if has_letters { job.dead_letters(FileSink::json(site.path("rejects"))) } else { job }
        };
        let stop = job().run().await.unwrap_err().to_string();
        let skip_error = job().execute(Command::Skip, CommandOptions::default()).await.unwrap_err().to_string();
        for error in [stop, skip_error] {
            assert_eq!(error.matches("never_reject").count(), 1, "{place}, {has_letters}: {error}");
            assert!(error.contains("cursor 1") && !error.contains("`skip`"), "{error}");
        }
        assert!(world.sink.visible().is_empty());
    }
}

#[tokio::test]
async fn a_repeated_page_is_skipped_and_a_shared_cursor_stops_every_run_until_accept() {
    let site = Site::new();
    let (source, _) =
        scripted(vec![stream::iter([page(&[1], 1)]).boxed(), stream::iter([page(&[1], 1), page(&[2], 1)]).boxed()]);
    let job = || load(&site, blocks(&[&[1, 2], &[3]]));
    assert_error(load(&site, source).run().await, "two pages have cursor 1");
    assert_error(job().run().await, "`accept`");
    job().execute(Command::Accept, CommandOptions::default()).await.unwrap();
    assert_error(job().run().await, "the end");
    let (source, _) = scripted(vec![stream::iter([page(&[4], 2)]).boxed()]);
    assert_error(load(&site, source).run().await, "but other records");
    assert_eq!(site.rows("out"), [1, 3]);
}

#[tokio::test]
async fn a_feed_without_cursors_stops_the_job() {
    let slow = stream::repeat(()).then(async |()| {
        tokio::time::sleep(Duration::from_millis(1)).await;
        page(&[1], None)
    });
    let (fast, _) = scripted(vec![stream::repeat_with(|| page(&[1], None)).boxed()]);
    let (slow, _) = scripted(vec![slow.boxed()]);
    for source in [fast.max_page_bytes(100_000), slow.timeout(Duration::from_millis(50))] {
        assert_error(load(&Site::new(), source).run().await, "pass one to Page::new");
    }
}

#[tokio::test]
async fn a_cursor_is_limited_and_never_shown_with_its_token() {
    let site = Site::new();
    let job = || {
        let source = StreamSource::new(async |_: Option<String>| {
            let cursors = ["wss://feed.test/?key=s3cret".to_owned(), "x".repeat(20_000)];
            Ok(stream::iter(
                cursors.map(|cursor| Ok::<_, Cause>(Page::new(vec![Item { id: 1 }, Item { id: 1000 }], cursor))),
            ))
        });
        load(&site, source)
    };
    let error = job().run().await.unwrap_err().to_string();
    assert!(error.contains("shorten it to 16384 bytes"), "{error}");
    let status = job().execute(Command::Status, CommandOptions::default()).await.unwrap();
    for text in [error, format!("{status} {status:?}"), site.lines("rejects").concat()] {
        assert!(text.contains("key=***") && !text.contains("s3cret"), "{text}");
    }
}

#[tokio::test]
async fn status_shows_a_long_cursor_whole_and_seek_takes_it() {
    let site = Site::new();
    let cursor = |number: u64| format!(r#"[{{"topic":"{}","timestamp":{number}}}]"#, "edits".repeat(99));
    let job = |end: u64| {
        let source = StreamSource::new(move |after: Option<String>| async move {
            let first = (0..end).find(|number| Some(cursor(*number)) == after).map_or(0, |number| number + 1);
            let pages = (first..end).map(move |id| Page::new(vec![Item { id }], cursor(id)));
            Ok(stream::iter(pages.chain([Page::new(Vec::new(), None).has_more(false)]).map(Ok::<_, Cause>)))
        });
        load(&site, source.until_end())
    };
    job(2).run().await.unwrap();
    let status = job(2).execute(Command::Status, CommandOptions::default()).await.unwrap().to_string();
    let shown = status.lines().find_map(|line| line.split_once("position     cursor ")).unwrap().1;
    job(3).run().await.unwrap();
    job(3).execute(seek_to(shown), CommandOptions::default()).await.unwrap();
    job(3).run().await.unwrap();
    assert_eq!(site.rows("out"), [0, 1, 2, 2]);
}

fn seek_to(cursor: impl std::fmt::Display) -> Command {
    Command::Seek(SeekTarget::At(format!("cursor:{cursor}")))
}

#[tokio::test]
async fn a_first_deploy_that_follows_the_error_starts_where_the_program_says() {
    let site = Site::new();
    let job = |start| load(&site, blocks(&[&[1], &[2], &[3]]).start_at(start)).require_position(true);
    assert_error(job(1).run().await, "use `seek --to initial`");
    let preview = job(1).execute(Command::Seek(SeekTarget::Start), CommandOptions::default().dry_run(true));
    assert!(preview.await.unwrap().to_string().contains("`seek --to initial`"));
    // A repeated command changes nothing, before or after the first run.
    for (start, is_applied) in [(1, true), (0, false)] {
        for is_applied in [is_applied, false] {
            let report = job(start).execute(Command::Seek(SeekTarget::Initial), CommandOptions::default()).await;
            assert_eq!(report.unwrap().is_applied, is_applied);
        }
        assert_error(job(start).run().await, "the end");
    }
    assert_eq!(site.rows("out"), [2, 3]);
}

#[tokio::test]
async fn a_job_that_changes_to_a_stream_starts_where_the_program_says() {
    let site = Site::new();
    load(&site, MemorySource::new([Item { id: 7 }])).run().await.unwrap();
    let job = || load(&site, blocks(&[&[1], &[2]]).start_at(1));
    assert_error(job().run().await, "use `seek --to initial`");
    job().execute(Command::Seek(SeekTarget::Initial), CommandOptions::default()).await.unwrap();
    assert_error(job().run().await, "the end");
    assert_eq!(site.rows("out"), [7, 2]);
}

#[tokio::test]
async fn a_deploy_may_add_a_field_and_accept_passes_another_change_of_the_type() {
    let site = Site::new();
    let job = |end: u64, record: fn(u64) -> Value| {
        let source = StreamSource::new(move |cursor: Option<u64>| async move {
            let pages =
                (cursor.unwrap_or(0)..end).map(move |id| Page::new(vec![record(id)], id).has_more(id + 1 < end));
            Ok(stream::iter(pages.map(Ok::<_, Cause>)))
        });
        let job = Job::named("feed").source(source.until_end()).map(|record| record["id"].clone());
        job.sink(FileSink::json(site.path("out"))).state_dir(site.path("state")).with_commands()
    };
    job(2, |id| json!({"id": id})).run().await.unwrap();
    job(3, |id| json!({"id": id, "time": 7})).run().await.unwrap();
    let renamed = || job(4, |id| json!({"id": id, "time_us": 7}));
    assert_error(renamed().run().await, "`accept`");
    // A rollback needs no command.
    job(3, |id| json!({"id": id, "time": 7})).run().await.unwrap();
    assert_error(renamed().run().await, "`accept`");
    renamed().execute(Command::Accept, CommandOptions::default()).await.unwrap();
    renamed().run().await.unwrap();
    assert_eq!(site.rows("out"), [0, 1, 2, 3]);
}

#[tokio::test]
async fn seek_knows_its_direction_if_cursors_increase() {
    let site = Site::new();
    let job = |ids: &'static [&[u64]]| {
        let count = |seen: &mut u64, item: Item, emit: &mut Vec<u64>| {
            *seen += 1;
            emit.push(*seen * 10 + item.id);
            Ok(())
        };
        let job =
            Job::named("feed").source(blocks(ids).increasing(|number| *number)).stateful(State::version(1), count);
        job.sink(FileSink::json(site.path("out"))).state_dir(site.path("state")).with_commands()
    };
    assert_error(job(&[&[1], &[2]]).run().await, "the end");
    let job = || job(&[&[1], &[2], &[3], &[4]]);
    assert_error(job().execute(seek_to(1), CommandOptions::default().forward(true)).await, "already includes");
    job().execute(seek_to(3), CommandOptions::default()).await.unwrap();
    assert_error(job().run().await, "the end");
    assert_eq!(site.rows("out"), [11, 22, 34]);
}

#[tokio::test]
async fn events_that_share_a_cursor_have_distinct_letters_and_outlive_the_previous_cursor() {
    let site = Site::new();
    let (source, cursors) = scripted(vec![
        stream::iter([page(&[1], 1), page(&[1001], 2)]).boxed(),
        stream::iter([Err(Cause::lost("expired").into())]).boxed(),
        stream::iter([page(&[1001], 2), page(&[1002], 2), page(&[3], 3), last_error()]).boxed(),
    ]);
    assert_error(load(&site, source.increasing(|time| *time)).run().await, "the end");
    assert_eq!((cursors.lock().unwrap().clone(), site.rows("out")), (vec![None, Some(1), Some(2)], vec![1, 3]));
    let positions = Vec::from_iter(site.letters().into_iter().map(|letter| letter.position));
    assert_eq!(positions, [1, 2].map(|number| format!("record {number} of the page with cursor 2")));
}

#[tokio::test]
async fn a_wrong_order_stops_every_run_and_loses_nothing_once_it_is_corrected() {
    let site = Site::new();
    let feed = || {
        StreamSource::new(async |cursor: Option<u64>| {
            let pages = (cursor.unwrap_or(7) + 1..12).map(|id| page(&[id], id));
            Ok(stream::iter(pages.chain([last_error()])))
        })
    };
    assert_error(load(&site, feed().increasing(u64::to_string)).run().await, "cursor 10 follows cursor 9");
    assert_error(load(&site, feed().increasing(u64::to_string)).run().await, "`accept`");
    let corrected = || load(&site, feed().increasing(|id| *id));
    corrected().execute(Command::Accept, CommandOptions::default()).await.unwrap();
    assert_error(corrected().run().await, "the end");
    assert_eq!(site.rows("out"), [8, 9, 10, 11]);
}

#[tokio::test]
async fn accept_passes_an_event_that_is_out_of_order() {
    let site = Site::new();
    let job = || {
        let feed = StreamSource::new(async |cursor: Option<u64>| {
            let ids = [1, 5, 3, 6].into_iter().skip_while(move |id| Some(*id) < cursor);
            Ok(stream::iter(ids.map(|id| page(&[id], id)).chain([last_error()])))
        });
        load(&site, feed.increasing(|id| *id))
    };
    assert_error(job().run().await, "cursor 3 follows cursor 5");
    job().execute(Command::Accept, CommandOptions::default()).await.unwrap();
    assert_error(job().run().await, "the end");
    assert_eq!(site.rows("out"), [1, 5, 6]);
}

#[tokio::test(start_paused = true)]
async fn a_feed_that_stays_behind_stops_the_job_but_a_short_replay_does_not() {
    for (start, stop) in [(30, "the end"), (1000, "only earlier cursors")] {
        let live = stream::iter(1..100).then(async |id| {
            tokio::time::sleep(Duration::from_secs(1)).await;
            page(&[id], id)
        });
        let (source, _) = scripted(vec![live.chain(stream::iter([last_error()])).boxed()]);
        let mut source = source.increasing(|id| *id).start_at(start);
        source.seek(None).await.unwrap();
        let error = loop {
            if let Err(error) = source.read(10).await {
                break error;
            }
        };
        assert!(!error.is_temporary() && error.to_string().contains(stop), "{error}");
        assert_eq!(source.position().cursor(), Some(&start.max(99)));
    }
}

#[tokio::test]
async fn only_the_marked_page_ends_a_finite_stream() {
    let last = |ids: &[u64], cursor: Option<u64>| page(ids, cursor).map(|page| page.has_more(false));
    let connections = || vec![stream::iter([page(&[1], 1)]).boxed(), stream::iter([last(&[2], Some(2))]).boxed()];
    let site = Site::new();
    let summary = load(&site, scripted(connections()).0.until_end()).run().await.unwrap();
    assert_eq!((summary.ended, site.rows("out")), (ratified::job::Ended::EndOfInput, vec![1, 2]));
    assert_error(load(&Site::new(), scripted(connections()).0).run().await, "too many connections");
    let (without_cursor, _) = scripted(vec![stream::iter([last(&[3], None)]).boxed()]);
    assert_error(load(&site, without_cursor.until_end()).run().await, "pass one to Page::new");
}

#[tokio::test(start_paused = true)]
async fn quick_ends_without_a_page_are_an_outage_until_a_connection_lasts() {
    let connections = (0..6).map(|_| stream::empty().boxed()).chain([stream::pending().boxed()]);
    let (mut source, _) = scripted(connections.collect());
    let probe = source.lag_probe().unwrap();
    source.seek(None).await.unwrap();
    let outage = loop {
        source.read(10).await.unwrap();
        if let Err(outage) = probe.lag(None).await {
            break outage;
        }
    };
    assert!(outage.is_temporary() && outage.to_string().contains("without any page"), "{outage}");
    while probe.lag(None).await.is_err() {
        source.read(10).await.unwrap();
    }
    tokio::time::advance(Duration::from_millis(100)).await;
    assert_eq!(probe.lag(None).await.unwrap().lag_time, Some(Duration::ZERO));
    // A blocked sink keeps the job from reading.
    tokio::time::advance(Duration::from_secs(5)).await;
    assert_eq!(probe.lag(None).await.unwrap().lag_time, Some(Duration::from_millis(5100)));
}
