//! The sink's writer. It stages a transaction's rows in the staging topic or in a file, where consumers do not see them
//! until the committer publishes them. If the job commits directly, it forwards all calls to a [`DirectWriter`].

use std::{fmt, mem, sync::Arc};

use async_trait::async_trait;
use ratified_runtime::{
    SinkError, SinkWriter, TxnContext,
    author::blocking,
    spi::{Current, Stage, WriterHooks, WriterRecordHooks},
};

use super::{
    config::{KafkaStep, Settings},
    direct::DirectWriter,
    handle::{KafkaHandle, Staged},
    limits::{self, too_large},
    plain::{Deliveries, PlainProducer, SharedPlain},
    record::{KafkaRecord, now_ms},
    routing::{Layout, Router, find_target, with_sink_scope},
    spool::{self, SpoolFile},
    topics::Target,
};
use crate::failure::indeterminate;

/// Rows are buffered until they reach this size, and then sent.
const PIECE_BYTES: usize = 256 * 1024;
/// The largest record in the staging topic. It is below the `max.message.bytes` that the topic must have.
const MAX_PIECE_BYTES: usize = 512 * 1024;

/// Writes one transaction at a time. After a failed or cancelled `write` or `pre_commit`, every later call for that
/// transaction fails.
pub struct KafkaWriter {
    settings: Arc<Settings>,
    layout: Arc<Layout>,     // The sink's topics, and the brokers' `transaction.max.timeout.ms`.
    plain: Arc<SharedPlain>, // The producer that writes outside Kafka transactions.
    current: Current<Box<Open>, KafkaHandle>, // Each call takes it and puts its result back. A failure stays.
    staged_bytes: u64,
    open_bytes: u64,
    direct: Option<DirectWriter>,
}

impl fmt::Debug for KafkaWriter {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("KafkaWriter").field("brokers", &self.settings.brokers).finish_non_exhaustive()
    }
}

/// A transaction that still accepts rows.
struct Open {
    handle: KafkaHandle,
    area: StagingArea,
    /// Rows that are not sent yet.
    rows: Vec<u8>,
    checksum: crc32fast::Hasher,
    /// For each of the sink's topics, its index in the handle's topics; `None` until a row uses it.
    targets: Vec<Option<u16>>,
}

enum StagingArea {
    Topic {
        plain: Arc<PlainProducer>,
        topic: String,
        partition: i32,
        key: Vec<u8>,
        deliveries: Arc<Deliveries>,
        begin: i64,
    },
    File(SpoolFile),
}

#[async_trait]
impl SinkWriter for KafkaWriter {
    type Record = KafkaRecord;
    type Handle = KafkaHandle;

    /// # Errors
    /// [`SinkError::Retry`] if the brokers are unreachable.
    async fn begin(&mut self, txn: &TxnContext) -> Result<KafkaHandle, SinkError> {
        self.settings.step(KafkaStep::Begin); // Each `step` only calls a hook for tests.
        if let Some(direct) = &mut self.direct {
            return direct.begin(txn).await;
        }
        let owner = self.settings.owner(&txn.client);
        let markers = self.settings.markers();
        let marker_partition = (markers.as_str(), owner.partition());
        let plain = self.plain.get()?;
        let begin = self.rows_begin(&plain, owner.partition()).await?;
        let noted_at = plain
            .write_record(marker_partition, &owner.note_key(txn.txn_id), Some(begin.to_string().as_bytes()))
            .await?;
        self.settings.begun_here.begun(&owner, txn.txn_id); // This process then need not read the note back.
        let handle = KafkaHandle::new(&self.settings.name, noted_at);
        let area = if let Some(root) = self.settings.directory() {
            StagingArea::File(SpoolFile::create(root, spool::path(root, &owner, txn.txn_id)).await?)
        } else {
            let topic = self.settings.staging_topic();
            let key = owner.note_key(txn.txn_id).into_bytes();
            StagingArea::Topic { plain, topic, partition: owner.partition(), key, deliveries: Arc::default(), begin }
        };
        let open = Open {
            handle: handle.clone(),
            area,
            rows: Vec::new(),
            checksum: crc32fast::Hasher::new(),
            targets: vec![None; self.layout.targets.len()],
        };
        self.open_bytes = 0;
        self.current.begin(txn, Box::new(open));
        Ok(handle)
    }

    /// # Errors
    /// [`SinkError::Rejected`]. Its scope is `Record` for an oversize record, a missing key or an invalid timestamp,
    /// `Capacity` for an oversize transaction, and otherwise `Sink`.
    async fn write(
        &mut self,
        txn: &TxnContext,
        handle: &mut KafkaHandle,
        mut records: Vec<KafkaRecord>,
    ) -> Result<(), SinkError> {
        self.write_borrowed(txn, handle, &mut records).await
    }

    async fn pre_commit(&mut self, txn: &TxnContext, handle: &mut KafkaHandle) -> Result<(), SinkError> {
        if let Some(direct) = &mut self.direct {
            return direct.pre_commit(txn, handle).await;
        }
        let prepared = match self.current.take(txn).map_err(with_sink_scope)? {
            Stage::Open(open) => self.seal(open).await,
            Stage::Prepared(prepared) => Ok(prepared),
        };
        if let Ok(prepared) = &prepared {
            handle.clone_from(prepared);
        }
        self.current.put(prepared.map(Stage::Prepared)).map_err(with_sink_scope)
    }

    async fn decide(&mut self, txn: &TxnContext, _: &KafkaHandle) -> Result<(), SinkError> {
        match &mut self.direct {
            Some(direct) => direct.decide(txn).await,
            None => Err(SinkError::unusable("this Kafka writer stages its rows; decide needs one from direct_writer")),
        }
    }

    fn hooks(&self) -> &dyn WriterHooks {
        self
    }

    fn record_hooks(&mut self) -> Option<&mut dyn WriterRecordHooks<Record = Self::Record, Handle = Self::Handle>> {
        Some(self)
    }
}

impl WriterHooks for KafkaWriter {
    fn is_full(&self) -> bool {
        if let Some(direct) = &self.direct {
            return direct.is_full();
        }
        // Full at 80% of either limit: the size, or the time in which one Kafka transaction must publish the rows.
        let with_margin = self.open_bytes.saturating_add(self.open_bytes / 4);
        with_margin >= self.settings.max_transaction_bytes
            || self.settings.throughput.time_for(with_margin) > self.layout.max_timeout
    }

    fn staged_bytes(&self) -> u64 {
        self.direct.as_ref().map_or(self.staged_bytes, |direct| direct.written_bytes)
    }
}

#[async_trait]
impl WriterRecordHooks for KafkaWriter {
    async fn write_borrowed(
        &mut self,
        txn: &TxnContext,
        _: &mut KafkaHandle,
        records: &mut Vec<KafkaRecord>,
    ) -> Result<(), SinkError> {
        if let Some(direct) = &mut self.direct {
            return direct.write(txn, records).await;
        }
        let open = self.current.take_open(txn).map_err(with_sink_scope)?;
        let written = self.stage(open, records).await.map_err(indeterminate);
        self.current.put(written.map(Stage::Open)).map_err(with_sink_scope)
    }

    fn check_record(&mut self, record: &KafkaRecord) -> Result<(), SinkError> {
        // An unknown topic is not the record's fault; `write` reports it.
        let Ok((_, shared)) = find_target(&self.layout, record) else { return Ok(()) };
        shared.check(&shared.known(), record, now_ms())
    }
}

impl KafkaWriter {
    pub(super) fn new(
        settings: Arc<Settings>,
        layout: Arc<Layout>,
        plain: Arc<SharedPlain>,
        direct: Option<DirectWriter>,
    ) -> Self {
        Self { settings, layout, plain, current: Current::default(), staged_bytes: 0, open_bytes: 0, direct }
    }

    pub(super) fn fail(&mut self, txn: &TxnContext, error: SinkError) -> Result<(), SinkError> {
        if let Some(direct) = &mut self.direct {
            return direct.fail(txn, error);
        }
        self.current.take_open(txn).map_err(with_sink_scope)?;
        self.current.put(Err(error))
    }

    /// Returns the lowest offset that the next transaction's staged rows can have. Its begin note stores this, so that
    /// a sweep, which deletes old staged rows, keeps them. Rows in files get `i64::MAX`, which holds back no sweep.
    async fn rows_begin(&self, plain: &Arc<PlainProducer>, partition: i32) -> Result<i64, SinkError> {
        if self.settings.directory().is_some() {
            return Ok(i64::MAX);
        }
        if let Some(end) = self.settings.ends.of(partition) {
            return Ok(end);
        }
        let plain = plain.clone();
        let settings = self.settings.clone();
        blocking(move || {
            let end = plain.end((&settings.staging_topic(), partition), settings.brokers.call_timeout())?;
            settings.ends.seen(partition, end);
            Ok(end)
        })
        .await
    }

    async fn stage(&mut self, mut open: Box<Open>, records: &[KafkaRecord]) -> Result<Box<Open>, SinkError> {
        let max_bytes = self.settings.max_transaction_bytes;
        let mut router = Router::new(&self.layout, &self.plain, &self.settings.brokers);
        for (number, record) in records.iter().enumerate() {
            let (index, target, partitions) = router.route(record, number).await?;
            let keyed = target.keyed(record); // A broadcast record gets a key if its topic is compacted.
            let record = keyed.as_ref().unwrap_or(record);
            let staged: Result<usize, _> =
                partitions.map(|partition| open.push((index, target), record, partition)).sum();
            let staged = staged.map_err(|error| error.at_record(number))? as u64;
            self.staged_bytes = self.staged_bytes.saturating_add(staged);
            self.open_bytes = open.handle.bytes;
            if open.handle.bytes > max_bytes {
                return Err(too_large(staged, max_bytes).at_record(number));
            }
            if open.rows.len() >= PIECE_BYTES {
                self.settings.step(KafkaStep::Stage);
                open.send().await?;
            }
        }
        Ok(open)
    }

    async fn seal(&self, mut open: Box<Open>) -> Result<KafkaHandle, SinkError> {
        self.settings.step(KafkaStep::Prepare);
        limits::check(open.handle.bytes, &self.settings.throughput, self.layout.max_timeout)
            .map_err(SinkError::capacity)?;
        open.send().await?;
        let Open { mut handle, area, checksum, .. } = *open;
        handle.crc32 = checksum.finalize();
        handle.staged = match area {
            StagingArea::Topic { topic, partition, deliveries, begin, .. } => {
                let offsets = deliveries.settled().await.map_err(indeterminate)?;
                if let Some((first, last)) = offsets {
                    self.settings.ends.seen(partition, last.saturating_add(1));
                    if first < begin {
                        let why = format!("Kafka topic {topic} was recreated while the job ran; restart the job");
                        return Err(SinkError::unusable(why));
                    }
                }
                offsets.map(|(first, last)| Staged::Topic { topic, partition, first, last })
            }
            StagingArea::File(spool) => {
                spool.seal().await?;
                // The builder has checked that the root is Unicode.
                Some(Staged::File { path: spool.path().to_string_lossy().into_owned() })
            }
        };
        self.settings.step(KafkaStep::Prepared);
        Ok(handle)
    }
}

impl Open {
    fn push(
        &mut self,
        (index, target): (usize, &Target),
        record: &KafkaRecord,
        partition: i32,
    ) -> Result<usize, SinkError> {
        let handle_index = match self.targets.get(index).copied().flatten() {
            Some(handle_index) => handle_index,
            None => self.add_target(index, target),
        };
        let before = self.rows.len();
        let staged = record.stage(handle_index, partition, &mut self.rows);
        staged.ok_or_else(|| SinkError::invalid_record("the record exceeds the 4 GiB limit of the staging format"))?;
        let bytes = self.rows.len() - before;
        let handle = &mut self.handle;
        handle.rows += 1;
        handle.bytes = handle.bytes.saturating_add(bytes as u64);
        handle.longest_bytes = handle.longest_bytes.max(record.wire_bytes());
        Ok(bytes)
    }

    fn add_target(&mut self, index: usize, target: &Target) -> u16 {
        let handle_index = u16::try_from(self.handle.targets.len()).unwrap_or(u16::MAX);
        self.handle.targets.push(target.name.clone());
        if target.before_ms < i64::MAX {
            self.handle.max_age_ms.insert(target.name.clone(), target.before_ms);
        }
        self.handle.batch_bytes = self.handle.batch_bytes.min(target.max_message_bytes);
        if let Some(known) = self.targets.get_mut(index) {
            *known = Some(handle_index);
        }
        handle_index
    }

    async fn send(&mut self) -> Result<(), SinkError> {
        self.checksum.update(&self.rows);
        match &self.area {
            StagingArea::Topic { plain, topic, partition, key, deliveries, .. } => {
                for piece in self.rows.chunks(MAX_PIECE_BYTES) {
                    plain.send(deliveries, (topic, *partition), key, Some(piece)).await.map_err(indeterminate)?;
                }
                self.rows.clear();
                Ok(())
            }
            StagingArea::File(spool) => {
                self.rows = spool.write(mem::take(&mut self.rows)).await?;
                Ok(())
            }
        }
    }
}
