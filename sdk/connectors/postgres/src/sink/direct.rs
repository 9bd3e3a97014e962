//! Direct commit: the rows share an ordinary transaction with their marker or their [commit row](super::commit_row).
//! Its `COMMIT` is the job's decision.

use futures_util::future::{OptionFuture, join, join3, join4};
use ratified_protocol::Outcome;
use ratified_runtime::{Committed, SinkError, TxnContext};

use super::{
    commit_row::{self, OwnRow},
    config::{PostgresStep, Settings},
    connect::Connected,
    copy::Connection,
    fence,
    identity::FilledTables,
    markers, pruning, record,
    table::Table,
};
use crate::database::{Failure, Session, literal};

/// Identifies the marker table. A physical replica has the same origin, and a restored dump has another.
pub(super) async fn origin(connected: &Connected, settings: &Settings) -> Result<String, Failure> {
    let query = format!("SELECT {}", origin_sql(connected, settings));
    connected.session.query_value("identify the marker table", &query, &[]).await
}

pub(super) fn origin_sql(connected: &Connected, settings: &Settings) -> String {
    format!(
        "(SELECT concat('{} ', oid, ' ', to_regclass({})::oid) FROM pg_database WHERE datname = current_database())",
        connected.system,
        literal(&settings.own("marker"))
    )
}

/// Whether row security applies to a target table. COPY does not support it, but a ledger does.
pub(super) async fn has_row_security(session: &Session, settings: &Settings) -> Result<bool, Failure> {
    let names: Vec<_> = settings.tables.iter().map(Table::quoted).collect();
    let query = "SELECT FROM unnest($1) AS name WHERE row_security_active(to_regclass(name)) LIMIT 1";
    Ok(session.query_opt("check the target tables for row security", query, &[&names]).await?.is_some())
}

/// Checks deferred constraints and adds any marker, so that no row can fail the commit. It can be repeated
/// after more rows. `filled` names the tables that the client has written rows to, and is `None` if they are already
/// recorded. Sends its requests when first polled.
pub(super) async fn mark<E: From<Failure>>(
    Connection { connected, own_row, .. }: &Connection,
    settings: &Settings,
    txn: &TxnContext,
    filled: Option<&FilledTables>,
    classify: impl FnOnce(Failure) -> E,
) -> Result<(), E> {
    settings.step(PostgresStep::Prepare); // Notifies an observer, if one is set.
    let (checked, marked, recorded) = join3(
        connected.session.run("check deferred constraints", "SET CONSTRAINTS ALL IMMEDIATE"),
        OptionFuture::from(own_row.is_none().then(|| markers::write_if_absent(&connected.session, settings, txn))),
        OptionFuture::from(filled.map(|filled| filled.record(connected, settings, txn))),
    )
    .await;
    checked.map_err(classify)?;
    marked.transpose()?;
    recorded.transpose()?;
    Ok(())
}

/// Replaces the commit row or the records, and commits, in one round trip. Returns the commit row that it leaves.
pub(super) async fn decide(
    conn: &Connection,
    settings: &Settings,
    txn: &TxnContext,
) -> Result<Option<OwnRow>, SinkError> {
    settings.step(PostgresStep::Commit);
    let session = conn.session();
    // In a failed transaction, COMMIT alone would roll back without an error.
    let commit = session.end("commit", "SELECT 'decide'; COMMIT");
    let own = txn.record.as_deref().zip(conn.own_row.as_deref());
    let left = if let Some((record, own)) = own
        && let Some(next) = own.next(txn.txn_id, record)
    {
        let (replaced, committed) = join(commit_row::replace(session, settings, txn, record, own, next), commit).await;
        let next = replaced?;
        committed?;
        Some(next)
    } else {
        // A transaction that began with a commit row has no marker yet.
        let fold =
            OptionFuture::from(own.map(|(record, own)| commit_row::fold_own(session, settings, txn, record, own)));
        let mark = OptionFuture::from(own.map(|_| markers::write(session, settings, txn)));
        let (folded, marked, replaced, committed) =
            join4(fold, mark, record::replace(session, settings, txn), commit).await;
        folded.transpose()?;
        marked.transpose()?;
        let left = replaced?;
        committed?;
        left
    };
    settings.step(PostgresStep::Committed);
    Ok(left)
}

pub(super) fn not_marked(txn: &TxnContext) -> SinkError {
    SinkError::unusable(format!("cannot decide {}: use a direct writer, and call pre_commit first", txn.txn_id))
}

/// Finds the marker of a transaction that the job has decided.
pub(super) async fn confirm(session: &Session, settings: &Settings, txn: &TxnContext) -> Result<Committed, SinkError> {
    let is_marked = markers::exists(session, settings, txn).await?;
    if is_marked { Ok(Committed::Already) } else { Err(markers::missing_commit(settings, txn)) }
}

/// Ends the transaction if it is still open, and returns its outcome. `written_in` is the `origin` in its handle.
pub(super) async fn settle(
    connected: &Connected,
    settings: &Settings,
    txn: &TxnContext,
    written_in: &str,
) -> Result<Outcome, SinkError> {
    let session = &connected.session;
    let TxnContext { client, txn_id, .. } = txn;
    if origin(connected, settings).await? != written_in {
        // A copy of the marker still proves the commit, but its absence here proves nothing.
        commit_row::fold(session, settings, client, None).await?;
        if markers::exists(session, settings, txn).await? {
            return Ok(Outcome::Committed);
        }
        return Err(SinkError::unusable(format!(
            "the outcome of {txn_id} of {client} is unknown, because it was written to another database or control \
             schema than {} in {}. Run the job once more with its earlier URL and schema. If this database is a \
             complete copy of that one, run `accept`",
            settings.own("marker"),
            settings.database.address()
        )));
    }
    fence::await_own(session, settings, txn).await?; // A lost connection may still be open at the server.
    commit_row::fold(session, settings, client, None).await?;
    fence::begin_as_owner(session, settings, txn, session.timeout_ms()).await?;
    // The unique key waits for a transaction that holds this marker. A SELECT would miss it.
    if !markers::write_if_absent(session, settings, txn).await? {
        // A session that was ended while it waited for a synchronous standby leaves its commit unreplicated.
        markers::rewrite(session, settings, txn).await?;
        session.end("confirm the commit", "COMMIT").await?;
        return Ok(Outcome::Committed);
    }
    let may_be_pruned = pruning::may_be_pruned(session, settings, txn).await?;
    session.end("roll back the trial marker", "ROLLBACK").await?;
    if may_be_pruned {
        return Err(SinkError::unusable(format!(
            "the outcome of {txn_id} of {client} is unknown, because markers of its age were pruned from {}. The \
             database has newer commits than the coordinator; run `seek --to destination`",
            settings.own("marker")
        )));
    }
    Ok(Outcome::Aborted)
}
