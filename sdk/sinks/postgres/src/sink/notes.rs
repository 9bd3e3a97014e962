//! Small records of a client, kept as rows of the control table `staged`.
//!
//! A table of their own would need new grants, which the role of an upgraded job may not be able to give itself. The
//! rows have a `sink` with a colon, which no sink's name has, so every release ignores them as staged transactions.

use ratified_runtime::ClientName;

use super::config::Settings;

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
}

impl Kind {
    /// The value of `sink` in these records.
    pub(super) fn of(self, settings: &Settings, client: &ClientName) -> String {
        let kind = match self {
            Self::Claims => "claims",
            Self::Tables => "tables",
            Self::Pruned => "pruned",
        };
        format!("{kind}:{}:{client}", settings.sink.as_str())
    }
}
