//! Remembers the version of each deleted key for a time, so that an older upsert does not bring its row back.
//!
//! Each table with versions has a control table with its key and version columns. Before a statement changes
//! rows, another one locks their keys there. So two writers of a key see each other even if it has no row.
//!
//! A writer without deletes skips those locks until an empty view announces a writer with deletes. That writer creates
//! the view before its first transaction, once all transactions that have skipped locks have ended.

use std::time::Duration;

use ratified_runtime::SinkError;
use tokio_postgres::error::SqlState;

use super::{
    deleted_tables::Lookup,
    sql::{key_first, values},
};
use crate::{
    database::{Failure, Session, identifier, literal},
    sink::{
        columns::{Column, list},
        config::Settings,
        control::{self, DDL_LOCK},
        table::{Mode, Table},
    },
};

const EXPIRY: &str = "ratified_expires_at";
const LOCK_ROW_LIFETIME_SECONDS: u64 = 60;

pub(super) struct Deleted<'a> {
    /// The quoted name of the control table.
    name: String,
    key: &'a [&'a Column],
    version: &'a Column,
    /// The SQL condition under which keys are locked.
    needs_locks: String,
    retention: Duration,
}

pub(super) enum Ensured<'a> {
    Exists(Deleted<'a>),
    /// The bare name of a table that the role may not create. A sink without deletes needs it only for those of other
    /// writers, and so runs without it until one of them has created it.
    Awaited(String),
}

/// A PL/pgSQL block that gives the control table's first columns these names and types.
fn follow(name: &str, columns: &[&Column]) -> String {
    let wanted = (1..)
        .zip(columns)
        .map(|(number, column)| format!("({number}, {}, {})", literal(&column.name), literal(&column.base_type)));
    format!(
        "DECLARE c record; BEGIN FOR c IN SELECT attname, atttypid, name, type FROM pg_attribute JOIN (VALUES {}) w \
         (number, name, type) ON attnum = number WHERE attrelid = {1}::regclass LOOP IF c.attname <> c.name THEN \
         EXECUTE format('ALTER TABLE %s RENAME %I TO %I', {1}, c.attname, c.name); END IF; IF c.atttypid <> \
         c.type::regtype THEN EXECUTE format('ALTER TABLE %s ALTER %I TYPE %s USING %2$I::%3$s', {1}, c.name, c.type); \
         END IF; END LOOP; END",
        list(wanted),
        literal(name)
    )
}

fn view_exists(settings: &Settings, view: &str) -> String {
    let schema = literal(&settings.schema);
    format!("EXISTS (SELECT FROM pg_catalog.pg_views WHERE schemaname = {schema} AND viewname = {})", literal(view))
}

/// Creates the view. Its lock on the control table waits for every transaction that has run a [guard](Deleted::guard).
fn announce(settings: &Settings, name: &str, view: &str) -> String {
    format!(
        "BEGIN IF NOT {} THEN LOCK TABLE {name} IN SHARE MODE; PERFORM pg_advisory_xact_lock({DDL_LOCK}); \
         CREATE VIEW {} AS SELECT; {}; END IF; EXCEPTION WHEN duplicate_table OR unique_violation THEN NULL; END",
        view_exists(settings, view),
        settings.own(view),
        control::hand_over(&settings.schema, &[view]) // Makes the schema's owner own it, so that logins can rotate.
    )
}

async fn run_block(session: &Session, doing: &str, block: &str) -> Result<(), Failure> {
    session.run(doing, &format!("DO {}", literal(block))).await
}

/// Whether one of the tables exists. If not, it stays so until the open transaction has committed.
pub(in crate::sink) async fn any_exists_at_commit(
    session: &Session,
    settings: &Settings,
    names: &[&str],
) -> Result<bool, Failure> {
    let quoted: Vec<_> = names.iter().map(|name| settings.own(name)).collect();
    let lock = "SELECT pg_advisory_xact_lock_shared(hashtext(name), 0) FROM unnest($1::text[]) name";
    session.execute("look for deleted keys", lock, &[&quoted]).await?;
    any_in_control_schema(session, settings, names).await
}

async fn any_in_control_schema(session: &Session, settings: &Settings, names: &[&str]) -> Result<bool, Failure> {
    let query = "SELECT FROM pg_tables WHERE schemaname::text = $1 AND tablename::text = ANY ($2::text[]) LIMIT 1";
    Ok(session.query_opt("look for deleted keys", query, &[&settings.schema, &names]).await?.is_some())
}

impl<'a> Deleted<'a> {
    /// Finds or creates the control table of `target`, and follows its columns. A recreated target gets a new one.
    pub(super) async fn ensure(
        session: &Session,
        settings: &Settings,
        table: &Table,
        target: &str,
        key: &'a [&'a Column],
        version: &'a Column,
    ) -> Result<Ensured<'a>, SinkError> {
        let doing = format!("create the table of the deleted keys of {target}");
        control::ensure(session, settings).await?;
        let lookup = Lookup::run(session, settings, table).await.map_err(Failure::into_determinate)?;
        let lookup = lookup.ok_or_else(|| SinkError::rejected(format!("table {target} does not exist; create it")))?;
        let mut columns: Vec<_> = key.iter().copied().chain([version]).collect();
        columns.sort_by_key(|column| lookup.columns().iter().position(|name| *name == column.name));
        let bare = lookup.name(); // The control table's name, which starts with `deleted_`.
        let name = settings.own(&bare);
        // Base types, since a domain may forbid the NULL version of a lock.
        let typed = list(columns.iter().map(|column| format!("{0}::{1} AS {0}", column.quoted(), column.base_type)));
        let has_deletes = settings.has_deletes || table.mode == Mode::Delete;
        // A writer without deletes can do without the table. An error would end the transaction that adds this target.
        let ignored = if has_deletes { "duplicate_table" } else { "duplicate_table OR insufficient_privilege" };
        // The lock on the table's name waits for the transactions that have passed `any_exists_at_commit` without it.
        let create = format!(
            "BEGIN IF to_regclass({0}) IS NULL THEN PERFORM pg_advisory_xact_lock({DDL_LOCK}); CREATE TABLE {name} AS \
             SELECT {typed}, now() AS {EXPIRY} FROM {target} WITH NO DATA; PERFORM \
             pg_advisory_xact_lock(hashtext({0}), 0); ALTER TABLE {name} ADD PRIMARY KEY ({1}); CREATE INDEX ON {name} \
             ({EXPIRY}); COMMENT ON TABLE {name} IS {2}; {3}; END IF; EXCEPTION WHEN {ignored} THEN NULL; END",
            literal(&name),
            list(key.iter().map(|column| column.quoted())),
            literal(&lookup.comment()),
            control::hand_over(&settings.schema, &[&bare])
        );
        let with_remedy = |failure: Failure| {
            if !failure.is(&SqlState::INSUFFICIENT_PRIVILEGE) {
                return failure.into_determinate();
            }
            let grant = format!("GRANT CREATE ON SCHEMA {} TO {};", identifier(&settings.schema), lookup.role);
            SinkError::rejected(format!(
                "{failure}. Set remember_deletes(false), or run this as an administrator: {grant}"
            ))
        };
        run_block(session, &doing, &create).await.map_err(with_remedy)?;
        if !any_in_control_schema(session, settings, &[&bare]).await.map_err(Failure::into_determinate)? {
            return Ok(Ensured::Awaited(bare));
        }
        lookup.link(session, settings).await.map_err(Failure::into_determinate)?;
        run_block(session, &doing, &follow(&name, &columns)).await.map_err(Failure::into_determinate)?;
        let view = bare.replacen("deleted_", "deleting_", 1);
        if has_deletes {
            run_block(session, &doing, &announce(settings, &name, &view)).await.map_err(with_remedy)?;
        }
        let needs_locks = if has_deletes { "true".to_owned() } else { view_exists(settings, &view) };
        Ok(Ensured::Exists(Self { name, key, version, needs_locks, retention: settings.keep_deleted_for }))
    }

    /// Locks the keys of a [batch](super::batch), notes its deletes, and removes expired keys. `rows` is that batch: a
    /// relation with the columns `c0`, `c1` and so on.
    pub(super) fn guard(&self, table: &Table, rows: &str) -> String {
        let Self { name, needs_locks, .. } = self;
        let version = self.version.quoted();
        let key = list(self.key.iter().map(|column| column.quoted()));
        let sent = values(table.key_indexes());
        // An upsert only locks its keys: it adds short-lived rows without a version, and changes none that exist.
        let mut value = "NULL".to_owned();
        let mut seconds = LOCK_ROW_LIFETIME_SECONDS;
        let mut order = String::new();
        let mut condition = "false".to_owned();
        // A delete stores the highest version of each key.
        if let (Mode::Delete, Some(at)) = (table.mode, table.version_index()) {
            value = format!("c{at}");
            seconds = self.retention.as_secs();
            order = format!(", c{at} DESC");
            condition = format!("(d.{version} > excluded.{version}) IS NOT TRUE");
        }
        // `expired` removes up to twice as many keys as the batch can add, so the table does not grow without bound.
        // The insert locks the keys in sorted order. `ON CONFLICT` locks an existing row even if `condition` is false.
        format!(
            "WITH expired AS (DELETE FROM {name} WHERE ctid = ANY (ARRAY(SELECT ctid FROM {name} WHERE {EXPIRY} < \
             now() ORDER BY {EXPIRY} LIMIT 2 * (SELECT count(*) FROM {rows}) FOR UPDATE SKIP LOCKED))) INSERT INTO \
             {name} AS d ({key}, {version}, {EXPIRY}) SELECT DISTINCT ON ({sent}) {sent}, {value}::{}, now() + \
             {seconds} * interval '1 second' FROM {rows} WHERE ({sent}) IS NOT NULL AND {needs_locks} ORDER BY \
             {sent}{order} ON CONFLICT ({key}) DO UPDATE SET {version} = excluded.{version}, {EXPIRY} = \
             excluded.{EXPIRY} WHERE {condition}",
            self.version.base_type
        )
    }

    /// Selects the rows of a batch that a newer delete supersedes.
    pub(super) fn dropped(&self, table: &Table, rows: &str, same_key: &str) -> String {
        let is_deleted = self.supersedes(same_key);
        format!("SELECT FROM (SELECT {} FROM {rows}) u WHERE {} AND {is_deleted}", key_first(table), self.needs_locks)
    }

    /// Whether a newer delete supersedes the row `u` of key and version. `same_key` compares that key with `t`.
    pub(super) fn supersedes(&self, same_key: &str) -> String {
        let Self { name, key, version, .. } = self;
        format!("EXISTS (SELECT FROM {name} t WHERE {same_key} AND t.{} > u.c{})", version.quoted(), key.len())
    }
}
