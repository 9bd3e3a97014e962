//! Each kind of cursor in the guide's table, on a mock of a service that has it, through crashes and cut connections.
//! `examples/service` tests a chain with undos.

use std::sync::{
    Arc,
    atomic::{AtomicUsize, Ordering::Relaxed},
};

use futures_util::stream;
use ratified::{job::Page, prelude::*, testkit::check_job};
use serde::{Serialize, de::DeserializeOwned};

const EVENTS: u64 = 18;

/// Creates sources for a feed that sends `pages(cursor, connection)`. Most connections end early, with or without an
/// error.
fn cut_often<C: Clone + PartialEq + Send + 'static>(
    pages: fn(Option<C>, usize) -> Vec<Page<u64, C>>,
) -> impl Fn() -> StreamSource<u64, C> {
    let connections = Arc::new(AtomicUsize::new(0));
    move || {
        let connections = connections.clone();
        let source = StreamSource::new(move |cursor| {
            let number = connections.fetch_add(1, Relaxed);
            let end = Page::new(Vec::new(), None).has_more(false);
            let sent = pages(cursor, number).into_iter().chain([end]).take(1 + number * 5 % 13).map(Ok);
            let reset = number.is_multiple_of(2).then(|| Err(Cause::temporary("connection reset")));
            std::future::ready(Ok(stream::iter(Vec::from_iter(sent.chain(reset)))))
        });
        source.until_end()
    }
}

async fn assert_exact<C>(source: impl Fn() -> StreamSource<u64, C>)
where
    C: Clone + PartialEq + Serialize + DeserializeOwned + std::fmt::Debug + Send + Sync + 'static,
{
    let output = check_job(|sink| Job::named("feed").source(source()).sink(sink)).await.unwrap();
    assert_eq!(output.records, Vec::from_iter(0..EVENTS));
}

/// Redis's XREAD returns the entries whose ids are greater than the given one. Its batches depend on what has arrived.
fn redis(after: Option<String>, connection: usize) -> Vec<Page<u64>> {
    let entry_id = |event: u64| format!("{}-0", 95 + event);
    let unread = Vec::from_iter((0..EVENTS).filter(|event| Some(95 + event) > after.as_deref().map(milliseconds)));
    let page = |events: &[u64]| Page::new(events.to_vec(), events.last().copied().map(entry_id));
    unread.chunks(1 + connection % 3).map(page).collect()
}

fn milliseconds(entry_id: &str) -> u64 {
    entry_id.trim_end_matches("-0").parse().unwrap()
}

#[tokio::test]
async fn an_exclusive_cursor_needs_no_call() {
    assert_exact(cut_often(redis)).await;
}

#[tokio::test]
async fn an_exclusive_cursor_may_be_declared_increasing_although_its_batches_change() {
    let source = cut_often(redis);
    assert_exact(|| source().increasing(|id| milliseconds(id))).await;
}

/// Jetstream replays from the event at its cursor, or from the start of that event's segment. Without a cursor, it
/// starts now.
fn jetstream(time_us: Option<u64>, _: usize) -> Vec<Page<u64, u64>> {
    let first = time_us.map_or(EVENTS, |time| time.saturating_sub(1000) / 10 / 4 * 4);
    (first..EVENTS).map(|event| Page::new(vec![event], 1000 + event * 10)).collect()
}

#[tokio::test]
async fn an_inclusive_cursor_is_declared_increasing() {
    let source = cut_often(jetstream);
    assert_exact(|| source().increasing(|time| *time).start_at(999)).await;
}

/// An id of Wikimedia's EventStreams has its event's millisecond plus one, and the stream resumes at that time. It
/// therefore omits the other events of that millisecond.
fn wikimedia(last_event_id: Option<u64>, _: usize) -> Vec<Page<u64, u64>> {
    let millisecond = |event: u64| 1000 + event / 3;
    let unread = (0..EVENTS).filter(|event| last_event_id.is_some_and(|id| millisecond(*event) >= id));
    unread.map(|event| Page::new(vec![event], millisecond(event) + 1)).collect()
}

#[tokio::test]
async fn a_time_that_events_share_is_declared_increasing() {
    let source = cut_often(wikimedia);
    assert_exact(|| source().increasing(|id| *id).start_at(1000)).await;
}

/// A change stream of MongoDB resumes after its token. An empty batch has a token too, which may be that of the last
/// event.
fn mongodb(resume_after: Option<String>, _: usize) -> Vec<Page<u64>> {
    let token = |place: u64| format!("{:016X}", place.reverse_bits());
    let after = resume_after.map_or(0, |token| u64::from_str_radix(&token, 16).unwrap().reverse_bits());
    let page = |place: u64| match place % 3 {
        0 => Page::new(vec![place / 3 - 1], token(place)),
        1 => Page::new(Vec::new(), token(place)),
        _ => Page::new(Vec::new(), token(place - 1)),
    };
    (after + 1..=3 * EVENTS).map(page).collect()
}

#[tokio::test]
async fn an_opaque_token_needs_no_call() {
    assert_exact(cut_often(mongodb)).await;
}
