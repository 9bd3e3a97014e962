//! Notices that a table with rows was replaced: recreated, swapped by a rename, or hidden in the search path.
//!
//! A transaction records the OIDs of those tables whenever they differ from the last record. A dump and restore changes
//! the OIDs but keeps the rows, so a record counts only in the cluster, database and control table that it was written
//! in.
//!
//! A record is a note with JSON in `parts`: that place as `origin`, and the `schema`, `name` and `oid` of `tables`.
//!
//! A job that starts on a restored dump records the new OIDs. A partitioned table always counts as having rows.

use std::collections::BTreeSet;

use ratified_runtime::{Cause, ClientName, SinkError, TxnContext, spi::CauseExt as _};
use tokio_postgres::types::Type;

use super::{
    config::Settings,
    connect::Connected,
    control::or_empty,
    notes::{Kind, NOT_STAGED},
    replaced::ReplacedTable,
    targets::Target,
};
use crate::database::{Failure, Session, TypedValues, literal, value_at};

/// The quoted names of the tables that a writer's client has written rows to.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct FilledTables(BTreeSet<String>);

impl FilledTables {
    /// Counts each of these tables that is not empty, because an earlier run or release may have filled it.
    pub(super) async fn among(session: &Session, tables: &[String]) -> Result<Self, SinkError> {
        let doing = "find the target tables that have rows";
        let sql = "SELECT ARRAY(SELECT name FROM unnest($1) AS name JOIN pg_class ON oid = to_regclass(name) \
             WHERE CASE relkind WHEN 'p' THEN true ELSE pg_relation_size(to_regclass(name)) > 0 END)";
        let row = session.query_typed_one(doing, sql, &[(&tables, Type::TEXT_ARRAY)]).await;
        let names = row.and_then(|row| value_at::<Vec<String>>(&row, 0, doing));
        Ok(Self(names.map_err(Failure::into_determinate)?.into_iter().collect()))
    }

    pub(super) fn add(&mut self, table: &str) {
        if !self.0.contains(table) {
            self.0.insert(table.to_owned());
        }
    }

    pub(super) fn are_among(&self, targets: &[Target]) -> bool {
        self.0.iter().all(|name| targets.iter().any(|target| target.table == *name))
    }

    /// Records the tables' OIDs as part of the open transaction. `NOT_STAGED` has the `id` and time of every note.
    pub(super) async fn record(
        &self,
        connected: &Connected,
        settings: &Settings,
        txn: &TxnContext,
    ) -> Result<(), Failure> {
        if !settings.guards_tables {
            return Ok(()); // Users may replace a table of dead letters.
        }
        let sql = format!(
            "INSERT INTO {} (sink, client, txn_id, parts, id, staged_at) SELECT $1, '', $2, present, {NOT_STAGED} \
             FROM (SELECT jsonb_build_object('origin', {}, 'tables', coalesce(jsonb_agg(jsonb_build_object( \
                     'schema', nspname, 'name', relname, 'oid', c.oid) ORDER BY c.oid), '[]'))::text AS present \
                   FROM pg_class AS c JOIN pg_namespace AS n ON n.oid = relnamespace \
                   WHERE c.oid = ANY (ARRAY(SELECT to_regclass(name)::oid FROM unnest($3) AS name))) AS tables \
             WHERE present IS DISTINCT FROM (SELECT parts {}) ON CONFLICT DO NOTHING",
            settings.own("staged"),
            origin(connected, settings),
            record_at_transaction(settings)
        );
        let sink = Kind::Tables.of(settings, &txn.client);
        let id = txn.txn_id.as_uuid();
        let names = Vec::from_iter(&self.0);
        let values: TypedValues<'_> = &[(&sink, Type::TEXT), (&id, Type::UUID), (&names, Type::TEXT_ARRAY)];
        connected.session.query_typed("record the target tables", &sql, values).await.map(drop)
    }
}

/// After a dump and restore, records the tables' new OIDs, so that they are guarded before the next commit.
pub(super) async fn renew(connected: &Connected, settings: &Settings, client: &ClientName) -> Result<(), Failure> {
    let table = settings.own("staged");
    let origin = origin(connected, settings);
    // Deletes the records of another origin, and inserts them with the OIDs that their names have here. The role may
    // lack UPDATE. CASE keeps the cast to JSON away from other kinds of notes.
    let sql = format!(
        "WITH outdated AS (DELETE FROM {table} WHERE sink = $1 AND client = '' AND CASE WHEN sink = $1 THEN \
         parts::jsonb ->> 'origin' <> {origin} END RETURNING txn_id, parts::jsonb AS note) INSERT INTO {table} (sink, \
         client, txn_id, parts, id, staged_at) SELECT $1, '', txn_id, jsonb_build_object('origin', {origin}, 'tables', \
         (SELECT coalesce(jsonb_agg(jsonb_build_object('schema', t.schema, 'name', t.name, 'oid', c.oid) ORDER BY \
         c.oid), '[]') FROM jsonb_to_recordset(note -> 'tables') AS t (schema text, name text) JOIN pg_namespace AS n \
         ON nspname = t.schema JOIN pg_class AS c ON relnamespace = n.oid AND relname = t.name) )::text, {NOT_STAGED} \
         FROM outdated ON CONFLICT DO NOTHING"
    );
    let sink = Kind::Tables.of(settings, client);
    connected.session.query_typed("record the target tables", &sql, &[(&sink, Type::TEXT)]).await.map(drop)
}

/// The recorded tables of a sink that still have their recorded names.
#[cfg(feature = "cdc")]
pub(super) struct IntactTables(Vec<u32>);

#[cfg(feature = "cdc")]
impl IntactTables {
    const DOING: &str = "update the records of the target tables";
    /// The tables of one row of `staged`. Only rows whose `sink` starts with `$1` are records.
    const RECORDED: &str = "jsonb_to_recordset(CASE WHEN starts_with(sink, $1) THEN parts::jsonb -> 'tables' END) \
         AS t (schema text, name text, oid oid)";

    pub(super) async fn read(session: &Session, settings: &Settings) -> Result<Self, Failure> {
        let sql = format!(
            "SELECT ARRAY(SELECT t.oid FROM {}, {} JOIN pg_class AS c ON c.oid = t.oid AND relname = t.name \
                 JOIN pg_namespace AS n ON n.oid = relnamespace AND nspname = t.schema WHERE starts_with(sink, $1))",
            settings.own("staged"),
            Self::RECORDED
        );
        let prefix = Kind::Tables.named(settings.sink.as_str(), "");
        let row = session.query_typed_one(Self::DOING, &sql, &[(&prefix, Type::TEXT)]).await?;
        value_at(&row, 0, Self::DOING).map(Self)
    }

    /// Removes the tables that the open transaction has since dropped or renamed from the records. A migration without
    /// rows is no commit of the job, so it writes no record of its own.
    pub(super) async fn forget_replaced(mut self, session: &Session, settings: &Settings) -> Result<(), Failure> {
        let present = BTreeSet::from_iter(Self::read(session, settings).await?.0);
        self.0.retain(|oid| !present.contains(oid));
        if self.0.is_empty() {
            return Ok(());
        }
        let table = settings.own("staged");
        let recorded = Self::RECORDED;
        // The role may lack UPDATE.
        let sql = format!(
            "WITH outdated AS (DELETE FROM {table} WHERE starts_with(sink, $1) \
                 AND EXISTS (SELECT FROM {recorded} WHERE t.oid = ANY ($2)) RETURNING sink, txn_id, parts) \
             INSERT INTO {table} (sink, client, txn_id, parts, id, staged_at) \
             SELECT sink, '', txn_id, jsonb_set(parts::jsonb, '{{tables}}', \
                 (SELECT coalesce(jsonb_agg(t ORDER BY t.oid), '[]') FROM {recorded} WHERE t.oid <> ALL ($2)) \
                 )::text, {NOT_STAGED} FROM outdated"
        );
        let prefix = Kind::Tables.named(settings.sink.as_str(), "");
        session.query_typed(Self::DOING, &sql, &[(&prefix, Type::TEXT), (&self.0, Type::OID_ARRAY)]).await.map(drop)
    }
}

/// An expression that identifies the cluster, database and control table. It changes when a restore assigns new OIDs.
fn origin(connected: &Connected, settings: &Settings) -> String {
    let Connected { system, database, .. } = connected;
    format!("'{system} {database} ' || {}::regclass::oid", literal(&settings.own("staged")))
}

fn record_at_transaction(settings: &Settings) -> String {
    format!(
        "FROM {} WHERE sink = $1 AND client = '' AND txn_id <= $2 ORDER BY txn_id DESC LIMIT 1",
        settings.own("staged")
    )
}

/// The tables in the record of this transaction that their names no longer refer to.
pub(super) async fn replaced_since(
    connected: &Connected,
    settings: &Settings,
    txn: &TxnContext,
) -> Result<Vec<ReplacedTable>, Failure> {
    // `present` looks each recorded OID up by index. A table is returned if that OID no longer has its name, or if the
    // program names it without a schema ($3) and the search path finds another. Each row is a `ReplacedTable`.
    let sql = format!(
        "WITH stored AS MATERIALIZED (SELECT parts::jsonb AS note {}) SELECT t.schema, t.name, nspname::text, \
         relname::text, (SELECT n.nspname::text FROM pg_class AS c JOIN pg_namespace AS n ON n.oid = relnamespace \
         WHERE is_in_place AND c.oid = to_regclass(quote_ident(t.name))) FROM stored, jsonb_to_recordset(note -> \
         'tables') AS t (schema text, name text, oid oid) LEFT JOIN LATERAL (SELECT nspname, relname FROM pg_class \
         AS c JOIN pg_namespace AS n ON n.oid = relnamespace WHERE c.oid = t.oid LIMIT 1) AS present ON true, \
         LATERAL (SELECT (nspname::text, relname::text) IS NOT DISTINCT FROM (t.schema, t.name)) AS kept \
         (is_in_place) WHERE note ->> 'origin' = {} AND (NOT is_in_place OR t.name = ANY ($3) AND \
         to_regclass(quote_ident(t.name))::oid <> t.oid)",
        record_at_transaction(settings),
        origin(connected, settings)
    );
    let doing = "check the target tables";
    let sink = Kind::Tables.of(settings, &txn.client);
    let id = txn.txn_id.as_uuid();
    let unqualified = settings.tables.iter().filter(|table| table.schema.is_none());
    let unqualified: Vec<&str> = unqualified.map(|table| table.name.as_str()).collect();
    let values: TypedValues<'_> = &[(&sink, Type::TEXT), (&id, Type::UUID), (&unqualified, Type::TEXT_ARRAY)];
    let rows = connected.session.query_typed(doing, &sql, values).await;
    or_empty(rows)?.iter().map(|row| ReplacedTable::of(row).map_err(|error| Failure::new(doing, error))).collect()
}

/// Fails if the program still writes to the name of a replaced table, whose successor lacks the earlier rows. A mirror
/// has lost nothing if it will copy the table again, or if its source has made the same change.
pub(super) async fn check(
    mut replaced: Vec<ReplacedTable>,
    settings: &Settings,
    txn: &TxnContext,
) -> Result<(), SinkError> {
    match &settings.mirrored {
        Some(mirror) if !replaced.is_empty() => mirror.retain_lost(&mut replaced, settings).await?,
        _ => replaced.retain(|old| old.diverts_rows(&settings.tables)),
    }
    if replaced.is_empty() {
        return Ok(());
    }
    let remedy = if settings.is_mirror() {
        ". To copy it again, use pg-mirror's copy command or MirrorSink::copy_again"
    } else if replaced.iter().any(|old| old.hidden_by.is_some()) {
        ". To continue in the original table, specify its schema in the job"
    } else {
        ""
    };
    let fact = replaced.iter().map(ReplacedTable::describe).collect::<Vec<_>>().join(" and ");
    let TxnContext { txn_id, client, .. } = txn;
    let text = format!("{fact} after commit {txn_id} of {client}, so the destination lacks the rows up to that commit");
    Err(SinkError::Rejected(Cause::lost(text + remedy).with_summary(fact + remedy)))
}

/// Removes the records that this published transaction has outdated.
pub(super) async fn prune(session: &Session, settings: &Settings, txn: &TxnContext) -> Result<(), Failure> {
    let table = settings.own("staged");
    let last = record_at_transaction(settings);
    let sql = format!("DELETE FROM {table} WHERE sink = $1 AND txn_id < (SELECT txn_id {last})");
    let sink = Kind::Tables.of(settings, &txn.client);
    let id = txn.txn_id.as_uuid();
    session.query_typed("remove old table records", &sql, &[(&sink, Type::TEXT), (&id, Type::UUID)]).await.map(drop)
}

pub(super) async fn forget(session: &Session, settings: &Settings, client: &ClientName) -> Result<(), Failure> {
    let sql = format!("DELETE FROM {} WHERE sink = $1", settings.own("staged"));
    if let Some(mirror) = &settings.mirrored {
        or_empty(session.execute("remove the mirror's records", &sql, &[&mirror.notes_key(settings)]).await)?;
    }
    or_empty(session.execute("remove the job's choices", &sql, &[&Kind::Deletes.of(settings, client)]).await)?;
    or_empty(session.execute("remove the table records", &sql, &[&Kind::Tables.of(settings, client)]).await).map(drop)
}
