//! The source as a job runs it. Each partition has one subscription, and one *cursor* in the position.

use std::sync::Arc;

use async_trait::async_trait;
use futures_util::future::try_join_all;
use ratified_runtime::{
    Cause,
    job::{
        DeadLetter, JobError, JobInput, JobSource, Read, Relocate, Relocation, Source, SourceCapabilities,
        SourceProgress,
    },
    spi::{JobHooks, JobInfo, LagProbe, Runner, SourceHooks},
};

use super::{
    PulsarPosition, PulsarRecord, PulsarSource, PulsarStart, lag::Lag, moves, position, reading::Reading,
    record::Received,
};
use crate::message::EntryId;

#[async_trait]
impl<T: Send + 'static> Source for PulsarSource<T> {
    type Record = PulsarRecord<T>;
    type Position = PulsarPosition;

    async fn seek(&mut self, position: Option<&PulsarPosition>) -> Result<(), Cause> {
        // This closes the consumers, which would keep the subscription busy.
        self.reading = Reading::new(position.map(|position| position.partitions.clone()).unwrap_or_default());
        self.deferred_error = None;
        let subscriptions = self.subscriptions_for(position).await?; // This rejects another topic or job.
        self.schemas.open(&self.client, &self.topic, position.map_or(&[], |position| &position.schemas)).await?;
        if position.is_none() {
            self.reading.cursors = self.start.cursors(&subscriptions).await?;
        }
        self.reading.open(subscriptions).await?;
        self.must_commit_start = position.is_none_or(|position| position.partitions != self.reading.cursors);
        if self.is_bounded && self.ends.is_none() {
            self.ends = Some(self.reading.ends().await?);
        }
        Ok(())
    }

    async fn check_position(&mut self, position: Option<&PulsarPosition>) -> Result<(), Cause> {
        let subscriptions = self.subscriptions_for(position).await?;
        self.schemas.open(&self.client, &self.topic, position.map_or(&[], |position| &position.schemas)).await?;
        let cursors = position.iter().flat_map(|position| &position.partitions);
        let mut checks = Vec::new();
        for (subscription, cursor) in subscriptions.iter().zip(cursors) {
            checks.push(subscription.check_loss(cursor.oldest_needed(), None));
        }
        Ok(try_join_all(checks).await.map(drop)?)
    }

    async fn read(&mut self, max_records: usize) -> Result<Read<PulsarRecord<T>>, Cause> {
        if let Some(error) = &self.deferred_error {
            return Err(error.clone().into());
        }
        let has_reached = |(cursor, end): (&position::Cursor, &EntryId)| cursor.has_reached(*end);
        if self.ends.as_ref().is_some_and(|ends| self.reading.cursors.iter().zip(ends).all(has_reached)) {
            return Ok(Read::End);
        }
        if self.is_discovery_due() {
            self.discover().await?; // This opens added partitions, and reads the topic's expiry settings again.
        }
        let mut records = Vec::new();
        match self.fill(&mut records, max_records).await {
            Err(error) if records.is_empty() => return Err(error.into()),
            Ok(Some(unreadable)) if records.is_empty() => return Err(unreadable),
            // The cursors have passed these records, so an error waits for the next read. An unreadable message stays
            // pending, and that read finds it again.
            filled => self.deferred_error = filled.err(),
        }
        Ok(if records.is_empty() { Read::Idle } else { Read::Records(records) })
    }

    fn position(&self) -> PulsarPosition {
        self.position_of(self.reading.cursors.clone())
    }

    fn capabilities(&self) -> SourceCapabilities {
        let capabilities = SourceCapabilities::default().bounded(self.is_bounded).commits_start(self.must_commit_start);
        capabilities
            .starts_at_end(self.start == PulsarStart::Latest)
            .has_explicit_start(self.start != PulsarStart::Earliest)
    }

    /// A second read would interleave the partitions differently.
    fn copy_record(&self, record: &PulsarRecord<T>) -> Option<PulsarRecord<T>> {
        Some(self.record(record.received.clone()))
    }

    fn advance(&self, position: &PulsarPosition, record: &PulsarRecord<T>) -> Option<PulsarPosition> {
        let received = &record.received;
        let mut partitions = position.partitions.clone();
        partitions.resize(partitions.len().max(received.partition + 1), position::Cursor::new(EntryId::EARLIEST));
        *partitions.get_mut(received.partition)? = received.cursor;
        Some(self.position_of(partitions))
    }

    fn progress(&self) -> SourceProgress {
        SourceProgress::default().bytes_read(self.bytes_read)
    }

    fn describe(&self, position: &PulsarPosition) -> String {
        position.to_string()
    }

    async fn acknowledge(&mut self, position: &PulsarPosition) -> Result<(), Cause> {
        self.reading.acknowledge(&position.partitions).await;
        Ok(())
    }

    async fn relocate(
        &mut self,
        request: &Relocate,
        committed: Option<&PulsarPosition>,
    ) -> Result<Option<Relocation<PulsarPosition>>, Cause> {
        let subscriptions = self.subscriptions_at(committed).await?;
        let own = committed.filter(|position| self.is_in_topic(position) && *request != Relocate::Start);
        let schemas = own.map(|position| position.schemas.clone()).unwrap_or_default();
        let empty = PulsarPosition { schemas, ..self.position_of(Vec::new()) };
        // This job has no position in the topic, but another job's position relies on the subscription.
        if self.is_of_other_job(&subscriptions, committed).await? {
            if *request != Relocate::PastLoss {
                return Err(Cause::new(format!("{}; take it over with `accept` first", self.foreign_subscription())));
            }
            let effect = "takes over the subscription; another job that uses it loses its unread messages";
            return Ok(Some(Relocation::forward(self.position_of(self.start.cursors(&subscriptions).await?), effect)));
        }
        Ok(moves::relocate(&subscriptions, empty, request, committed).await?)
    }

    async fn parse_letter(&mut self, letter: &DeadLetter) -> Result<PulsarRecord<T>, Cause> {
        let (mut received, readers) = Received::of_letter(letter, &self.topic)?;
        if !self.schemas.is_open || !self.schemas.ids().starts_with(&readers) {
            self.schemas.open(&self.client, &self.topic, &readers).await?;
        }
        match self.schemas.attach(&self.client, &self.topic, &mut received).await {
            Err(error) if error.is_temporary() => Err(error.into()),
            attached => attached.map(|()| self.record(received)).map_err(Cause::invalid_record),
        }
    }

    async fn release(&mut self, committed: Option<&PulsarPosition>) -> Result<(), Cause> {
        if self.client.partition_count(&self.topic).await?.is_some() {
            let subscriptions = self.subscriptions_at(committed).await?;
            if self.is_of_other_job(&subscriptions, committed).await? {
                tracing::warn!("{}, so it was not removed", self.foreign_subscription());
                return Ok(());
            }
            for subscription in subscriptions {
                subscription.subscribe().await?.unsubscribe().await?;
            }
        }
        Ok(())
    }

    fn hooks(&mut self) -> &mut dyn SourceHooks<Self::Position> {
        self
    }
}

impl<T: Send + 'static> SourceHooks<PulsarPosition> for PulsarSource<T> {
    /// Closes the consumers, so that another copy can subscribe without the admin API.
    fn disconnect(&mut self) {
        self.reading = Reading::new(std::mem::take(&mut self.reading.cursors));
    }

    fn lag_probe(&self) -> Option<Arc<dyn LagProbe<PulsarPosition>>> {
        let client = self.client.clone();
        let topic = self.topic.clone();
        let subscription = self.subscription.clone()?;
        Some(Arc::new(Lag { client, topic, subscription, caught_up_at: Default::default() }))
    }

    fn exclude(&mut self, own: &JobInfo) {
        self.schemas.job = own.clone();
    }

    fn pass_unreadable(&mut self, letter: &DeadLetter) {
        self.message_to_skip = Some(letter.position.clone());
    }
}

impl<T: Send + 'static> JobSource for PulsarSource<T> {
    type Source = Self;
    type Value = T;

    fn value(record: PulsarRecord<T>) -> Result<T, DeadLetter> {
        record.value.map_err(|reason| record.received.dead_letter(reason))
    }

    fn value_ref(record: &PulsarRecord<T>) -> Option<&T> {
        record.value()
    }

    fn dead_letter(record: &PulsarRecord<T>, reason: String) -> DeadLetter {
        record.received.dead_letter(reason)
    }

    fn into_input(self) -> JobInput<Self::Source> {
        self.hooked()
    }
}

#[async_trait]
impl<T: Send + 'static> JobHooks for PulsarSource<T> {
    const HAS_LARGE_RECORDS: bool = true;

    async fn run(mut self, job: Runner<Self>) -> Result<(), JobError> {
        self.checks_subscription_owner = true;
        let name = self.client.pulsar.subscription_name(&format!("ratified-{}", job.name()));
        job.run(if self.subscription.is_some() { self } else { self.subscription(&name) }).await
    }
}
