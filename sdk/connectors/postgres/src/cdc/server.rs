//! The source server's settings, and those that logical replication requires.

use std::time::Duration;

use serde::Deserialize;

#[derive(Debug, Default, Deserialize)]
pub(super) struct Server {
    pub(super) version: u32,
    pub(super) database: u32,
    pub(super) role: String,
    pub(super) free_slots: i64,
    pub(super) max_slots: i64,
    max_senders: i64,
    wal_level: String,
    pub(super) is_standby: bool,
    has_feedback: bool,
    writer_delay_ms: u64,
    pub(super) keeps_all_wal: bool,
}

impl Server {
    pub(super) const QUERY: &str = "SELECT to_json(server)::text FROM (SELECT oid::int8 AS database, \
        current_setting('server_version_num')::int / 10000 AS version, quote_ident(current_user) AS role, slots AS \
        max_slots, slots - (SELECT count(*) FROM pg_replication_slots) AS free_slots, \
        current_setting('max_wal_senders')::int AS max_senders, current_setting('wal_level') AS wal_level, \
        current_setting('hot_standby_feedback')::bool AS has_feedback, (SELECT setting::int FROM pg_settings WHERE \
        name = 'wal_writer_delay') AS writer_delay_ms, pg_is_in_recovery() AS is_standby, \
        (current_setting('max_slot_wal_keep_size', true) = '-1') IS TRUE AS keeps_all_wal FROM pg_database, \
        CAST(current_setting('max_replication_slots') AS int) AS slots WHERE datname = current_database()) AS server";

    /// PostgreSQL flushes an asynchronous commit within three times `wal_writer_delay`.
    pub(super) fn async_commit_delay(&self) -> Duration {
        Duration::from_millis(3 * self.writer_delay_ms)
    }

    pub(super) fn check(&self) -> Result<(), String> {
        let set = |name: &str, found: &str, needed: &str| {
            Err(format!(
                "{name} is {found} on the source; run ALTER SYSTEM SET {name} = {needed} and restart the server"
            ))
        };
        match self {
            Self { version: ..14, .. } => {
                Err(format!("the source runs PostgreSQL {}; upgrade to 14 or later", self.version))
            }
            Self { is_standby: true, version: ..16, .. } => {
                Err("the source is a standby, which needs PostgreSQL 16 or later; use the primary's URL".to_owned())
            }
            Self { is_standby: true, has_feedback: false, .. } => Err("the source is a standby without \
                hot_standby_feedback, so vacuum on the primary would invalidate the slot; run ALTER SYSTEM SET \
                hot_standby_feedback = on; SELECT pg_reload_conf()"
                .to_owned()),
            Self { wal_level, is_standby: false, .. } if wal_level != "logical" => {
                set("wal_level", wal_level, "logical")
            }
            Self { max_senders: 0, .. } => set("max_wal_senders", "0", "10"),
            _ => Ok(()),
        }
    }
}
