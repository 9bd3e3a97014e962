//! A table as a one-trait sink.

use async_trait::async_trait;
use ratified_runtime::{
    ErrorScope, SinkError,
    author::Capabilities,
    direct::{Direct, DirectSink, Marker, Spool},
    job::DeadLetter,
    spi::{CommittedPosition, DirectHooks, JoiningLetters, MarkerRows, commit_row::CommitRow},
};

use super::{
    choices::Choice,
    database::{Database, Write},
    input::{Origin, Record},
    link::Link,
    records::Objects,
    simulation::Checked,
    situations::Situation,
    table::{Row, Table},
};

const CURSOR: &str = "cursor";

pub(super) fn direct<R: Row>(link: &Link) -> Direct<Table<R>> {
    let spool = Objects { link: link.clone(), prefix: format!("{}/spool/", R::TABLE) };
    Direct::new(Table::new(link)).write_ahead(Spool::store(spool))
}

pub(super) struct Transaction<R> {
    rows: Vec<R>,
    letters: Vec<DeadLetter>,
    /// The database's count at `begin`.
    failovers: u64,
    began_at: Option<CommittedPosition>,
}

impl<R: Row> Transaction<R> {
    fn begin(database: &Database) -> Self {
        Self { rows: Vec::new(), letters: Vec::new(), failovers: database.failovers, began_at: None }
    }

    /// The positions must be those before and after the transaction's rows.
    fn check_positions(&self, previous: Option<u64>, next: u64) -> Checked {
        let began_at = self.began_at.as_ref().and_then(|position| position.decode().ok());
        if began_at != Some(previous) {
            return Err(format!("a commit follows {previous:?}, but began at {began_at:?}"));
        }
        let inputs = previous.unwrap_or(0)..next;
        let mut records = self.rows.iter().filter_map(R::record);
        match records.find(|record| record.origin == Origin::Input && !inputs.contains(&record.id)) {
            Some(record) => Err(format!("a commit of the inputs {inputs:?} has {record:?}")),
            None => Ok(()),
        }
    }
}

/// A sink that tracks the position keeps it in a row, as for another program. Each commit must continue from that row,
/// unless a command has moved the job.
fn move_cursor(link: &Link, database: &Database, previous: Option<u64>, next: u64) -> (String, Option<Vec<u8>>) {
    let stored: Option<(u64, u64)> = database.get(CURSOR).map(|json| serde_json::from_slice(&json).expect("JSON"));
    if let Some((position, moves)) = stored
        && moves == database.moves
        && previous.unwrap_or(0) != position
    {
        link.sim.world.record_violation(format!("a commit follows {previous:?}, but the cursor row has {position}"));
    }
    (CURSOR.to_owned(), Some(serde_json::to_vec(&(next, database.moves)).expect("JSON")))
}

/// A marker that holds the job's position lists its last two direct commits, and one with a commit row only the last.
/// Any other keeps all that a short run makes.
///
/// The model and `stops.rs` then show that no frozen copy and no spool needs the others.
fn check_listed_commits(link: &Link, is_of_output: bool, marker: Marker<'_>) -> Checked {
    let previous = marker.previous.and_then(Marker::summary_of).unwrap_or_default();
    let next = Marker::summary_of(marker.value).unwrap_or_default();
    if next.id != previous.id || next.commits == previous.commits {
        return Ok(());
    }
    let is_only_store = !link.sim.has(Choice::WriteAhead) && !link.sim.has(Choice::TwoTables);
    let holds_position = is_of_output && is_only_store && link.sim.has(Choice::StateInDestination);
    let count = next.commits.len();
    let is_right = if MarkerRows::of(marker.value).row.is_some() {
        count == 1
    } else if holds_position {
        count <= 2
    } else {
        count > previous.commits.len() || count >= 128
    };
    if is_right { Ok(()) } else { Err(format!("a marker lists {count} commits after {}", previous.commits.len())) }
}

fn marker_name<R: Row>(key: &str) -> String {
    format!("{}/marker/{key}", R::TABLE)
}

fn stored_marker(database: &Database, name: &str) -> Option<String> {
    database.get(name).map(|value| String::from_utf8(value).expect("text"))
}

/// Of a marker with a commit row, only that row is compared, as `SqlSink` does.
fn has_marker(database: &Database, name: &str, expected: Option<&str>) -> bool {
    let stored = stored_marker(database, name);
    match expected.and_then(|expected| MarkerRows::of(expected).row) {
        Some(row) => stored.is_some_and(|stored| MarkerRows::of(&stored).row == Some(row)),
        None => stored.as_deref() == expected,
    }
}

#[async_trait]
impl<R: Row> DirectSink for Table<R> {
    type Record = R;
    type Transaction = Transaction<R>;

    fn destination(&self) -> String {
        R::TABLE.to_owned()
    }

    fn capabilities(&self) -> Capabilities {
        self.declared()
    }

    async fn begin(&self, _: &str) -> Result<Transaction<R>, SinkError> {
        self.link.read(Transaction::begin).await
    }

    async fn write(&self, transaction: &mut Transaction<R>, rows: &[R]) -> Result<(), SinkError> {
        self.check_write(transaction.rows.len(), rows).await?;
        transaction.rows.extend_from_slice(rows);
        Ok(())
    }

    async fn try_write(
        &self,
        transaction: &mut Transaction<R>,
        rows: &[R],
    ) -> Result<Result<(), SinkError>, SinkError> {
        match self.write(transaction, rows).await {
            Err(error) if self.link.sim.has(Choice::Savepoints) && error.scope() == ErrorScope::Record => {
                Ok(Err(error))
            }
            written => written.map(Ok),
        }
    }

    async fn flush(&self, transaction: &mut Transaction<R>) -> Result<(), SinkError> {
        self.check_flush(&transaction.rows).await
    }

    async fn commit(&self, transaction: Transaction<R>, marker: Marker<'_>) -> Result<(), SinkError> {
        // The position of a paged source is not a number.
        let positions = marker.positions.and_then(|positions| positions.decode::<u64>().ok());
        if let Some(Err(violation)) = positions.map(|(previous, next)| transaction.check_positions(previous, next)) {
            self.link.sim.world.record_violation(violation);
        }
        if let Err(violation) = check_listed_commits(&self.link, R::TABLE == Record::TABLE, marker) {
            self.link.sim.world.record_violation(violation);
        }
        let name = marker_name::<R>(marker.key);
        let label = format!("compare and set {name}");
        let previous = marker.previous.map(str::to_owned);
        let value = Vec::from(marker.value);
        if marker.previous.is_some_and(|previous| MarkerRows::of(previous).base == MarkerRows::of(marker.value).base) {
            self.link.sim.reach(Situation::NarrowCommit);
        }
        let conflict = marker.conflict();
        let one_in = if transaction.rows.is_empty() { 100 } else { 12 };
        let link = self.link.clone();
        let commit = move |database: &mut Database| {
            if database.failovers != transaction.failovers {
                return Err(SinkError::indeterminate("the connection was closed"));
            }
            if !has_marker(database, &name, previous.as_deref()) {
                return Err(conflict);
            }
            let mut objects = vec![(name, Some(value))];
            objects.extend(positions.map(|(previous, next)| move_cursor(&link, database, previous, next)));
            let mut write = Write { objects, ..R::insert(transaction.rows) };
            write.letters.extend(transaction.letters);
            database.apply(write);
            Ok(())
        };
        if !self.link.sim.strikes(Choice::LateResponse, one_in) {
            return self.link.write(&label, commit).await?;
        }
        // The caller times out while the server is still working.
        let link = self.link.clone();
        link.until_running().await;
        link.sim.disturb(link.sim.max_commit_delay_ms());
        let timeout = link.fault("the commit has timed out");
        tokio::spawn(async move {
            link.sim.world.sleep_up_to(link.sim.max_commit_delay_ms()).await;
            link.apply(&format!("late {label}"), commit)
        });
        Err(SinkError::indeterminate(timeout))
    }

    async fn marker(&self, key: &str) -> Result<Option<String>, SinkError> {
        self.link.read(|database| stored_marker(database, &marker_name::<R>(key))).await
    }

    fn hooks(&self) -> Option<&dyn DirectHooks<Record = Self::Record, Transaction = Self::Transaction>> {
        Some(self)
    }
}

#[async_trait]
impl<R: Row> DirectHooks for Table<R> {
    async fn begin_if_unchanged(&self, key: &str, marker: &str, _: Option<&str>) -> Option<Transaction<R>> {
        if !self.link.sim.has(Choice::BeginIfUnchanged) {
            return None;
        }
        let is_unchanged = |database: &Database| has_marker(database, &marker_name::<R>(key), Some(marker));
        self.link.read(|database| is_unchanged(database).then(|| Transaction::begin(database))).await.ok()?
    }

    fn has_commit_row(&self) -> bool {
        self.link.sim.has(Choice::CommitRow)
    }

    async fn replace_base(&self, base: Marker<'_>, token: &[u8]) -> Result<(), SinkError> {
        let name = marker_name::<R>(base.key);
        let label = format!("replace the base of {name}");
        let replace = |database: &mut Database| {
            let stored = stored_marker(database, &name).ok_or_else(|| base.conflict())?;
            let stored = MarkerRows::of(&stored);
            let row = stored.row.filter(|_| Some(stored.base) == base.previous).ok_or_else(|| base.conflict())?;
            let has_later_commit = row.txn().is_some();
            let row = CommitRow::from_bytes(&[token, &row.to_bytes()[token.len()..]].concat());
            let value = MarkerRows { base: base.value, row }.join().into_bytes();
            database.apply(Write { objects: vec![(name.clone(), Some(value))], ..Write::default() });
            Ok::<_, SinkError>(has_later_commit)
        };
        if self.link.write(&label, replace).await?? {
            self.link.sim.reach(Situation::BaseReplacedAfterCommit);
        }
        Ok(())
    }

    fn begins_at(&self, transaction: &mut Transaction<R>, position: &CommittedPosition) {
        transaction.began_at = Some(position.clone());
    }

    async fn try_write_except(
        &self,
        transaction: &mut Transaction<R>,
        rows: &[R],
        rejected: &mut Vec<(usize, SinkError)>,
    ) -> Result<Result<(), SinkError>, SinkError> {
        if !self.link.sim.has(Choice::NamedRejects) {
            return self.try_write(transaction, rows).await;
        }
        let mut accepted = Vec::new();
        let mut named = Vec::new();
        for (index, row) in rows.iter().enumerate() {
            match self.check_row(row).await {
                Ok(()) => accepted.push(row.clone()),
                Err(error) => named.push((index, error)),
            }
        }
        self.write(transaction, &accepted).await?;
        if !named.is_empty() {
            self.link.sim.reach(Situation::RecordsLeftOut);
        }
        *rejected = named;
        Ok(Ok(()))
    }

    async fn offer_letters(&self, letters: Vec<R>) -> Result<Option<JoiningLetters>, SinkError> {
        Ok(self.link.sim.has(Choice::JoinedLetters).then(|| Box::new(letters) as _))
    }

    fn add_letters(&self, transaction: &mut Transaction<R>, letters: JoiningLetters) -> bool {
        transaction.letters = *letters.downcast().expect("dead letters");
        self.link.sim.reach(Situation::LettersJoined);
        true
    }
}
