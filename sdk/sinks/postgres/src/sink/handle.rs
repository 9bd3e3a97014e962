//! What another process needs to finish a transaction of rows.

use ratified_runtime::author::Version;
use serde::{Deserialize, Serialize};

/// How rows are kept invisible until the commit.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Staging {
    /// `PREPARE TRANSACTION`. Rows are written once. Needs `max_prepared_transactions` above 0. An undecided
    /// transaction holds its locks and delays vacuum, even across restarts.
    Prepared,
    /// Staging tables, from which the commit moves the rows. Slower, but needs no server setting and holds no locks. A
    /// conflict that arises after the decision stops the job until an operator resolves it.
    Ledger,
}

/// Describes a staged transaction. Its rows are found by client and transaction id.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct PostgresHandle {
    version: Version<1>,
    pub(super) sink: String,
    pub(super) staging: Staging,
    pub(super) rows: u64,
}

impl PostgresHandle {
    pub(super) fn new(sink: &str, staging: Staging) -> Self {
        Self { version: Version, sink: sink.to_owned(), staging, rows: 0 }
    }

    /// How it was staged.
    pub fn staging(&self) -> Staging {
        self.staging
    }

    /// How many rows it has; known from `pre_commit` on.
    pub fn rows(&self) -> u64 {
        self.rows
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_handle_is_read_back_and_other_versions_are_refused() {
        for (staging, code) in [(Staging::Prepared, "prepared"), (Staging::Ledger, "ledger")] {
            let handle = PostgresHandle { rows: 7, ..PostgresHandle::new("main", staging) };
            let json = serde_json::to_string(&handle).unwrap();
            assert_eq!(json, format!("{{\"version\":1,\"sink\":\"main\",\"staging\":\"{code}\",\"rows\":7}}"));
            assert_eq!(serde_json::from_str::<PostgresHandle>(&json).unwrap(), handle);
            for wrong in [json.replace(":1,", ":2,"), json.replace(code, "guessed")] {
                assert!(serde_json::from_str::<PostgresHandle>(&wrong).is_err(), "{wrong}");
            }
        }
    }
}
