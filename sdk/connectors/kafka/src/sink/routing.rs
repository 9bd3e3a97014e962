//! Validates records and chooses their partitions, with topic metadata that is kept up to date.

use std::{
    collections::{BTreeMap, btree_map::Entry},
    ops::Range,
    sync::{
        Arc,
        atomic::{AtomicU32, Ordering},
    },
    time::{Duration, Instant},
};

use ratified_runtime::{ErrorScope, SinkError, author::blocking};

use super::{
    admin,
    plain::SharedPlain,
    record::{KafkaRecord, now_ms},
    topics::Target,
};
use crate::{connection::Brokers, mutex::Mutex};

/// The age at which a topic's metadata is fetched again before it is used.
const MAX_AGE: Duration = Duration::from_secs(1);
/// Staging continues with the known partitions if no broker responds within this time.
const REFRESH_TIMEOUT: Duration = Duration::from_secs(1);

pub(super) struct Router<'a> {
    layout: &'a Layout,
    plain: &'a SharedPlain,
    brokers: &'a Brokers,
    now_ms: i64,
    targets: BTreeMap<usize, Arc<Target>>,
}

impl<'a> Router<'a> {
    pub(super) fn new(layout: &'a Layout, plain: &'a SharedPlain, brokers: &'a Brokers) -> Self {
        Self { layout, plain, brokers, now_ms: now_ms(), targets: BTreeMap::new() }
    }

    /// Checks the batch's record of this number. Returns its topic's index, that topic and its partitions.
    pub(super) async fn route(
        &mut self,
        record: &KafkaRecord,
        number: usize,
    ) -> Result<(usize, &Target, Range<i32>), SinkError> {
        let (index, shared) = find_target(self.layout, record)?;
        let target = match self.targets.entry(index) {
            Entry::Occupied(known) => known.into_mut(),
            Entry::Vacant(new) => new.insert(Box::pin(shared.counted(self.plain)).await?),
        };
        let mut partition = shared.route(target, record, self.now_ms);
        if partition.is_err() {
            *target = Box::pin(shared.described(self.brokers)).await?;
            partition = shared.route(target, record, self.now_ms);
        }
        let partition = partition.map_err(|error| error.at_record(number))?;
        let partitions = if record.is_broadcast { 0..target.partitions } else { partition..partition + 1 };
        Ok((index, &**target, partitions))
    }
}

pub(super) fn find_target<'a>(
    layout: &'a Layout,
    record: &KafkaRecord,
) -> Result<(usize, &'a SharedTarget), SinkError> {
    let topic = &*record.topic;
    layout.targets.iter().enumerate().find(|(_, target)| target.name == topic).ok_or_else(|| {
        let topic = format!("{topic:.249}");
        SinkError::unusable(format!("{topic:?} is not one of this sink's topics; add it in KafkaSink::builder"))
    })
}

/// An output topic, shared by all writers of a sink.
#[derive(Debug)]
pub(super) struct SharedTarget {
    pub(super) name: String,
    state: Mutex<State>,
    /// Rotates records without a key. It starts at random, so that short jobs do not all use the first partition.
    turn: AtomicU32,
}

#[derive(Debug)]
struct State {
    target: Arc<Target>,
    counted_at: Instant,
    described_at: Instant,
}

impl SharedTarget {
    pub(super) fn new(target: Target) -> Self {
        let name = target.name.clone();
        let now = Instant::now();
        let state = Mutex::new(State { target: Arc::new(target), counted_at: now, described_at: now });
        Self { name, state, turn: AtomicU32::new(uuid::Uuid::new_v4().as_fields().0) }
    }

    pub(super) fn known(&self) -> Arc<Target> {
        self.state.lock().target.clone()
    }

    /// The topic with its current number of partitions.
    pub(super) async fn counted(&self, plain: &SharedPlain) -> Result<Arc<Target>, SinkError> {
        if self.state.lock().counted_at.elapsed() >= MAX_AGE {
            let plain = plain.get()?;
            let name = self.name.clone();
            let partitions = blocking(move || Ok(plain.partitions(&name, REFRESH_TIMEOUT))).await?;
            let mut state = self.state.lock();
            state.counted_at = Instant::now();
            if let Some(partitions @ 1..) = partitions {
                Arc::make_mut(&mut state.target).partitions = partitions;
            }
        }
        Ok(self.known())
    }

    /// The topic with its current settings. A record must not become a dead letter over a limit that was since raised.
    pub(super) async fn described(&self, brokers: &Brokers) -> Result<Arc<Target>, SinkError> {
        if self.state.lock().described_at.elapsed() >= MAX_AGE {
            self.refresh(brokers).await?;
        }
        Ok(self.known())
    }

    pub(super) async fn refresh(&self, brokers: &Brokers) -> Result<(), SinkError> {
        let target = Arc::new(admin::describe(brokers, &self.name).await?);
        *self.state.lock() = State { target, counted_at: Instant::now(), described_at: Instant::now() };
        Ok(())
    }

    pub(super) fn route(&self, target: &Target, record: &KafkaRecord, now_ms: i64) -> Result<i32, SinkError> {
        self.check(target, record, now_ms)?;
        let partition = target.place(record, || self.turn.fetch_add(1, Ordering::Relaxed));
        partition.map_err(|why| SinkError::unusable(format!("Kafka topic {}: {why}", self.name)))
    }

    pub(super) fn check(&self, target: &Target, record: &KafkaRecord, now_ms: i64) -> Result<(), SinkError> {
        let checked = target.check(record, now_ms);
        checked.map_err(|why| SinkError::invalid_record(format!("Kafka topic {}: {why}", self.name)))
    }
}

#[derive(Debug)]
pub(super) struct Layout {
    pub(super) targets: Vec<SharedTarget>,
    /// The brokers' `transaction.max.timeout.ms`.
    pub(super) max_timeout: Duration,
}

/// Attributes an error without a scope to the sink, so that the job does not search for a bad record.
pub(super) fn with_sink_scope(error: SinkError) -> SinkError {
    error.or_scope(ErrorScope::Sink)
}
