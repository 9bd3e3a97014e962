//! Finds out whether a transaction's flush can share a request with its commit.
//!
//! A flush runs the deferred constraints, and must report a violation while the job can still search for the record. In a
//! database without such constraints, it only checks that the handler has left the transaction intact. The commit can do that.

use std::time::Duration;

use tokio::time::Instant;

use crate::{Driver, control::Control, statements::Statements as _};

/// The search reads a whole catalog table, so it is not part of every commit.
const VALID_FOR: Duration = Duration::from_secs(10);

/// The result of a search for deferrable constraints.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Deferrable {
    pub(crate) may_exist: bool,
    searched_at: Instant,
}

impl Deferrable {
    /// Searches, unless `last` is recent. The role may be unable to read the catalog, so a failure counts as a constraint.
    pub(crate) async fn current<D: Driver>(last: Option<Self>, control: &Control<D>) -> Self {
        if let Some(last) = last.filter(|last| last.searched_at.elapsed() < VALID_FOR) {
            return last;
        }
        let may_exist = match D::Dialect::FIND_DEFERRABLE {
            Some(search) => !control.run(search).await.is_ok_and(|found| found.0.is_empty()),
            None => true,
        };
        Self { may_exist, searched_at: Instant::now() }
    }
}
