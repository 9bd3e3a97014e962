//! Shared by `ratify watch`, `ratify audit --follow` and `ratify top`.

use std::time::Duration;

use ratified_runtime::ApiError;

use tokio::time::sleep;

use crate::{
    failure::{Exit, Failure},
    listing::hidden,
};

/// How often it is asked where it does not wait.
pub(crate) const PAUSE: Duration = Duration::from_secs(1);

/// Asks until there is an answer: a coordinator that is started anew is waited for.
pub(crate) async fn patiently<T>(ask: impl AsyncFn() -> Result<T, Failure>) -> Result<T, Failure> {
    let mut is_told = false;
    loop {
        match ask().await {
            Err(failure) if failure.exit() == Exit::Unanswered => {
                if !is_told {
                    eprintln!("ratify: {}\nratify: retrying until the coordinator responds", failure.message());
                }
                is_told = true;
                sleep(PAUSE).await;
            }
            answer => return answer,
        }
    }
}

pub(crate) async fn call<T>(answer: impl Future<Output = Result<T, ApiError>>) -> Result<T, Failure> {
    answer.await.map_err(Failure::from)
}

/// Says once, and when it changes, that something may be hidden from this caller.
pub(crate) fn tell_hidden(shown: &mut Option<Vec<String>>, visible: Option<Vec<String>>) {
    if *shown != visible {
        eprint!("{}", hidden(visible.as_deref()));
        *shown = visible;
    }
}
