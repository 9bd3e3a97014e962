//! Lends a writer a connection for each transaction, and keeps that of a direct commit open until it is decided.

use std::{
    sync::{Arc, atomic::Ordering::Relaxed},
    time::Duration,
};

use ratified_runtime::{
    ErrorScope, SinkError, TxnContext, TxnId,
    spi::{Certainty, CommitRecord, JoiningLetters},
};
use tokio::time::{Instant, sleep};

use super::{
    commit,
    commit_row::{self, OwnRow},
    config::Settings,
    connect::{Connected, WRITER},
    copy::Connection,
    direct, fence,
    handle::Staging,
    joining::Joining,
    ledger,
    pool::Pool,
    pruning::Pruner,
    stall::StallWatch,
};
use crate::database::Failure;

const PREVIOUS_COMMIT_WAIT: Duration = Duration::from_secs(2);
const COMMIT_POLL: Duration = Duration::from_millis(5);

pub(super) struct Connections {
    settings: Arc<Settings>,
    pool: Arc<Pool>,
    /// The open transaction of a direct writer, between `pre_commit` and `decide`. The watch rolls it back if it blocks
    /// a second connection that the job is waiting for, as during a pooler's `PAUSE`.
    marked: Option<(Connection, StallWatch)>,
    last_staged: Option<TxnId>,
    /// The server may still have a transaction whose connection was lost, and with it the lock on the commit record.
    may_have_stray: bool,
    row: RowState,
    pruner: Pruner,
}

/// What a writer knows about its client's commit row.
enum RowState {
    Unknown,
    Absent,
    Own(Arc<OwnRow>),
}

impl Connections {
    /// `connected` is the connection that the writer was opened on.
    pub(super) fn new(settings: Arc<Settings>, pool: Arc<Pool>, connected: Connected) -> Self {
        pool.put(connected);
        Self {
            settings,
            pool,
            marked: None,
            last_staged: None,
            may_have_stray: false,
            row: RowState::Unknown,
            pruner: Pruner::default(),
        }
    }

    /// Rolls back a direct transaction that was never decided.
    pub(super) fn clear(&mut self) {
        self.marked = None;
    }

    /// A connection without a transaction.
    pub(super) async fn take(&mut self, txn: &TxnContext) -> Result<Connection, SinkError> {
        let connected = self.pool.take(&self.settings, WRITER).await?;
        if self.may_have_stray {
            fence::await_own(&connected.session, &self.settings, txn).await?;
            self.may_have_stray = false;
        }
        let Some(record) = txn.record.as_ref().filter(|_| self.settings.is_direct) else {
            return Ok(Connection::new(connected, None));
        };
        match &self.row {
            RowState::Own(own) if record.replaces_only(own.last_commit()) => {
                return Ok(Connection::new(connected, Some(own.clone())));
            }
            RowState::Absent => {}
            // A full commit checks the stored records, so they must be the current ones.
            _ => commit_row::fold(&connected.session, &self.settings, &txn.client, Some(record.claim())).await?,
        }
        self.row = RowState::Absent;
        Ok(Connection::new(connected, None))
    }

    /// Waits until the writer's last staged transaction is visible. The runtime has normally waited already, but a
    /// wrapping sink may hide from it that this is necessary.
    pub(super) async fn await_commit(&self, conn: &Connection, txn: &TxnContext) -> Result<(), SinkError> {
        let settings = &self.settings;
        // A direct commit is visible once `decide` has returned.
        let last = match self.last_staged {
            Some(last) if !settings.is_direct => TxnContext::new(txn.client.clone(), last, txn.epoch),
            _ => return Ok(()),
        };
        let deadline = Instant::now() + PREVIOUS_COMMIT_WAIT;
        while Instant::now() < deadline {
            let is_pending = match settings.staging {
                Staging::Prepared => commit::is_prepared(&conn.connected, settings, &last).await,
                Staging::Ledger => ledger::is_staged(conn.session(), settings, &last).await,
            };
            if !is_pending.map_err(Failure::into_determinate)? {
                return Ok(());
            }
            sleep(COMMIT_POLL).await;
        }
        Err(SinkError::determinate(format!("the previous transaction {} is not visible yet", last.txn_id)))
    }

    /// The error of a transaction that could not begin. A temporary one lets the caller repeat its call.
    pub(super) fn not_begun(&mut self, txn: &TxnContext, error: SinkError) -> SinkError {
        // No `COMMIT` was sent, and the caller drops the connection, so nothing of the transaction can commit. A
        // temporary error is thus determinate. The next `take` frees a commit record that is still locked.
        self.row = RowState::Unknown;
        match error {
            SinkError::Retry { certainty, .. } if txn.record.is_some() => {
                self.may_have_stray |= certainty == Certainty::Indeterminate;
                CommitRecord::not_begun(error)
            }
            SinkError::Retry { after, cause, .. } => {
                SinkError::Retry { after, certainty: Certainty::Determinate, cause }
            }
            permanent => permanent.or_scope(ErrorScope::Sink),
        }
    }

    pub(super) fn release(&self, conn: Connection) {
        self.pool.put(conn.connected);
    }

    pub(super) fn prepared(&mut self, conn: Connection, txn: &TxnContext) {
        self.last_staged = Some(txn.txn_id);
        if self.settings.is_direct {
            let watch = StallWatch::start(self.settings.clone(), conn.session());
            self.marked = Some((conn, watch));
        } else {
            self.release(conn);
        }
    }

    /// Inserts dead letters in the marked transaction, if they are for its database. A failure rolls it back.
    pub(super) async fn add_letters(&mut self, letters: JoiningLetters) -> Result<bool, SinkError> {
        let letters = letters.downcast::<Joining>().ok().filter(|letters| letters.has_database_of(&self.settings));
        let Some(letters) = letters else { return Ok(false) };
        let Some((conn, watch)) = self.marked.take() else { return Ok(false) };
        let is_inserted = letters.insert(&conn).await?;
        self.marked = Some((conn, watch));
        Ok(is_inserted)
    }

    pub(super) async fn decide(&mut self, txn: &TxnContext) -> Result<(), SinkError> {
        let (conn, watch) = self.marked.take().ok_or_else(|| direct::not_marked(txn))?;
        drop(watch);
        self.row = RowState::Unknown;
        let own = direct::decide(&conn, &self.settings, txn).await?;
        let has_marker = own.as_ref().is_none_or(OwnRow::is_base);
        self.row = own.map_or(RowState::Absent, |own| RowState::Own(Arc::new(own)));
        self.settings.stall_extension_ms.store(0, Relaxed); // Resets the watch's timeout, which stalls raise.
        // With a commit record, the committer returns early and prunes nothing.
        if txn.record.is_some() && has_marker {
            self.pruner.after_commit(conn.session(), &self.settings, txn).await;
        }
        self.release(conn);
        Ok(())
    }
}
