//! Shared by the commands that poll until they are interrupted: `ratify watch`, `ratify audit --follow` and
//! `ratify top`. They keep running while the coordinator restarts.

use std::time::Duration;

use ratified_runtime::ApiError;
use tokio::time::sleep;

use crate::{
    failure::{Exit, Failure},
    listing::hidden_rows_note,
};

/// The pause before a retry, and between polls of an endpoint that has no long polling.
pub(crate) const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// Repeats a request until the coordinator responds, and reports the outage on stderr once. Other errors are returned.
pub(crate) async fn retry_until_response<T>(send: impl AsyncFn() -> Result<T, ApiError>) -> Result<T, Failure> {
    let mut is_outage_reported = false;
    loop {
        match send().await.map_err(Failure::from) {
            Err(failure) if failure.exit == Exit::NoResponse => {
                if !is_outage_reported {
                    eprintln!("ratify: {}\nratify: retrying until the coordinator responds", failure.message);
                    is_outage_reported = true;
                }
                sleep(POLL_INTERVAL).await;
            }
            result => return result,
        }
    }
}

/// Warns on stderr that the credential's permissions may hide items of a stream, without repeating it at every poll.
#[derive(Debug, Default)]
pub(crate) struct HiddenRowsWarning {
    /// The name patterns that the credential could read in the previous response. `None` if nothing was hidden.
    readable_patterns: Option<Vec<String>>,
}

impl HiddenRowsWarning {
    /// Takes a response's `visible` field, and prints the warning if it differs from that of the previous response.
    pub(crate) fn print_if_changed(&mut self, readable_patterns: Option<Vec<String>>) {
        if self.readable_patterns != readable_patterns {
            eprint!("{}", hidden_rows_note(readable_patterns.as_deref()));
            self.readable_patterns = readable_patterns;
        }
    }
}
