//! Change data capture through logical replication.
//!
//! A [`CdcSource`] reads a consistent snapshot of a publication's tables and then every later change, with no gap or
//! overlap. A job never splits a source transaction across commits. `docs/connectors/postgresql-cdc.md` in the
//! repository covers setup and operation.

// The modules use these terms:
//
// * The *stream* is the slot's row changes. It carries no DDL, so the source compares the *catalog* with its position.
// * A *reading* is a cheap query of the catalog's fingerprint, the end of the WAL and the open transactions.
// * The *horizon* is the LSN of the last checked reading. The stream never passes it.
// * A *span* is the transactions from the position to a moment after some DDL, with any tables that are copied again.
// * A *mirror* is a job whose sink is a `MirrorSink`. It applies DDL to its target as a *migration*.
// * A *member* is a table of the publication, or a partition of one. It is *published* if its changes arrive under its
//   own name, and *hidden* if they arrive under that of an ancestor.
// * A table's *file* is its `relfilenode`. A new one is *unexplained* until the stream shows why, as by a truncation.
// * A *gap* is a range of changes that the server cannot send. A position has LSN 0 until its snapshot is complete.

mod attachment;
mod batch;
pub(crate) mod catalog;
mod checks;
mod commands;
mod control_tables;
mod copy_text;
mod decoder;
mod envelope;
mod export;
mod gap;
mod known;
mod lag;
mod layout;
mod lineage;
mod lsn;
mod mark;
mod memory;
pub(crate) mod migration;
mod monitor;
pub(crate) mod position;
mod publication;
mod record;
mod review;
mod server;
mod settings;
mod slot;
mod snapshot;
mod source;
mod span;
mod stream;
mod takeover;
mod task;
mod tokens;
mod tracker;
mod typed;
mod types;
mod watchdog;
mod wire;

use ratified_runtime::Cause;

pub use self::{
    envelope::Message,
    lsn::Lsn,
    publication::Publication,
    record::{Change, Column, Operation, Row, TableSchema},
    source::CdcSource,
    types::Value,
};
pub(crate) use self::{
    export::{Inspection, SourceTables},
    position::CdcPosition,
    settings::MirrorLink,
};
use crate::database::Failure;

const APPLICATION_NAME: &str = "ratified-cdc";
const MAX_READ_BYTES: usize = 2 * 1024 * 1024;

impl From<Failure> for Cause {
    fn from(failure: Failure) -> Self {
        let text = failure.to_string();
        let is_temporary = failure.certainty().is_some();
        if is_temporary { Self::temporary(text) } else { Self::new(text) }
    }
}

fn session_settings() -> String {
    format!("{}; {SESSION_SETTINGS}", crate::database::detect_dead_client("SET"))
}

/// Gives values the same text in the snapshot and the stream, whatever the server's and the role's defaults are.
const SESSION_SETTINGS: &str = "SET DateStyle = 'ISO'; SET IntervalStyle = 'postgres'; SET TimeZone = 'UTC'; \
     SET extra_float_digits = 3; SET bytea_output = 'hex'; SET lc_monetary = 'C'; SET search_path = pg_catalog; \
     SET row_security = off; SET jit = off; SET quote_all_identifiers = off; SET statement_timeout = 0; \
     SELECT set_config(name, '0', false) FROM pg_settings \
     WHERE name IN ('idle_in_transaction_session_timeout', 'idle_session_timeout', 'transaction_timeout')";
