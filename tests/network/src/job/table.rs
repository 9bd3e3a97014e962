//! What both kinds of sink share: the tables of rows and of dead letters, their constraints and their capabilities.

use std::{marker::PhantomData, time::Duration};

use ratified_runtime::{SinkError, author::Capabilities, job::DeadLetter, spi::CapabilitiesExt as _};
use serde::{Deserialize, Serialize, de::DeserializeOwned};

use super::{
    choices::Choice,
    database::Write,
    input::{Defect, Origin, Record},
    link::Link,
    records::state_store,
    simulation::sleep_ms,
    situations::Situation,
};

const MAX_TRANSACTION_ROWS: usize = 7;
const WRITE_TIME: Duration = Duration::from_millis(100);
const SLOW_REJECTION_MS: u64 = 80;
const BLOCKED_EVERY: u64 = 29;
/// Enough for the job to start searching for the record.
const BLOCKED_WRITES: u32 = 6;

pub(super) trait Row: Clone + Serialize + DeserializeOwned + Send + Sync + 'static {
    const TABLE: &str;

    fn insert(rows: Vec<Self>) -> Write;

    /// `None` for a row that is always accepted.
    fn record(&self) -> Option<Record>;
}

impl Row for Record {
    const TABLE: &str = "output";

    fn insert(rows: Vec<Self>) -> Write {
        Write { rows, ..Write::default() }
    }

    fn record(&self) -> Option<Record> {
        Some(*self)
    }
}

/// A row of the second table, which accepts all.
#[derive(Clone, Serialize, Deserialize)]
pub(super) struct Audit(pub(super) Record);

impl Row for Audit {
    const TABLE: &str = "audit";

    fn insert(rows: Vec<Self>) -> Write {
        Write { audit: rows.into_iter().map(|row| row.0).collect(), ..Write::default() }
    }

    fn record(&self) -> Option<Record> {
        None
    }
}

impl Row for DeadLetter {
    const TABLE: &str = "letters";

    fn insert(letters: Vec<Self>) -> Write {
        Write { letters, ..Write::default() }
    }

    fn record(&self) -> Option<Record> {
        None
    }
}

fn has_several_inputs<R: Row>(rows: &[R]) -> bool {
    let mut ids = rows.iter().filter_map(R::record).filter(|row| row.origin != Origin::Timer).map(|row| row.id);
    ids.next().is_some_and(|first| ids.any(|id| id != first))
}

#[derive(Clone)]
pub(super) struct Table<R> {
    pub(super) link: Link,
    rows: PhantomData<R>,
}

impl<R: Row> Table<R> {
    pub(super) fn new(link: &Link) -> Self {
        Self { link: link.clone(), rows: PhantomData }
    }

    /// Checks a batch for a transaction that already has `earlier` rows.
    pub(super) async fn check_write(&self, earlier: usize, rows: &[R]) -> Result<(), SinkError> {
        let sim = &self.link.sim;
        self.link.read(|_| ()).await?;
        if R::TABLE != Record::TABLE {
            return Ok(());
        }
        if sim.state().is_sink_broken {
            self.link.life().met_broken_sink = true;
            return Err(SinkError::unusable("the table is broken"));
        }
        if sim.has(Choice::CapacityLimit) && earlier + rows.len() > MAX_TRANSACTION_ROWS {
            return Err(SinkError::capacity("the transaction is too large"));
        }
        if rows.iter().filter_map(R::record).any(|record| self.is_blocked(record)) {
            self.link.life().met_fault = true;
            return Err(SinkError::blocked_record("the record waits for its parent"));
        }
        let Some(index) = self.find(rows, Defect::Write).await else { return Ok(()) };
        let error = SinkError::invalid_record("bad record at write");
        Err(if sim.one_in(2) { error.at_record(index) } else { error })
    }

    pub(super) async fn check_row(&self, row: &R) -> Result<(), SinkError> {
        match self.find(std::slice::from_ref(row), Defect::Write).await {
            Some(_) => Err(SinkError::invalid_record("bad record at write")),
            None => Ok(()),
        }
    }

    fn is_blocked(&self, record: Record) -> bool {
        let sim = &self.link.sim;
        // `skip` would pass the record, although the model expects its row.
        let is_exempt = self.link.life().is_skipping || sim.state().is_calm;
        if !sim.has(Choice::BlockedRecords) || is_exempt || !(record.id + 1).is_multiple_of(BLOCKED_EVERY) {
            return false;
        }
        let mut state = sim.state();
        let writes = state.blocked_writes.entry(record.id).or_default();
        *writes += 1;
        *writes <= BLOCKED_WRITES
    }

    pub(super) async fn check_flush(&self, rows: &[R]) -> Result<(), SinkError> {
        if self.find(rows, Defect::Flush).await.is_some() {
            return Err(SinkError::rejected("bad record at flush"));
        }
        let sim = &self.link.sim;
        if has_several_inputs(rows) && sim.has(Choice::LeavesState) {
            sim.reach(Situation::SeparatedInputs);
            return Err(SinkError::shared_transaction("the inputs share state"));
        } else if has_several_inputs(rows) && sim.has(Choice::SplitsPages) {
            sim.world.record_violation("a transaction has several inputs".to_owned());
        }
        Ok(())
    }

    async fn find(&self, rows: &[R], defect: Defect) -> Option<usize> {
        let sim = &self.link.sim;
        // Only the second output of a `flat_map` is bad, and it must take the first with it.
        let is_bad =
            |record: Record| sim.defect(record) == Some(defect) && (!sim.has(Choice::FlatMap) || record.value == 1);
        let index = rows.iter().position(|row| row.record().is_some_and(is_bad))?;
        self.link.note_bad_record(rows[index].record()?);
        if sim.has(Choice::LateSlowRejections) {
            sleep_ms(SLOW_REJECTION_MS).await;
        }
        Some(index)
    }

    pub(super) fn declared(&self) -> Capabilities {
        let sim = &self.link.sim;
        let mut capabilities = Capabilities::default().target(R::TABLE);
        capabilities.checkpoint_hint.is_prompt = true;
        if R::TABLE != Record::TABLE {
            return capabilities;
        }
        capabilities.checkpoint_hint.write_time = sim.has(Choice::Savepoints).then_some(WRITE_TIME);
        capabilities.checkpoint_hint.is_per_input = sim.has(Choice::SplitsPages);
        capabilities.checkpoint_hint.splits_pages = sim.has(Choice::SplitsPages);
        if sim.has(Choice::SinkSizes) {
            capabilities.checkpoint_hint =
                capabilities.checkpoint_hint.min_write_time(WRITE_TIME / 4).batch_records(12);
        }
        let link = self.link.clone();
        capabilities = capabilities
            .tracks_position(sim.has(Choice::TracksPosition))
            .state_store(move || state_store(&link))
            .record_content(|record: &Record| serde_json::to_vec(record).ok());
        let link = self.link.clone();
        let has_rows = move || {
            let link = link.clone();
            async move { link.read(|database| !database.rows.is_empty()).await }
        };
        if sim.has(Choice::Appends) {
            capabilities.has_output(has_rows).overwrites(|| async { Ok(false) })
        } else if sim.has(Choice::Overwrites) {
            capabilities = capabilities.needs_position(|| async { Ok(false) });
            capabilities.ordered(true).has_keyed_output(has_rows).overwrites(|| async { Ok(true) })
        } else if sim.has(Choice::OwnLoop) {
            // This program has no commands for a first deploy.
            capabilities.ordered(true).needs_position(has_rows)
        } else {
            // A handler that adds to balances cannot tell its output from the service's own rows.
            capabilities.ordered(true)
        }
    }
}
