//! The input as a log, as a paged API, as a stream and as a channel. Each position is the number of inputs before it.

use std::{cmp::Ordering, time::Duration};

use async_trait::async_trait;
use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use ratified_runtime::{
    Cause,
    job::{
        self, ChannelError, ChannelSender, ChannelSource, DeadLetter, Page, PagedSource, Read, Relocate, Relocation,
        Source, SourceCapabilities, SourceProgress, StreamSource,
    },
    spi::{Replay, SourceHooks},
};

use super::{
    choices::Choice,
    input::{Record, TRANSACTION_INPUTS, first_number},
    link::{Link, Server},
    simulation::Input,
    situations::Situation,
};

const PAGE_RECORDS: u64 = 5;
const OVERLAP: u64 = 2;
const PAGES_PER_CONNECTION: usize = 41;
/// The effect of a move back.
pub(super) const REPEATS: &str = "repeats input";
const MAX_READ: u64 = 16;
pub(super) const POLL_INTERVAL: Duration = Duration::from_millis(100);

pub(super) async fn fetch(link: &Link) -> Result<Input, Cause> {
    link.request(Server::Source, async { *link.sim.input.borrow() }).await
}

pub(super) struct Log {
    link: Link,
    next: u64,
}

impl Log {
    pub(super) fn new(link: &Link) -> Self {
        Self { link: link.clone(), next: 0 }
    }

    fn is_boundary(&self, position: u64) -> bool {
        !self.link.sim.has(Choice::Boundaries) || position.is_multiple_of(TRANSACTION_INPUTS)
    }
}

#[async_trait]
impl Source for Log {
    type Record = Record;
    type Position = u64;

    fn capabilities(&self) -> SourceCapabilities {
        let has_boundaries = self.link.sim.has(Choice::Boundaries);
        SourceCapabilities::default()
            .can_rewind(!has_boundaries)
            .has_boundaries(has_boundaries)
            .poll_interval(POLL_INTERVAL)
    }

    async fn seek(&mut self, position: Option<&u64>) -> Result<(), Cause> {
        self.next = position.copied().unwrap_or(0);
        Ok(())
    }

    async fn read(&mut self, max_records: usize) -> Result<Read<Record>, Cause> {
        let input = fetch(&self.link).await?;
        if self.next >= input.count {
            return Ok(if input.has_ended { Read::End } else { Read::Idle });
        }
        let first = self.next;
        let end = input.count.min(first + MAX_READ.min(max_records as u64));
        // A batch that contains a boundary must end at one.
        self.next = (first + 1..=end).rfind(|position| self.is_boundary(*position)).unwrap_or(end);
        Ok(Read::Records((first..self.next).map(Record::input).collect()))
    }

    fn position(&self) -> u64 {
        self.next
    }

    fn at_boundary(&self) -> bool {
        self.is_boundary(self.next)
    }

    fn progress(&self) -> SourceProgress {
        SourceProgress::default().lag_records(self.link.sim.input.borrow().count.saturating_sub(self.next))
    }

    fn copy_record(&self, record: &Record) -> Option<Record> {
        self.link.sim.has(Choice::RecordCopies).then_some(*record)
    }

    fn advance(&self, _: &u64, record: &Record) -> Option<u64> {
        Some(record.id + 1)
    }

    async fn acknowledge(&mut self, position: &u64) -> Result<(), Cause> {
        if !self.is_boundary(*position) {
            self.link
                .sim
                .world
                .record_violation(format!("the commit at {position} splits a transaction of the source"));
        }
        self.link.sim.acknowledge(*position, &self.link);
        Ok(())
    }

    async fn relocate(
        &mut self,
        request: &Relocate,
        committed: Option<&u64>,
    ) -> Result<Option<Relocation<u64>>, Cause> {
        let target = match request {
            Relocate::Start => return Ok(committed.map(|_| Relocation::back(None, "repeats all input"))),
            Relocate::At(text) => first_number(text).ok_or_else(|| Cause::new("not a position"))?,
            _ => return Ok(None),
        };
        Ok(match target.cmp(committed.unwrap_or(&0)) {
            Ordering::Less => Some(Relocation::back(target, REPEATS)),
            Ordering::Equal => None,
            Ordering::Greater => Some(Relocation::forward(target, "skips input")),
        })
    }

    async fn parse_letter(&mut self, letter: &DeadLetter) -> Result<Record, Cause> {
        serde_json::from_str(&letter.content).map_err(Cause::invalid_record)
    }

    fn hooks(&mut self) -> &mut dyn SourceHooks<Self::Position> {
        self
    }
}

#[async_trait]
impl SourceHooks<u64> for Log {
    async fn can_replay(&mut self, _: Option<&u64>, _: &u64) -> Result<Replay, Cause> {
        Ok(Replay::Complete)
    }
}

pub(super) fn paged(link: &Link) -> PagedSource<Record, u64> {
    let skips_seen = link.sim.has(Choice::SkipSeen);
    let link = link.clone();
    let source = PagedSource::new(move |cursor: Option<u64>| {
        let link = link.clone();
        async move {
            let first = cursor.unwrap_or(0);
            let end = fetch(&link).await?.count.min(first + PAGE_RECORDS);
            let records = (first..end).map(Record::input).collect();
            if link.sim.has(Choice::SkipSeen) {
                // As with an inclusive timestamp, the next page starts with the last records of this one.
                return Ok(Page::new(records, (end > first + OVERLAP).then(|| end - OVERLAP)));
            }
            // Some APIs have no cursor after their last page, which then grows.
            let has_cursor = end == first + PAGE_RECORDS || (end > first && first.is_multiple_of(2));
            Ok(Page::new(records, has_cursor.then_some(end)))
        }
    });
    let source = if skips_seen { source.skip_seen(|record| record.id) } else { source };
    source.follow(true).poll_interval(POLL_INTERVAL)
}

/// Sends each input as a page, and closes each connection after some. Every third input gets its cursor from an empty
/// page.
pub(super) fn stream(link: &Link) -> StreamSource<Record, u64> {
    let is_increasing = link.sim.has(Choice::Increasing);
    let is_finite = link.sim.has(Choice::UntilEnd);
    let link = link.clone();
    let source = StreamSource::new(move |cursor: Option<u64>| {
        let cursor = cursor.unwrap_or(0);
        // This includes the first cursor, which has no previous one at which the source could resume.
        // Otherwise the source needs the last page for comparison, which a command's position lacks.
        let has_last_page = cursor > 0 && link.sim.state().database.moves == 0;
        let may_overlap = is_increasing || (has_last_page && link.sim.has(Choice::ResumesEarly));
        let starts_early = may_overlap && (cursor / TRANSACTION_INPUTS).is_multiple_of(2);
        if starts_early && !is_increasing {
            link.sim.reach(Situation::UnorderedOverlap);
        }
        let first = if starts_early { cursor.saturating_sub(2 * OVERLAP) } else { cursor };
        let bursts = stream::try_unfold((link.clone(), first), async |(link, first)| {
            let pages = next_burst(&link, first).await?;
            let next = first + pages.len() as u64 / 2;
            Ok::<_, Cause>(Some((stream::iter(pages).map(Ok::<_, Cause>), (link, next))))
        });
        std::future::ready(Ok(bursts.try_flatten().take(PAGES_PER_CONNECTION)))
    });
    let source = if is_increasing { source.increasing(|cursor| *cursor) } else { source };
    let source = if is_finite { source.until_end() } else { source };
    source.timeout(POLL_INTERVAL * 50)
}

/// Two pages for each of the next inputs, or the page that marks the end.
async fn next_burst(link: &Link, first: u64) -> Result<Vec<Page<Record, u64>>, Cause> {
    link.sim.input.subscribe().wait_for(|input| input.count > first || input.has_ended).await.map_err(Cause::new)?;
    let end = fetch(link).await?.count.min(first + PAGE_RECORDS);
    if end <= first {
        return Ok(vec![Page::new(Vec::new(), None).has_more(false)]);
    }
    let pages = (first..end).flat_map(|id| {
        let starts_group = id.is_multiple_of(TRANSACTION_INPUTS);
        // The first two inputs of a group share a cursor. The operator seeks only between groups.
        let cursor = if starts_group && link.sim.has(Choice::Increasing) { id + 2 } else { id + 1 };
        [Page::new(vec![Record::input(id)], (!starts_group).then_some(cursor)), Page::new(Vec::new(), cursor)]
    });
    Ok(pages.collect())
}

/// Starts the producer too. It ends with the job.
pub(super) fn channel(link: &Link) -> ChannelSource<Record, u64> {
    let (sender, source) = job::channel(MAX_READ as usize);
    let mut durable = sender.durable();
    tokio::spawn(produce(link.clone(), sender));
    let observer = link.clone();
    tokio::spawn(async move {
        while durable.changed().await.is_ok() {
            observer.sim.acknowledge(durable.borrow().unwrap_or(0), &observer);
        }
    });
    if link.sim.has(Choice::RecordCopies) { source.keep_copies() } else { source }
}

async fn produce(link: Link, mut sender: ChannelSender<Record, u64>) -> Result<(), ChannelError> {
    let mut changes = link.sim.input.subscribe();
    let mut id = sender.resume_after().await?.unwrap_or(0);
    loop {
        let input = *changes.wait_for(|input| id < input.count || input.has_ended).await.expect("the input");
        if id >= input.count {
            return Ok(());
        }
        sender.send(id + 1, Record::input(id)).await?;
        id += 1;
    }
}
