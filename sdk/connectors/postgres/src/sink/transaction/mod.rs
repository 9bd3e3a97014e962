//! An open database transaction: rows are buffered and sent by COPY or keyed statements, with no savepoint.
//!
//! After a rejection, the job writes the rows again in a *trial*, which has a savepoint for each batch. A `table` that
//! is a number is the index of a *target*: a table with one mode and one set of columns.

mod conflicts;
mod copying;
mod keyed;
mod small;
pub(super) mod statements;
mod suspects;
mod trial;

use std::{collections::BTreeMap, sync::Arc};

use futures_util::future::{BoxFuture, OptionFuture, join};
use ratified_runtime::{ClientName, CommitOrder, SinkError, TxnContext};
use tokio::time::Instant;
use tokio_postgres::error::SqlState;

use self::{conflicts::KeySearch, copying::Copying, trial::Trial};
pub(super) use self::{
    small::{Attempt, Checked},
    trial::Tried,
};
use super::{
    binary::Wire,
    catalog::Fingerprint,
    commit,
    config::{PostgresStep, Settings},
    connect::{WRITER, connect},
    copy::{Connection, InFlight},
    direct,
    encode::Encoder,
    fault::Fault,
    handle::{Method, Staging},
    identity::FilledTables,
    keyed::locks,
    ledger::{self, Part, Span},
    order::Runs,
    record,
    table::Table,
    targets::{Target, Targets},
};

/// Each update of a row scans all versions that the transaction has made of it, so their number must be limited.
const MAX_KEYED_STATEMENTS: usize = 4000;

#[derive(Default)]
struct CopyTextRows {
    bytes: Vec<u8>,
    count: usize,
}

pub(super) struct Transaction {
    pub(super) conn: Connection,
    settings: Arc<Settings>,
    client: ClientName,
    pub(super) targets: Arc<Targets>,
    /// The number under which rows are staged, in [`Staging::Ledger`].
    stage_id: Option<i64>,
    buffers: Runs<CopyTextRows>, // Runs of rows, each for one target, in the order of insertion.
    buffered_bytes: usize,
    copying: Option<Copying>,
    /// The binary formats of the targets that are locked. `None` if a column or a value has none.
    wires: BTreeMap<usize, Option<Vec<Wire>>>,
    /// A keyed statement in flight, and its target.
    sent: Option<(usize, InFlight)>,
    keyed_statements: usize,
    /// Set while other writers may be waiting for this transaction's locks.
    pub(super) deadline: Option<Instant>,
    /// The order in which staged rows will be moved.
    moves: Runs<Span>,
    /// Rows sent so far.
    pub(super) rows: u64,
    trial: Option<Trial>,
    key_search: KeySearch,           // Whether it looks for duplicate keys in advance.
    pub(super) filled: FilledTables, // The tables that this client has written rows to.
    /// `write_small` has written the marker of a direct commit, and no row has followed. `pre_commit` then has no work.
    is_marked: bool,
}

impl Transaction {
    pub(super) fn new(
        conn: Connection,
        txn: &TxnContext,
        settings: Arc<Settings>,
        targets: Arc<Targets>,
        filled: FilledTables,
    ) -> Self {
        Self {
            conn,
            settings,
            client: txn.client.clone(),
            targets,
            stage_id: None,
            buffers: Runs::default(),
            buffered_bytes: 0,
            copying: None,
            wires: BTreeMap::new(),
            sent: None,
            keyed_statements: 0,
            deadline: None,
            moves: Runs::default(),
            rows: 0,
            trial: None,
            key_search: KeySearch::default(),
            filled,
            is_marked: false,
        }
    }

    pub(super) fn begin<'a>(&'a mut self, txn: &'a TxnContext) -> BoxFuture<'a, Result<Method, SinkError>> {
        Box::pin(async move {
            let Self { conn, settings, targets, .. } = self;
            let method = conn.begin(settings, txn).await?;
            if settings.maps_by_name() || settings.is_keyed() {
                // Members of a `Composite` cannot see each other's rows, so their tables must be unrelated.
                locks::check_other_members(conn.session(), targets, txn).await?;
            }
            if settings.is_keyed() {
                // Takes advisory locks on the tables, by which writers that have deadlocked take turns.
                self.deadline = settings.contention.take_turn(conn.session(), &targets.keyed_tables()).await?;
            }
            if settings.staging == Staging::Ledger {
                self.stage_id = Some(ledger::draw_id(conn.session(), settings).await?);
            }
            Ok(method)
        })
    }

    pub(super) fn is_full(&self) -> bool {
        self.keyed_statements >= MAX_KEYED_STATEMENTS
    }

    /// Returns the size of the rows. The server's verdict on them may surface in a later call.
    pub(super) async fn write<R: 'static>(
        &mut self,
        encoder: &mut Encoder<R>,
        records: &mut [R],
    ) -> Result<usize, Fault> {
        self.is_marked = false;
        self.end_trial().await?;
        let mut bytes = 0;
        for (index, record) in records.iter_mut().enumerate() {
            for row in 0..encoder.rows(record) {
                let table = encoder.encode(record, row).map_err(|fault| fault.at_record(index))?;
                if table >= self.targets.tables.len() {
                    self.add_targets(&encoder.tables).await?;
                }
                bytes += self.buffer(table, encoder.row()).map_err(|error| error.at_record(index))?;
                if self.buffered_bytes >= self.settings.buffer_bytes {
                    self.flush().await?;
                }
            }
        }
        // Keyed rows are sent at once. If a statement is in flight, they join the next one instead: a statement of
        // their own would finish before the next is encoded, and leave the server idle.
        if self.settings.is_keyed() && self.sent.is_none() {
            self.flush().await?;
        }
        Ok(bytes)
    }

    async fn add_targets(&mut self, tables: &[Table]) -> Result<(), Fault> {
        if self.stage_id.is_some() {
            // A new staging table must outlive a rollback.
            let session = connect(&self.settings, WRITER).await?.session;
            return Ok(Arc::make_mut(&mut self.targets).extend(&session, &self.settings, tables).await?);
        }
        // A second connection could wait for this one in a pooler.
        self.finish_applying().await?;
        self.finish_copy().await?;
        if self.trial.is_some() {
            self.conn.run_queued().await?;
        }
        Ok(Arc::make_mut(&mut self.targets).extend(self.conn.session(), &self.settings, tables).await?)
    }

    fn buffer(&mut self, table: usize, row: &[u8]) -> Result<usize, SinkError> {
        let added = row.len() + 1;
        let limit = self.settings.max_row_bytes;
        if added > limit {
            return Err(SinkError::invalid_record(format!(
                "a row for {} of {added} bytes is longer than {limit}; shorten it or raise max_row_bytes",
                self.targets.get(table)?.table
            )));
        }
        let rows = self.buffers.next_row(table, &self.targets.order).ok_or_else(|| self.targets.missing(table))?;
        rows.bytes.extend_from_slice(row);
        rows.bytes.push(b'\n');
        rows.count += 1;
        self.buffered_bytes += added;
        Ok(added)
    }

    fn flush(&mut self) -> BoxFuture<'_, Result<(), Fault>> {
        Box::pin(async move {
            self.buffered_bytes = 0;
            let targets = self.targets.clone();
            let mut keyed = Vec::new();
            for (table, rows) in self.buffers.take() {
                let target = targets.get(table)?;
                self.filled.add(&target.table);
                if target.keyed.is_some() {
                    self.finish_copy().await?;
                    self.rows += rows.count as u64;
                    keyed.push((target, rows.bytes.into()));
                } else {
                    self.apply(std::mem::take(&mut keyed), Fault::of_target).await?;
                    self.send(table, rows.bytes.into(), rows.count).await?;
                }
            }
            self.start_applying(keyed).await
        })
    }

    /// Sends all rows, and waits for the server's verdict on them.
    async fn drain(&mut self) -> Result<(), Fault> {
        self.flush().await?;
        self.finish_applying().await?;
        self.finish_copy().await
    }

    /// Checks the rows, and makes them durable unless the commit is direct. They stay invisible.
    pub(super) fn pre_commit<'a>(&'a mut self, txn: &'a TxnContext) -> BoxFuture<'a, Result<(), Fault>> {
        Box::pin(async move {
            if self.is_marked {
                return Ok(());
            }
            self.end_trial().await?;
            self.drain().await?;
            self.conn.close_statements();
            self.check_types().await?;
            if self.targets.misses_deletes(self.conn.session(), &self.settings).await? {
                let why =
                    "another writer has begun to delete rows by version; restart the job to compare with its deletes";
                return Err(SinkError::indeterminate(why).into());
            }
            if let Some(id) = self.stage_id {
                return self.commit_staged(txn, id).await;
            }
            if self.settings.is_direct {
                return self.mark(txn, true).await;
            }
            let classify = |failure| Fault::of(failure, &self.targets.tables);
            commit::prepare(&self.conn.connected, &self.settings, txn, &self.filled, classify).await
        })
    }

    /// Writes a direct commit's marker. With `checks_tables`, it also records the tables' OIDs and checks that none was
    /// replaced. Only a small checkpoint omits that, if its predecessor has found the same tables.
    async fn mark(&self, txn: &TxnContext, checks_tables: bool) -> Result<(), Fault> {
        let Self { conn: Connection { connected, .. }, settings, filled, .. } = self;
        let classify = |failure| Fault::of(failure, &self.targets.tables);
        let marking = direct::mark(&self.conn, settings, txn, checks_tables.then_some(filled), classify);
        let checking = OptionFuture::from(checks_tables.then(|| record::check_tables(connected, settings, txn)));
        // In this order, no table can be recreated after the check and then recorded as the original.
        let (marked, checked) = join(marking, checking).await;
        marked?;
        checked.transpose()?;
        Ok(())
    }

    async fn check_types(&self) -> Result<(), SinkError> {
        let settings = &self.settings;
        if !settings.depends_on_types()
            || Fingerprint::read(self.conn.session(), settings).await?.types == self.targets.fingerprint.types
        {
            return Ok(());
        }
        let why = "a target table's column types changed while rows were staged; restart the job to stage them again";
        // Mapping by name watches all columns, so the change is often harmless and a supervised job should continue.
        Err(if settings.maps_by_name() { SinkError::indeterminate(why) } else { SinkError::unusable(why) })
    }

    async fn commit_staged(&mut self, txn: &TxnContext, id: i64) -> Result<(), Fault> {
        let mut moves = Vec::new();
        for (table, span) in self.moves.take() {
            let target = self.targets.get(table)?;
            moves.push((target, Part::new(target, span)));
        }
        let session = self.conn.session();
        self.rehearse(txn, id, &moves).await?;
        let parts: Vec<_> = moves.into_iter().map(|(_, part)| part).collect();
        ledger::note_staged(session, &self.settings, txn, id, &parts).await?;
        self.filled.record(&self.conn.connected, &self.settings, txn).await?;
        self.settings.step(PostgresStep::Prepare);
        session.end("commit the staged rows", "COMMIT").await?;
        // If the transaction had failed, `COMMIT` has rolled it back without an error.
        if ledger::is_staged(session, &self.settings, txn).await? {
            return Ok(());
        }
        let why = format!("{} was rolled back instead of staged; check the server log", txn.txn_id);
        Err(SinkError::unusable(why).into())
    }

    /// Inserts the staged rows into their targets and rolls that back, to find violations before the decision.
    ///
    /// Unless commits are sequential, as in a job, the rows may depend on a transaction that is still staged. Only a
    /// duplicate key is certain then, and any other failure is ignored.
    async fn rehearse(&self, txn: &TxnContext, id: i64, moves: &[(&Target, Part)]) -> Result<(), Fault> {
        let is_exact = txn.commit_order == CommitOrder::Sequential;
        let may_fail = |(target, _): &(&Target, Part)| {
            target.behaviour.has_unique_keys || (is_exact && target.behaviour.rejects_more_than_stage())
        };
        if !moves.iter().any(may_fail) {
            return Ok(());
        }
        let session = self.conn.session();
        let doing = "check the staged rows";
        session.run(doing, "SAVEPOINT rehearsal").await?;
        // The moves that an error may be about. A deferred constraint can belong to any of them.
        let mut suspects = moves;
        let mut skips = Vec::new();
        let inserted = async {
            for one @ (target, part) in moves {
                suspects = std::slice::from_ref(one);
                skips.push((*target, ledger::insert_rows(session, &self.settings, id, part).await?));
            }
            suspects = moves;
            session.run(doing, "SET CONSTRAINTS ALL IMMEDIATE").await
        };
        if let Err(failure) = inserted.await
            && (is_exact || failure.is(&SqlState::UNIQUE_VIOLATION) || failure.is(&SqlState::EXCLUSION_VIOLATION))
        {
            return Err(Fault::of(failure, suspects.iter().map(|(target, _)| *target)));
        }
        if is_exact {
            for (target, skipped) in skips {
                Fault::check_skipped(skipped, target, &self.settings)?;
            }
        }
        Ok(session.run(doing, "ROLLBACK TO rehearsal; RELEASE rehearsal").await?)
    }
}
