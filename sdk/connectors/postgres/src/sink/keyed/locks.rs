//! Other transactions that write to the same or to related tables.

use ratified_runtime::{SinkError, TxnContext};
use tokio_postgres::{error::SqlState, types::Oid};

use crate::{
    database::{Failure, Session, value_at},
    sink::{
        config::Settings,
        connect::{COMMITTER, connect},
        targets::Targets,
    },
};

const WRITERS: &str = "WITH locks AS MATERIALIZED (SELECT * FROM pg_locks WHERE granted) \
     SELECT string_agg(DISTINCT coalesce('prepared transaction ' || quote_literal(gid), \
                                         format('process %s (%s)', l.pid, application_name)), ', ') \
     FROM locks l LEFT JOIN pg_stat_activity USING (pid) \
     LEFT JOIN (locks x JOIN pg_prepared_xacts ON transaction = x.transactionid) USING (virtualtransaction) \
     WHERE l.relation = to_regclass($1) AND l.mode <> 'AccessShareLock' \
     AND l.database = (SELECT oid FROM pg_database WHERE datname = current_database())";

/// If the failure is a lock timeout, an error that names the other transactions that have locks in the table.
pub(in crate::sink) async fn name_blockers(settings: &Settings, table: &str, failure: &Failure) -> Option<SinkError> {
    if !failure.is(&SqlState::LOCK_NOT_AVAILABLE) {
        return None;
    }
    let session = connect(settings, COMMITTER).await.ok()?.session;
    let holders: String = session.query_value("list locks", WRITERS, &[&table]).await.ok()?;
    Some(SinkError::indeterminate(format!(
        "{failure}; locks in table {table} are held by {holders}. End that transaction, and write each key from one \
         job only"
    )))
}

const ANNOUNCE: &str = "SELECT pg_advisory_xact_lock_shared(hashtext($1), t::int) FROM unnest($2::oid[]) t";
/// Finds one of the tables $2 that another sink has announced under the key $1. Each sink has its own session name.
const ANNOUNCED: &str = "SELECT objid::regclass::text FROM pg_locks JOIN pg_stat_activity USING (pid) \
     WHERE locktype = 'advisory' AND classid = hashtext($1)::oid AND objid = ANY($2) AND datname = current_database() \
     AND application_name <> current_setting('application_name') LIMIT 1";

fn tables_depended_on(targets: &Targets) -> Vec<Oid> {
    let mut related = Vec::new();
    for target in &targets.tables {
        related.extend(&target.behaviour.related);
        if target.keyed.is_some() {
            related.extend(&target.behaviour.family);
        }
    }
    related
}

fn transaction_key(txn: &TxnContext) -> String {
    format!("{} {}", txn.client, txn.txn_id)
}

/// Shows the sink's tables to the job's other sinks, in advisory locks under the transaction id that they share.
pub(in crate::sink) async fn announce(session: &Session, targets: &Targets, txn: &TxnContext) -> Result<(), Failure> {
    if tables_depended_on(targets).is_empty() {
        return Ok(());
    }
    let own: Vec<&Oid> = targets.tables.iter().filter_map(|target| target.behaviour.family.first()).collect();
    session.execute("announce the target tables", ANNOUNCE, &[&transaction_key(txn), &own]).await.map(drop)
}

/// Rejects members of a `Composite` that depend on each other's rows, which they cannot see: valid rows would become
/// dead letters.
pub(in crate::sink) async fn check_other_members(
    session: &Session,
    targets: &Targets,
    txn: &TxnContext,
) -> Result<(), SinkError> {
    let related = tables_depended_on(targets);
    if related.is_empty() {
        return Ok(());
    }
    let doing = "check the other sinks of the transaction";
    announce(session, targets, txn).await?;
    let row = session.query_opt(doing, ANNOUNCED, &[&transaction_key(txn), &related]).await?;
    let Some(row) = row else { return Ok(()) };
    let other: String = value_at(&row, 0, doing)?;
    Err(SinkError::unusable(format!(
        "another sink of this job writes to table {other}, which shares keys or a foreign key with this sink. Sinks \
         cannot see each other's rows; list related tables in one PostgresSink::builder"
    )))
}
