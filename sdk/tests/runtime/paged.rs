//! APIs as sources: `PagedSource`, and custom sources whose pages change.

use std::{
    fs,
    sync::{Arc, Mutex},
    time::Duration,
};

use async_trait::async_trait;
use ratified::{
    SinkError, TwoPhaseSink,
    job::{
        Command, CommandOptions, JobBuilder, JobSource, Page, Read, SeekTarget, Source, SourceCapabilities, channel,
    },
    prelude::*,
    testkit::check_job,
};
use serde::{Deserialize, Serialize};

use crate::support::{World, site::Site};

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub(crate) struct Item {
    pub(crate) id: u64,
}

type Fault = Box<dyn FnMut(usize, &mut Vec<u64>) -> Result<(), Cause> + Send>;

struct State {
    ids: Vec<u64>,
    /// The cursor of each request.
    requests: Vec<usize>,
    /// Runs before each response, with the cursor.
    fault: Fault,
}

/// Has pages of ten. A cursor is an index.
#[derive(Clone)]
struct Api(Arc<Mutex<State>>);

impl Api {
    fn new(count: u64) -> Self {
        Self(Arc::new(State { ids: (0..count).collect(), requests: Vec::new(), fault: Box::new(|_, _| Ok(())) }.into()))
    }

    fn fault(&self, fault: impl FnMut(usize, &mut Vec<u64>) -> Result<(), Cause> + Send + 'static) {
        self.0.lock().unwrap().fault = Box::new(fault);
    }

    fn requests(&self) -> Vec<usize> {
        self.0.lock().unwrap().requests.clone()
    }

    fn get(&self, cursor: usize, limit: usize) -> Result<Vec<Item>, Cause> {
        let State { ids, requests, fault } = &mut *self.0.lock().unwrap();
        requests.push(cursor);
        fault(cursor, ids)?;
        Ok(ids.iter().skip(cursor).take(limit).map(|id| Item { id: *id }).collect())
    }

    /// Only a full page has a next cursor.
    fn source(&self) -> PagedSource<Item, usize> {
        let api = self.clone();
        PagedSource::new(move |cursor: Option<usize>| {
            let cursor = cursor.unwrap_or(0);
            let page = |items: Vec<Item>| {
                let next = (items.len() == 10).then_some(cursor + 10);
                Page::new(items, next)
            };
            std::future::ready(api.get(cursor, 10).map(page))
        })
    }
}

/// Rejects the ids from 1000 to 1999, and stops at larger ones.
pub(crate) fn load<J: JobSource<Value = Item>>(
    site: &Site,
    source: J,
) -> JobBuilder<impl JobSource + use<J>, impl TwoPhaseSink + use<J>> {
    let check = |item: Item| match item.id {
        0..1000 => Ok(item.id),
        1000..2000 => Err(Cause::invalid_record("too large").into()),
        _ => Err("far too large".into()),
    };
    let job = Job::named("api").source(source).try_map(check).sink(FileSink::json(site.path("out")));
    job.dead_letters(FileSink::json(site.path("rejects"))).state_dir(site.path("state")).with_commands()
}

async fn execute(site: &Site, api: &Api, command: Command) {
    load(site, api.source()).execute(command, CommandOptions::default()).await.unwrap();
}

#[tokio::test]
async fn retries_and_dead_letters_fetch_no_page_again() {
    for is_diskless in [false, true] {
        let world = World::start().await;
        let api = Api::new(45);
        let failed = Mutex::new(false);
        let sink = ratified::testkit::MemorySink::new().direct_commit(true).store_claims(true);
        let rejects = Site::new();
        sink.fail_next(ratified::testkit::SinkMethod::Write, SinkError::indeterminate("connection reset"));
        let step = move |item: Item| match item.id {
            13 => Err(Cause::invalid_record("unlucky").into()),
            22 if !std::mem::replace(&mut *failed.lock().unwrap(), true) => Err(Cause::temporary("busy").into()),
            id => Ok(id),
        };
        let job = Job::named("api").source(api.source()).try_map(step).sink(sink.clone());
        let job = job.dead_letters(FileSink::json(rejects.path("rejects"))).durable_dir(rejects.path("rejects"));
        if is_diskless { job.state_in_destination() } else { job.coordinator_api(world.api()) }.run().await.unwrap();
        assert_eq!(sink.visible(), Vec::from_iter((0..45).filter(|id| *id != 13)));
        assert_eq!(api.requests(), [0, 10, 20, 30, 40]);
        assert_eq!(Vec::from_iter(rejects.letters().into_iter().map(|letter| letter.content)), [r#"{"id":13}"#]);
    }
}

#[tokio::test]
async fn a_record_that_the_sink_rejects_is_found_without_a_request() {
    let world = World::start().await;
    let api = Api::new(25);
    let rejects = Site::new();
    world.sink.reject("pre_commit", "21");
    let job = Job::named("api").source(api.source()).map(|item| item.id.to_string()).sink(world.sink.clone());
    job.dead_letters(FileSink::json(rejects.path("rejects"))).coordinator_api(world.api()).run().await.unwrap();
    assert_eq!((world.sink.visible().len(), api.requests()), (24, vec![0, 10, 20]));
    assert_eq!(rejects.letters()[0].position, "record 2 of the page at cursor 20");
}

#[tokio::test]
async fn a_crash_at_any_step_of_a_commit_changes_nothing() {
    let output = check_job(|sink| Job::named("api").source(Api::new(25).source()).map(|item| item.id).sink(sink));
    assert_eq!(output.await.unwrap().records, Vec::from_iter(0..25));
}

#[tokio::test]
async fn a_last_page_may_grow_and_its_letters_are_redriven() {
    let site = Site::new();
    let api = Api::new(12);
    api.0.lock().unwrap().ids[11] = 1011;
    load(&site, api.source()).run().await.unwrap();
    api.0.lock().unwrap().ids.extend(12..23);
    load(&site, api.source()).run().await.unwrap();
    fs::write(site.path("fixed"), site.lines("rejects").concat().replace("1011", "11")).unwrap();
    execute(&site, &api, Command::Redrive(site.path("fixed"))).await;
    let mut rows = site.rows("out");
    rows.sort_unstable();
    assert_eq!(rows, Vec::from_iter(0..23));

    api.0.lock().unwrap().ids[21] = 99;
    api.0.lock().unwrap().ids.push(23);
    let error = load(&site, api.source()).run().await.unwrap_err().to_string();
    assert!(error.contains("no longer starts with the 3 records") && error.contains("`accept`"), "{error}");
    execute(&site, &api, Command::Accept).await;
    assert_eq!(load(&site, api.source()).run().await.unwrap().records_out, 1);
}

#[tokio::test]
async fn a_rate_limit_repeats_only_its_request() {
    let site = Site::new();
    let api = Api::new(35);
    let mut calls = 0;
    api.fault(move |_, _| {
        calls += 1;
        if calls % 2 == 0 { Err(Cause::rate_limited(Duration::from_millis(20))) } else { Ok(()) }
    });
    let policy = RetryPolicy::default().max_restarts_without_progress(0);
    load(&site, api.source()).retry_policy(policy).run().await.unwrap();
    assert_eq!((site.rows("out"), api.requests()), (Vec::from_iter(0..35), vec![0, 10, 10, 20, 20, 30, 30]));
}

#[tokio::test]
async fn an_expired_cursor_and_an_oversized_page_stop_the_job_with_their_remedies() {
    let site = Site::new();
    let api = Api::new(35);
    let error = load(&site, api.source().max_page_bytes(50)).run().await.unwrap_err().to_string();
    assert!(error.contains("the first page exceeds 50 bytes") && site.rows("out").is_empty(), "{error}");
    api.fault(|cursor, _| if cursor == 10 { Err(Cause::lost("expired")) } else { Ok(()) });
    let error = load(&site, api.source()).run().await.unwrap_err().to_string();
    assert!(error.contains("`seek --to cursor:VALUE`") && !error.contains("`accept`"), "{error}");
    execute(&site, &api, Command::Seek(SeekTarget::At("cursor:30".to_owned()))).await;
    load(&site, api.source()).run().await.unwrap();
    assert_eq!(site.rows("out"), Vec::from_iter((0..10).chain(30..35)));
}

#[tokio::test]
async fn an_ignored_cursor_or_a_cycle_stops_the_job_before_a_duplicate() {
    type Pages = fn(Option<u64>) -> (u64, u64);
    let ignored: Pages = |_| (0, 1);
    let cycle: Pages = |cursor| cursor.map_or((0, 1), |page| (page, page % 2 + 1));
    for (pages, runs, remedy, rows) in [(ignored, 2, "passes the cursor", &[0][..]), (cycle, 1, "leads back", &[0, 1])]
    {
        let site = Site::new();
        for _ in 0..runs {
            let page = move |cursor| Page::new(vec![Item { id: pages(cursor).0 }], pages(cursor).1);
            let source = PagedSource::new(move |cursor| std::future::ready(Ok(page(cursor))));
            let error = load(&site, source).run().await.unwrap_err().to_string();
            assert!(error.contains(remedy), "{error}");
        }
        assert_eq!(site.rows("out"), rows);
    }
}

#[tokio::test]
async fn skip_passes_several_bad_records_of_one_page() {
    let site = Site::new();
    let api = Api::new(15);
    api.0.lock().unwrap().ids.splice(3..5, [2003, 2004]);
    for _ in 0..2 {
        let Err(error) = load(&site, api.source()).run().await else { break };
        assert!(error.to_string().contains("`skip`"), "{error}");
        execute(&site, &api, Command::Skip).await;
    }
    load(&site, api.source()).run().await.unwrap();
    assert_eq!((site.rows("out"), site.letters().len()), (Vec::from_iter((0..3).chain(5..15)), 2));
}

#[tokio::test]
async fn skip_seen_reads_overlapping_and_changing_pages_once() {
    /// The ids and the next cursor, from the cursor and the number of records.
    type Pages = fn(u64, u64) -> (Vec<u64>, Option<u64>);
    let inclusive_time: Pages = |time, end| ((time * 3..end).take(10).collect(), Some((time * 3 + 9).min(end - 1) / 3));
    let latest_first: Pages = |_, end| ((0..end).rev().take(30).collect(), None);
    let new_token: Pages = |token, end| ((0..end).collect(), Some(token + 1));
    for pages in [inclusive_time, latest_first, new_token] {
        let site = Site::new();
        for end in [25, 25, 26, 45] {
            let source = PagedSource::new(move |cursor: Option<u64>| async move {
                let (ids, next) = pages(cursor.unwrap_or(0), end);
                Ok(Page::new(ids.into_iter().map(|id| Item { id }).collect(), next))
            });
            load(&site, source.skip_seen(|item| item.id)).run().await.unwrap();
        }
        let mut rows = site.rows("out");
        rows.sort_unstable();
        assert_eq!(rows, Vec::from_iter(0..45));
    }
}

#[tokio::test]
async fn skip_seen_resolves_the_stop_at_an_overlap_and_passes_a_shifted_page() {
    let site = Site::new();
    let source = |pages: &'static [(&[u64], usize)]| {
        PagedSource::new(move |cursor: Option<usize>| async move {
            let (ids, next) = pages[cursor.unwrap_or(0)];
            Ok(Page::new(ids.iter().map(|id| Item { id: *id }).collect(), next))
        })
    };
    let error = load(&site, source(&[(&[0, 1, 2], 1), (&[1, 2], 1)])).run().await.unwrap_err();
    assert!(error.to_string().contains("skip_seen"), "{error}");
    let later = source(&[(&[], 1), (&[1, 2, 3], 2), (&[1, 2, 3], 3), (&[4], 3)]);
    load(&site, later.skip_seen(|item| item.id)).run().await.unwrap();
    assert_eq!(site.rows("out"), [0, 1, 2, 3, 4]);
}

#[tokio::test]
async fn skip_seen_can_be_added_later_and_stops_at_its_limits() {
    let site = Site::new();
    load(&site, Api::new(12).source()).run().await.unwrap();
    load(&site, Api::new(15).source().skip_seen(|item| item.id)).run().await.unwrap();
    let error = load(&site, Api::new(17).source().skip_seen(|_| None::<u64>)).run().await.unwrap_err();
    assert!(error.to_string().contains("null id"), "{error}");
    let large = PagedSource::new(async |_: Option<usize>| Ok(Page::new(vec![Item { id: 99 }; 2001], None)));
    let error = load(&site, large.skip_seen(|item| item.id)).run().await.unwrap_err();
    assert!(error.to_string().contains("remembers 2000 ids"), "{error}");
    assert_eq!(site.rows("out"), Vec::from_iter(0..15));
}

#[tokio::test]
async fn skip_seen_stops_before_an_overlap_of_many_pages_and_continues_with_a_smaller_one() {
    let site = Site::new();
    let job = |overlap: u64| {
        let source = PagedSource::new(move |cursor: Option<u64>| async move {
            let cursor = cursor.unwrap_or(0);
            let first = if cursor == 3000 { cursor - overlap } else { cursor };
            let end = (first + 500).min(3100);
            Ok(Page::new(Vec::from_iter(first..end), end))
        });
        Job::named("api")
            .source(source.skip_seen(|id| *id))
            .sink(FileSink::json(site.path("out")))
            .state_dir(site.path("state"))
    };
    let error = job(2750).run().await.unwrap_err();
    assert!(error.to_string().contains("overlap less"), "{error}");
    job(1750).run().await.unwrap();
    assert_eq!(site.rows("out"), Vec::from_iter(0..3100));
}

#[tokio::test]
async fn a_forward_seek_keeps_the_ids_of_skip_seen_and_a_replay_forgets_them() {
    for (cursor, is_forward, repeated) in [(11, true, 0..0), (7, false, 4..10)] {
        let site = Site::new();
        let job = |end: u64| {
            let source = PagedSource::new(move |cursor: Option<u64>| async move {
                let ids = cursor.unwrap_or(0).saturating_sub(3)..end;
                Ok(Page::new(ids.map(|id| Item { id }).collect(), end).has_more(false))
            });
            load(&site, source.skip_seen(|item| item.id))
        };
        job(10).run().await.unwrap();
        let seek = Command::Seek(SeekTarget::At(format!("cursor:{cursor}")));
        job(15).execute(seek, CommandOptions::default().forward(is_forward)).await.unwrap();
        job(15).run().await.unwrap();
        assert_eq!(site.rows("out"), Vec::from_iter((0..10).chain(repeated).chain(10..15)));
    }
}

#[tokio::test]
async fn the_records_of_a_last_page_may_gain_a_field() {
    let site = Site::new();
    for (end, extra) in [(2, None), (3, Some("new"))] {
        let source = PagedSource::new(move |_: Option<u64>| async move {
            Ok(Page::new((0..end).map(|id| serde_json::json!({"id": id, "extra": extra})).collect(), None))
        });
        let job = Job::named("api").source(source).map(|record| record["id"].clone());
        job.sink(FileSink::json(site.path("out"))).state_dir(site.path("state")).run().await.unwrap();
    }
    assert_eq!(site.rows("out"), [0, 1, 2]);
}

#[tokio::test]
async fn the_starting_cursor_is_committed_before_the_first_request() {
    let site = Site::new();
    let api = Api::new(35);
    api.fault(|_, _| Err(Cause::new("HTTP 401")));
    load(&site, api.source().start_at(10)).run().await.unwrap_err();
    load(&site, Api::new(35).source().start_at(30)).run().await.unwrap();
    assert_eq!(site.rows("out"), Vec::from_iter(10..35));
}

/// A source as users wrote it before `PagedSource`.
struct Custom {
    api: Api,
    cursor: usize,
}

#[async_trait]
impl Source for Custom {
    type Record = Item;
    type Position = usize;

    async fn seek(&mut self, position: Option<&usize>) -> Result<(), Cause> {
        self.cursor = position.copied().unwrap_or(0);
        Ok(())
    }

    async fn read(&mut self, max_records: usize) -> Result<Read<Item>, Cause> {
        let items = self.api.get(self.cursor, max_records.min(100))?;
        self.cursor += items.len();
        Ok(if items.is_empty() { Read::End } else { Read::Records(items) })
    }

    fn position(&self) -> usize {
        self.cursor
    }

    fn capabilities(&self) -> SourceCapabilities {
        SourceCapabilities::default().bounded(true)
    }

    fn record_id(&self, item: &Item) -> Option<String> {
        Some(item.id.to_string())
    }
}

/// Its records have a delivery tag, which differs in each read.
struct Tagged {
    next: u64,
    deliveries: u64,
    has_ids: bool,
}

#[async_trait]
impl Source for Tagged {
    type Record = (u64, u64);
    type Position = u64;

    async fn seek(&mut self, position: Option<&u64>) -> Result<(), Cause> {
        self.next = position.copied().unwrap_or(0);
        Ok(())
    }

    async fn read(&mut self, max_records: usize) -> Result<Read<(u64, u64)>, Cause> {
        let records = Vec::from_iter((self.next..20).zip(self.deliveries..).take(max_records));
        self.next += records.len() as u64;
        self.deliveries += records.len() as u64;
        Ok(if records.is_empty() { Read::End } else { Read::Records(records) })
    }

    fn position(&self) -> u64 {
        self.next
    }

    fn record_id(&self, (id, _): &(u64, u64)) -> Option<String> {
        self.has_ids.then(|| id.to_string())
    }
}

#[tokio::test]
async fn a_record_may_differ_in_a_second_read_except_in_its_id() {
    for has_ids in [false, true] {
        let site = Site::new();
        let source = CustomSource::new(Tagged { next: 0, deliveries: 0, has_ids });
        let step = |(id, _)| if id == 9 { Err(Cause::invalid_record("unlucky").into()) } else { Ok(id) };
        let job = Job::named("api").source(source).try_map(step).sink(FileSink::json(site.path("out")));
        job.dead_letters(FileSink::json(site.path("rejects"))).state_dir(site.path("state")).run().await.unwrap();
        assert_eq!(site.rows("out"), Vec::from_iter((0..9).chain(10..20)));
        assert_eq!(site.letters().len(), 1);
    }
}

fn custom(api: &Api) -> CustomSource<Custom> {
    CustomSource::new(Custom { api: api.clone(), cursor: 0 })
}

#[tokio::test]
async fn a_second_read_with_other_ids_stops_the_job() {
    let site = Site::new();
    let api = Api::new(15);
    let mut furthest = 0;
    // When the job goes back, all records are in another order.
    api.fault(move |cursor, ids| {
        if cursor < furthest {
            ids.reverse();
        }
        furthest = furthest.max(cursor + 1);
        Ok(())
    });
    let has_failed = Mutex::new(false);
    let step = move |item: Item| match item.id == 9 && !std::mem::replace(&mut *has_failed.lock().unwrap(), true) {
        true => Err(Cause::invalid_record("unlucky").into()),
        false => Ok(item.id),
    };
    let job = Job::named("api").source(custom(&api)).try_map(step).sink(FileSink::json(site.path("out")));
    let error = job.dead_letters(FileSink::json(site.path("rejects"))).state_dir(site.path("state")).run().await;
    assert!(error.as_ref().is_err_and(|error| error.to_string().contains("different records")), "{error:?}");
    assert_eq!(site.letters(), []);
}

#[tokio::test]
async fn the_read_size_survives_temporary_errors() {
    let site = Site::new();
    let api = Api::new(1000);
    let mut calls = 0;
    api.fault(move |_, _| {
        calls += 1;
        if calls % 3 == 0 { Err(Cause::temporary("HTTP 429")) } else { Ok(()) }
    });
    load(&site, custom(&api)).run().await.unwrap();
    assert_eq!(site.rows("out"), Vec::from_iter(0..1000));
    assert!(api.requests().len() <= 45, "{:?}", api.requests());
}

#[tokio::test]
async fn advice_names_no_command_that_the_source_lacks() {
    let site = Site::new();
    let api = Api::new(5);
    load(&site, custom(&api)).run().await.unwrap();
    api.fault(|_, _| Err(Cause::lost("expired")));
    let error = load(&site, custom(&api)).run().await.unwrap_err().to_string();
    assert!(error.contains("implement Source::relocate") && !error.contains("`accept`"), "{error}");
}

#[tokio::test]
async fn a_step_is_retried_for_a_channel_that_keeps_copies() {
    let site = Site::new();
    let (mut sender, source) = channel::<u64, u64>(100);
    let failures = Mutex::new(0..3);
    let step = move |id| match id == 7 && failures.lock().unwrap().next().is_some() {
        true => Err(Cause::temporary("busy").into()),
        false => Ok(id),
    };
    let job = Job::named("events").source(source.keep_copies()).try_map(step).sink(FileSink::json(site.path("out")));
    let produce = async move {
        for id in 0..20 {
            sender.send(id, id).await.unwrap();
        }
    };
    tokio::join!(job.state_dir(site.path("state")).run(), produce).0.unwrap();
    assert_eq!(site.rows("out"), Vec::from_iter(0..20));
}
