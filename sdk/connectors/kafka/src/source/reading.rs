//! Implements [`Source`] for a [`KafkaSource`], with one [`TopicReader`] for each topic.

use std::{
    sync::{Arc, atomic::Ordering},
    time::Duration,
};

use async_trait::async_trait;
use ratified_runtime::{
    Cause,
    job::{DeadLetter, Read, Relocate, Relocation, Source, SourceCapabilities, SourceProgress},
    spi::{LagProbe, PartitionRun, Polling, Replay, SourceHooks, SourceRecordHooks, Wakeup},
};

use super::{
    Cluster, KafkaMessage, KafkaPosition, KafkaSource, Release, Settings, Start, lag, offsets::Disagreement,
    position::Split, topic::TopicReader,
};

/// While a backlog remains, a read waits for the next fetch in these steps. A job's idle pause is much longer.
const FETCH_STEP: Duration = Duration::from_millis(1);
const FETCH_STEPS: u32 = 50;
/// Each acknowledgement fetches and commits the group's offsets.
const ACKNOWLEDGEMENT_GAP: Duration = Duration::from_millis(100);
/// A takeover does not wait longer for a sample of records.
const PREVIEW_TIME: Duration = Duration::from_secs(2);

#[async_trait]
impl Source for KafkaSource {
    type Record = KafkaMessage;
    type Position = KafkaPosition;

    async fn seek(&mut self, position: Option<&KafkaPosition>) -> Result<(), Cause> {
        let mut rejects_group = false; // Whether the offsets of a `KafkaGroup` stop a job that has no position.
        if let Some(unchecked) = &self.unchecked_job {
            unchecked.check(&self.settings, position).await?; // Fails if a `KafkaGroup` has newer output.
            // A `KafkaGroup` names its consumer group like its job, so only then can its offsets be this job's.
            let shares_name = unchecked.job.as_str() == &*self.settings.group;
            rejects_group = shares_name && self.settings.start != Start::GroupOffsets;
        }
        // In a `KafkaGroup`, one client can commit for several partitions. Only a `SHARED` source reads them all.
        if position.is_some_and(|stored| !stored.is_alone()) && self.settings.split != Split::SHARED {
            return Err(Cause::new(
                "another copy of the job reads this partition together with others; restart this one",
            ));
        }
        self.sharing = position.and_then(|stored| stored.sharing.clone()); // Later positions keep that role.
        self.removed = match position {
            Some(stored) => stored.other_topics(&self.settings.topics).map_err(Cause::new)?,
            None => Vec::new(), // `removed` keeps the positions of topics that are not read, in case they return.
        };
        let mut disagreement = Disagreement::default(); // The group's offsets that contradict where a reader starts.
        for reader in &mut self.readers {
            let stored = position.and_then(|stored| stored.topic(&reader.topic));
            let mut offsets = reader.seek(&self.settings, stored, rejects_group).await?;
            if stored.is_none() && self.settings.start == Start::Earliest {
                // Offsets before the oldest record hide nothing.
                offsets.retain(|partition, next| reader.position().is_before(*partition, *next));
            } else if stored.is_none() && position.is_some() {
                // The program says where an added topic starts.
                offsets.clear();
            }
            disagreement.add(&reader.topic, &offsets, reader.position());
        }
        self.check_disagreement(&disagreement, position.is_some()).await?;
        self.unchecked_job = None;
        self.position().check_size().map_err(Cause::new)
    }

    /// Uses another source, because a seek fixes the start and the end of a run.
    async fn check_position(&mut self, position: Option<&KafkaPosition>) -> Result<(), Cause> {
        let mut trial = Self::with_settings(self.settings.clone());
        trial.unchecked_job.clone_from(&self.unchecked_job);
        trial.seek(position).await
    }

    async fn read(&mut self, max_records: usize) -> Result<Read<KafkaMessage>, Cause> {
        // Only the first read after one with records waits for the next fetch.
        let mut steps_left = if self.was_idle { 0 } else { FETCH_STEPS };
        self.was_idle = true;
        loop {
            let read = self.read_fetched(max_records).await?;
            let is_idle = matches!(read, Read::Idle);
            if !is_idle || steps_left == 0 || self.lag() == 0 {
                self.is_caught_up.store(is_idle && self.lag() == 0, Ordering::Relaxed);
                return Ok(read);
            }
            tokio::time::sleep(FETCH_STEP).await;
            steps_left -= 1;
        }
    }

    fn position(&self) -> KafkaPosition {
        let topics = self.readers.iter().map(TopicReader::position).chain(&self.removed).cloned().collect();
        KafkaPosition::of_topics(topics).with_sharing(self.sharing.clone())
    }

    fn copy_record(&self, record: &KafkaMessage) -> Option<KafkaMessage> {
        Some(record.clone())
    }

    fn advance(&self, position: &KafkaPosition, record: &KafkaMessage) -> Option<KafkaPosition> {
        position.after(record)
    }

    fn capabilities(&self) -> SourceCapabilities {
        SourceCapabilities::default()
            .bounded(self.settings.is_bounded)
            .can_rewind(true)
            .starts_at_end(self.settings.start == Start::Latest)
            .has_explicit_start(self.settings.start != Start::Earliest)
            .commits_start(self.readers.iter().any(|reader| reader.commits_start))
    }

    fn progress(&self) -> SourceProgress {
        let bytes_read = self.readers.iter().map(|reader| reader.bytes_read).sum::<u64>();
        lag::progress(self.lag(), &self.last_timestamp).bytes_read(bytes_read)
    }

    fn describe(&self, position: &KafkaPosition) -> String {
        position.to_string()
    }

    /// Commits the offsets to the group for lag monitoring. Fails only if another consumer has moved them ahead.
    async fn acknowledge(&mut self, position: &KafkaPosition) -> Result<(), Cause> {
        for reader in &mut self.readers {
            if let Some(position) = position.topic(&reader.topic) {
                reader.acknowledge(position).await?;
            }
        }
        Ok(())
    }

    /// [`Relocate::At`] takes offsets such as `orders:0=120,orders:1=98`; other partitions stay where they are. It also
    /// takes `committed`, which continues after a [`KafkaGroup`](crate::KafkaGroup) of the same name.
    async fn relocate(
        &mut self,
        request: &Relocate,
        committed: Option<&KafkaPosition>,
    ) -> Result<Option<Relocation<KafkaPosition>>, Cause> {
        // The job is changing between a `KafkaSource` and a `KafkaGroup`, and this source is of the earlier kind.
        if self.handover.is_predecessor() {
            return Ok(self.handover.hand_over(committed));
        }
        let mut relocation = self.plan_relocation(request, committed).await?;
        if self.settings.split.is_one_partition()
            && let Some(Relocation { position, .. }) = &mut relocation
        {
            // A new start supersedes the offsets that this client has stored for other partitions.
            let history = committed.filter(|_| *request != Relocate::Start);
            *position = position.take().map(|position| position.succeeding(history));
        }
        Ok(relocation)
    }

    /// A letter without metadata gets its key, headers and timestamp from the topic. It is invalid once they expire.
    async fn parse_letter(&mut self, letter: &DeadLetter) -> Result<KafkaMessage, Cause> {
        self.originals.restore(&self.settings, letter).await
    }

    /// Removes the group's offsets.
    async fn release(&mut self, _: Option<&KafkaPosition>) -> Result<(), Cause> {
        let mut settings = self.settings.clone();
        // In a group, the one source that clears a topic's plan also releases the offsets of all its partitions.
        if self.handover.clear_plan().await? {
            settings.split = Split::default();
        } else if settings.group_offsets.is_some() {
            return Ok(());
        }
        for topic in &settings.topics {
            Cluster::connect(&settings, topic).await?.release_offsets(Release::Delete).await?;
        }
        Ok(())
    }

    fn hooks(&mut self) -> &mut dyn SourceHooks<Self::Position> {
        self
    }

    fn record_hooks(&mut self) -> Option<&mut dyn SourceRecordHooks<Record = Self::Record, Position = Self::Position>> {
        Some(self)
    }
}

#[async_trait]
impl SourceHooks<KafkaPosition> for KafkaSource {
    fn clear_cache(&mut self) {
        self.readers.iter_mut().for_each(TopicReader::forget_start);
    }

    fn lag_probe(&self) -> Option<Arc<dyn LagProbe<KafkaPosition>>> {
        Some(Arc::new(lag::Probe {
            settings: Arc::new(self.settings.clone()),
            last_timestamp: self.last_timestamp.clone(),
        }))
    }

    fn polling(&mut self, wakeup: &Wakeup) -> Polling {
        self.settings.wakeup = Some(wakeup.clone());
        Polling::Woken
    }

    /// In a `KafkaGroup`, the member sends the requests at its own pace.
    fn acknowledgement_gap(&self) -> Duration {
        if self.settings.group_offsets.is_some() { Duration::ZERO } else { ACKNOWLEDGEMENT_GAP }
    }

    async fn can_replay(&mut self, from: Option<&KafkaPosition>, to: &KafkaPosition) -> Result<Replay, Cause> {
        self.replay(from, to).await
    }
}

#[async_trait]
impl SourceRecordHooks for KafkaSource {
    /// Reads the newest committed records with another source.
    async fn preview(&mut self, committed: &KafkaPosition, max_records: usize) -> Result<Vec<KafkaMessage>, Cause> {
        if max_records == 0 {
            return Ok(Vec::new());
        }
        let mut trial = Self::with_settings(Settings {
            start: Start::Earliest,
            is_bounded: true,
            adopts_group: false,
            checks_group: false,
            accepts_loss: true,
            ..self.settings.clone()
        });
        let read = async {
            trial.seek(None).await.ok()?;
            let mut recent = trial.position();
            recent.approach(committed, max_records); // Moves to that many offsets before the committed ones.
            trial.seek(Some(&recent)).await.ok()?;
            loop {
                match trial.read(max_records).await.ok()? {
                    Read::Records(records) => return Some(records),
                    Read::Idle => tokio::time::sleep(FETCH_STEP).await,
                    Read::End => return None,
                }
            }
        };
        let mut records = tokio::time::timeout(PREVIEW_TIME, read).await.ok().flatten().unwrap_or_default();
        let committed_to = |record: &KafkaMessage| committed.topic(&record.topic)?.offset(record.partition);
        records.retain(|record| committed_to(record).is_some_and(|next| record.offset < next));
        Ok(records)
    }

    fn partition_runs(&self, records: &[KafkaMessage]) -> Vec<PartitionRun> {
        self.runs(records.iter())
    }
}

impl KafkaSource {
    async fn read_fetched(&mut self, max_records: usize) -> Result<Read<KafkaMessage>, Cause> {
        for _ in 0..self.readers.len() {
            self.turn = (self.turn + 1) % self.readers.len();
            let Some(reader) = self.readers.get_mut(self.turn) else { continue };
            let records = reader.read(max_records.max(1)).await?;
            if let Some(last) = records.last() {
                self.last_timestamp.store(last.timestamp_ms.unwrap_or(-1), Ordering::Relaxed);
                self.was_idle = false;
                return Ok(Read::Records(records));
            }
        }
        Ok(if self.readers.iter().all(TopicReader::is_over) { Read::End } else { Read::Idle })
    }

    /// Fails if the group's offsets show that this job would repeat another consumer's records, or skip unread ones.
    async fn check_disagreement(&mut self, disagreement: &Disagreement, has_position: bool) -> Result<(), Cause> {
        let group = &self.settings.group;
        if disagreement.is_empty() {
            return Ok(());
        }
        if has_position {
            return Err(Cause::new(disagreement.with_position(group)));
        }
        // Without a job, the program keeps the position and chooses the start.
        let Some(job) = &self.unchecked_job else { return Ok(()) };
        let has_explicit_start = self.settings.start != Start::Earliest;
        // Nothing can be duplicated in an empty destination. A commit without a position is the operator's consent.
        if job.is_destination_empty().await || (has_explicit_start && job.has_committed().await?) {
            return Ok(());
        }
        let command = if has_explicit_start { "seek --to initial" } else { "seek --to start" };
        Err(Cause::new(disagreement.at_first_start(group, command)))
    }

    fn lag(&self) -> u64 {
        self.readers.iter().map(TopicReader::lag).sum()
    }
}
