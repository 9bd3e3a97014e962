//! Small records of a client, kept as rows of the control table `staged`.
//!
//! A table of their own would need new grants, which the role of an upgraded job may not be able to give itself. The
//! rows have a `sink` with a colon, which no sink's name has, so every release ignores them as staged transactions.

use ratified_runtime::ClientName;

use super::{columns::list, config::Settings};
use crate::database::literal;

/// The values of `id` and `staged_at`. Staged transactions have positive ids, and alerts on their age must not fire.
pub(super) const NOT_STAGED: &str = "0, '9999-01-01'";

#[derive(Debug, Clone, Copy)]
pub(super) enum Kind {
    /// The runtime's records, with their key in `client`.
    Claims,
    /// The tables that have received rows, as of the transaction in `txn_id`.
    Tables,
    /// The newest marker that was pruned, in `txn_id`.
    Pruned,
    /// Whether the job remembers deletes, in `parts`.
    Deletes,
}

impl Kind {
    #[cfg(feature = "cdc")]
    pub(super) const ALL: [Self; 4] = [Self::Claims, Self::Tables, Self::Pruned, Self::Deletes];

    /// The value of `sink` in these records.
    pub(super) fn of(self, settings: &Settings, client: &ClientName) -> String {
        self.named(settings.sink.as_str(), client.as_str())
    }

    pub(super) fn named(self, sink: &str, client: &str) -> String {
        let kind = match self {
            Self::Claims => "claims",
            Self::Tables => "tables",
            Self::Pruned => "pruned",
            Self::Deletes => "deletes",
        };
        format!("{kind}:{sink}:{client}")
    }
}

/// Statements that remove the notes `replaced` of `sink`, and add the note `key` with the SQL expression `value`. The
/// role may lack UPDATE.
pub(super) fn replace(settings: &Settings, sink: &str, replaced: &[&str], key: &str, value: &str) -> String {
    let table = settings.own("staged");
    let sink = literal(sink);
    format!(
        "DELETE FROM {table} WHERE sink = {sink} AND client IN ({}); \
         INSERT INTO {table} (sink, client, txn_id, parts, id, staged_at) \
         VALUES ({sink}, {}, '00000000-0000-0000-0000-000000000000', {value}, {NOT_STAGED}) ON CONFLICT DO NOTHING",
        list(replaced.iter().map(|key| literal(key))),
        literal(key)
    )
}
