//! Jobs that call no safety option. Each test follows the advice of a stop, and compares the output.

use std::{fs, io::Write as _, ops::Range, time::Duration};

use futures_util::{StreamExt as _, stream};
use ratified::{
    job::{Command, CommandOptions, OnRewrite, Page, SeekTarget},
    prelude::*,
};

use crate::{
    paged::{Item, load},
    service::Log,
    support::site::{Row, Site, advised},
};

#[track_caller]
fn assert_stop<T: std::fmt::Debug>(result: Result<T, RunError>, advice: &str) -> RunError {
    let error = result.unwrap_err();
    assert!(error.to_string().contains(advice), "{error}");
    error
}

fn items(ids: Range<u64>) -> Vec<Item> {
    ids.map(|id| Item { id }).collect()
}

#[tokio::test]
async fn the_destination_shows_a_rename_that_has_also_lost_the_state() {
    for has_disk in [false, true] {
        let site = Site::new();
        let job = |name: &str| {
            let job = Job::named(name).source(CsvSource::<Row>::new(site.path("in.csv"))).map(|row| row.id);
            let job = job.sink(FileSink::json(site.path("out"))).with_commands();
            if has_disk {
                job.state_dir(site.path(name))
            } else {
                job.durable_dir(site.path("out")).state_in_destination()
            }
        };
        site.append(0..10);
        job("old").run().await.unwrap();
        site.append(10..20);
        let error = assert_stop(job("new").run().await, "a job named old has already loaded this input");
        job("new").execute(advised(&error).remove(0), CommandOptions::default()).await.unwrap();
        job("new").run().await.unwrap();
        let mut rows = site.rows("out");
        rows.sort_unstable();
        assert_eq!(rows, Vec::from_iter(0..20));
    }
}

/// Delivers a file by renaming it.
fn deliver(site: &Site, name: &str, ids: impl IntoIterator<Item = u64>) {
    let rows: String = ids.into_iter().map(|id| format!("n,{id}\n")).collect();
    fs::create_dir_all(site.path("inbox")).unwrap();
    fs::write(site.path("upload"), format!("note,id\n{rows}")).unwrap();
    fs::rename(site.path("upload"), site.path("inbox").join(name)).unwrap();
}

async fn load_inbox(site: &Site, rule: OnRewrite) -> Result<u64, RunError> {
    let source =
        DirectorySource::new(CsvSource::<Row>::new(site.path("inbox"))).on_rewrite(rule).settle_time(Duration::ZERO);
    let job = Job::named("inbox").source(source).map(|row| row.id).sink(FileSink::json(site.path("out")));
    Ok(job.state_dir(site.path("state")).run().await?.records_out)
}

#[tokio::test]
async fn a_delivery_with_another_first_row_is_not_loaded_again() {
    let site = Site::new();
    deliver(&site, "a.csv", 1..=200);
    assert_eq!(load_inbox(&site, OnRewrite::default()).await.unwrap(), 200);
    for rest in [2..=200, 1..=200] {
        deliver(&site, "a.csv", [999].into_iter().chain(rest));
        assert_stop(load_inbox(&site, OnRewrite::default()).await, "If it was edited, restore it");
    }
    for ids in [1..=200, 201..=400] {
        deliver(&site, "a.csv", ids);
        load_inbox(&site, OnRewrite::default()).await.unwrap();
    }
    assert_eq!(site.rows("out"), Vec::from_iter(1..=400));
}

#[tokio::test]
async fn a_copy_of_a_large_file_stops_the_job_but_equal_small_files_do_not() {
    let site = Site::new();
    deliver(&site, "a.csv", 0..100);
    deliver(&site, "b.csv", 0..3);
    deliver(&site, "c.csv", 0..3);
    assert_eq!(load_inbox(&site, OnRewrite::default()).await.unwrap(), 106);
    fs::remove_file(site.path("inbox/a.csv")).unwrap();
    deliver(&site, "a (1).csv", 0..100);
    assert_stop(load_inbox(&site, OnRewrite::default()).await, "already read. Remove it");
    fs::remove_file(site.path("inbox/a (1).csv")).unwrap();
    assert_eq!(load_inbox(&site, OnRewrite::default()).await.unwrap(), 0);
    deliver(&site, "d.csv", 0..100);
    assert_eq!(load_inbox(&site, OnRewrite::ReadAgain).await.unwrap(), 100);
}

#[tokio::test]
async fn a_last_line_waits_until_its_writer_has_closed_the_file() {
    let site = Site::new();
    let mut writer = fs::File::options().append(true).open(site.path("in.csv")).unwrap();
    writer.write_all(b"n,1\nn,12").unwrap();
    site.job().run().await.unwrap();
    assert_eq!(site.rows("out"), [1]);
    writer.write_all(b"50").unwrap();
    drop(writer);
    site.job().run().await.unwrap();
    assert_eq!(site.rows("out"), [1, 1250]);
}

#[tokio::test]
async fn a_line_that_no_dead_letter_can_hold_stops_the_job_until_skip() {
    let site = Site::new();
    let error = assert_stop(site.load(["1", &"9".repeat(1_500_000), "3"]).await, "can keep only the start");
    assert!(site.letters().is_empty() && advised(&error).contains(&Command::Skip), "{error}");
    site.execute(Command::Skip).await;
    site.job().run().await.unwrap();
    assert_eq!((site.rows("out"), site.letters().len()), (vec![1, 3], 1));
}

#[tokio::test]
async fn only_the_dead_letter_has_the_rejected_value() {
    let site = Site::new();
    let (log, _guard) = Log::capture();
    site.load(["1", "pat@example.test"]).await.unwrap();
    assert!(site.letters()[0].reason.contains("pat@example.test"));
    assert!(log.text().contains("line 3") && !log.text().contains("pat@"), "{}", log.text());
}

#[tokio::test]
async fn a_value_in_an_error_cannot_forge_a_line_of_the_log() {
    let site = Site::new();
    let (log, _guard) = Log::capture();
    let has_failed = std::sync::atomic::AtomicBool::new(false);
    let pages = PagedSource::new(move |cursor: Option<u64>| {
        let is_first = !has_failed.swap(true, std::sync::atomic::Ordering::Relaxed);
        async move {
            if is_first {
                return Err(Cause::temporary("bad \u{1b}[2J\nforged"));
            }
            Ok(Page::new(items(cursor.unwrap_or(0)..2), 2))
        }
    });
    load(&site, pages).run().await.unwrap();
    assert!(log.text().contains(r"bad \u{1b}[2J\nforged"), "{}", log.text());
}

#[tokio::test]
async fn pages_that_include_their_cursor_stop_a_job_that_has_no_ids() {
    let source = || {
        PagedSource::new(|cursor: Option<u64>| async move {
            let first = cursor.unwrap_or(0);
            let end = (first + 5).min(13);
            Ok(Page::new(items(first..end), end - 1))
        })
    };
    let sites = [Site::new(), Site::new()];
    assert_stop(load(&sites[0], source()).run().await, "If pages overlap, set PagedSource::skip_seen");
    load(&sites[0], source().skip_seen(|item| item.id)).run().await.unwrap();
    load(&sites[1], source().id(|item| item.id)).run().await.unwrap();
    assert_eq!(sites.map(|site| site.rows("out")), [(); 2].map(|()| Vec::from_iter(0..13)));
}

#[tokio::test]
async fn equal_events_in_two_pages_are_both_written_once_the_program_says_so() {
    let source = || {
        PagedSource::new(|cursor: Option<u64>| async move {
            Ok(match cursor {
                None => Page::new(items(0..2), 1),
                Some(1) => Page::new(items(1..3), 2),
                Some(_) => Page::new(Vec::new(), None),
            })
        })
    };
    let site = Site::new();
    assert_stop(load(&site, source()).run().await, "allow_repeats(true)");
    load(&site, source().allow_repeats(true)).run().await.unwrap();
    assert_eq!(site.rows("out"), [0, 1, 1, 2]);
}

/// Resumes this far before its cursor, and pauses before the page with that cursor.
fn feed(end: u64, overlap: u64, pause: Duration) -> StreamSource<Item, u64> {
    let source = StreamSource::new(move |cursor: Option<u64>| async move {
        let cursor = cursor.unwrap_or(0);
        Ok::<_, Cause>(stream::iter(cursor.saturating_sub(overlap)..end).then(move |id| async move {
            if id + 1 == cursor && !pause.is_zero() {
                tokio::time::sleep(pause).await;
            }
            Ok::<_, Cause>(Page::new(items(id..id + 1), id + 1).has_more(id + 1 < end))
        }))
    });
    source.until_end()
}

#[tokio::test]
async fn a_feed_may_resume_before_its_cursor() {
    let site = Site::new();
    for end in [100, 150, 190] {
        load(&site, feed(end, 40, Duration::ZERO)).run().await.unwrap();
    }
    assert_eq!(site.rows("out"), Vec::from_iter(0..190));
}

#[tokio::test]
async fn an_overlap_that_ends_late_stops_the_job_and_is_counted() {
    let site = Site::new();
    load(&site, feed(10, 0, Duration::ZERO)).run().await.unwrap();
    assert_stop(load(&site, feed(12, 3, Duration::from_secs(2))).run().await, "The 2 records that it sent before");
    let repeats = site.rows("out").len() - 10;
    let job = || load(&site, feed(12, 0, Duration::ZERO));
    let seek = Command::Seek(SeekTarget::At("cursor:10".to_owned()));
    job().execute(seek, CommandOptions::default().forward(true)).await.unwrap();
    job().run().await.unwrap();
    assert_eq!(site.rows("out"), Vec::from_iter((0..10).chain([7, 8].into_iter().take(repeats)).chain(10..12)));
}
