//! Decides whether a transaction's flush can share a request with its commit. No I/O.
//!
//! A flush runs the deferred constraints, and must report a violation while the job can still search for the record. In a
//! database without such constraints, it only checks that the handler has left the transaction intact. The commit can do that.

use std::time::Duration;

use tokio::time::Instant;

/// The search reads a whole catalog table, so it is not part of every flush.
const VALID_FOR: Duration = Duration::from_secs(10);

/// The result of the last search for deferrable constraints.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Deferrable {
    pub(crate) exists: bool,
    pub(crate) searched_at: Instant,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Flush {
    WithCommit,
    Separate,
    /// Separate, and with a new search.
    Searching,
}

impl Flush {
    pub(crate) fn after(last: Option<Deferrable>, now: Instant) -> Self {
        match last.filter(|last| now < last.searched_at + VALID_FOR) {
            Some(Deferrable { exists: false, .. }) => Self::WithCommit,
            Some(Deferrable { exists: true, .. }) => Self::Separate,
            None => Self::Searching,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_recent_search_without_a_result_saves_the_request() {
        let searched_at = Instant::now();
        let flush = |exists, age| Flush::after(Some(Deferrable { exists, searched_at }), searched_at + age);
        assert_eq!(flush(false, VALID_FOR / 2), Flush::WithCommit);
        assert_eq!(flush(true, VALID_FOR / 2), Flush::Separate);
        assert_eq!([false, true].map(|exists| flush(exists, VALID_FOR)), [Flush::Searching; 2]);
        assert_eq!(Flush::after(None, searched_at), Flush::Searching);
    }
}
