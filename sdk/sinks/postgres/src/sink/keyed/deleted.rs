//! Remembers the version of each deleted key for a time, so that an older upsert does not bring its row back.
//!
//! Each table with versions and deletes has a control table with its key and version columns. Before a statement changes
//! rows, another one locks their keys there. So two writers of a key see each other even if it has no row.

use std::time::Duration;

use ratified_runtime::SinkError;
use tokio_postgres::error::SqlState;

use super::values;
use crate::{
    database::{Failure, Session, identifier, literal},
    sink::{
        columns::{Column, list},
        config::Settings,
        control::{self, DDL_LOCK},
        names::hash,
        table::{Mode, Table},
    },
};

const EXPIRY: &str = "ratified_expires_at";
const HASH_CHARS: usize = 16;
/// The lifetime of a row that only holds the lock of a key.
const LOCK_ROW_SECONDS: u64 = 60;

pub(super) struct Deleted<'a> {
    /// The quoted name of the control table.
    name: String,
    key: &'a [&'a Column],
    version: &'a Column,
    retention: Duration,
}

impl<'a> Deleted<'a> {
    /// Finds or creates the control table of `target`. A recreated target, or one with other types, gets a new one.
    pub(super) async fn ensure(
        session: &Session,
        settings: &Settings,
        target: &str,
        key: &'a [&'a Column],
        version: &'a Column,
    ) -> Result<Self, SinkError> {
        let doing = format!("create the table of the deleted keys of {target}");
        let read = |error| Failure::new(&doing, error);
        let row = session
            .query_one(&doing, "SELECT $1::text::regclass::oid::text, quote_ident(current_user)", &[&target])
            .await;
        let row = row.map_err(Failure::into_determinate)?;
        let oid: String = row.try_get(0).map_err(read)?;
        let role: String = row.try_get(1).map_err(read)?;
        let columns = || key.iter().chain([&version]);
        let hashed = hash(&[&oid, &list(columns().map(|column| format!("{} {}", column.quoted(), column.base_type)))]);
        let bare = format!("deleted_{}", hashed.get(..HASH_CHARS).unwrap_or(&hashed));
        let name = settings.own(&bare);
        // Base types, since a domain may forbid the NULL version of a lock.
        let typed = list(columns().map(|column| format!("{0}::{1} AS {0}", column.quoted(), column.base_type)));
        let create = format!(
            "BEGIN IF to_regclass({0}) IS NULL THEN PERFORM pg_advisory_xact_lock({DDL_LOCK}); \
             CREATE TABLE {name} AS SELECT {typed}, now() AS {EXPIRY} FROM {target} WITH NO DATA; \
             ALTER TABLE {name} ADD PRIMARY KEY ({1}); CREATE INDEX ON {name} ({EXPIRY}); COMMENT ON TABLE {name} IS {2}; \
             {3}; END IF; EXCEPTION WHEN duplicate_table THEN NULL; END",
            literal(&name),
            list(key.iter().map(|column| column.quoted())),
            literal(&format!("keys that ratified has deleted from {target}")),
            control::hand_over(&settings.schema, &[&bare])
        );
        control::ensure(session, settings).await?;
        session.run(&doing, &format!("DO {}", literal(&create))).await.map_err(|failure| {
            if !failure.is(&SqlState::INSUFFICIENT_PRIVILEGE) {
                return failure.into_determinate();
            }
            let schema = identifier(&settings.schema);
            SinkError::rejected(format!(
                "{failure}. Run this as an administrator: GRANT CREATE ON SCHEMA {schema} TO {role};"
            ))
        })?;
        Ok(Self { name, key, version, retention: settings.keep_deleted_for })
    }

    /// Locks the keys of a [batch](super::batch), notes its deletes, and removes expired keys.
    pub(super) fn guard(&self, table: &Table, rows: &str) -> String {
        let Self { name, .. } = self;
        let version = self.version.quoted();
        let key = list(self.key.iter().map(|column| column.quoted()));
        let sent = values(table.key_indexes());
        let (value, seconds, order, condition) = match table.version_index().filter(|_| table.mode == Mode::Delete) {
            Some(at) => {
                let is_newer = format!("(d.{version} > excluded.{version}) IS NOT TRUE");
                (format!("c{at}"), self.retention.as_secs(), format!(", c{at} DESC"), is_newer)
            }
            None => ("NULL".to_owned(), LOCK_ROW_SECONDS, String::new(), "false".to_owned()),
        };
        format!(
            "WITH expired AS (DELETE FROM {name} WHERE ctid = ANY (ARRAY(SELECT ctid FROM {name} WHERE {EXPIRY} < now() \
             ORDER BY {EXPIRY} LIMIT 2 * (SELECT count(*) FROM {rows}) FOR UPDATE SKIP LOCKED))) \
             INSERT INTO {name} AS d SELECT DISTINCT ON ({sent}) {sent}, {value}::{}, now() + {seconds} * interval '1 second' \
             FROM {rows} WHERE ({sent}) IS NOT NULL ORDER BY {sent}{order} \
             ON CONFLICT ({key}) DO UPDATE SET {version} = excluded.{version}, {EXPIRY} = excluded.{EXPIRY} WHERE {condition}",
            self.version.base_type
        )
    }

    /// Whether a newer delete supersedes the row `u`, which has the key and then the version. `same_key` compares it with `t`.
    pub(super) fn supersedes(&self, same_key: &str) -> String {
        let Self { name, key, version, .. } = self;
        format!("EXISTS (SELECT FROM {name} t WHERE {same_key} AND t.{} > u.c{})", version.quoted(), key.len())
    }
}
