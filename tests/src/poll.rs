//! Polls until a condition holds, so that tests do not depend on fixed sleeps.

use std::{
    future::Future,
    time::{Duration, Instant},
};

/// The timeout of every wait. It is generous, because only a failing test reaches it.
pub const WAIT_TIMEOUT: Duration = Duration::from_secs(60);

const POLL_INTERVAL: Duration = Duration::from_millis(2);

/// Calls `check` until it returns a value.
///
/// # Panics
/// If the wait times out, with `description` in the message.
pub async fn until<T, F: Future<Output = Option<T>>>(description: &str, mut check: impl FnMut() -> F) -> T {
    let deadline = Instant::now() + WAIT_TIMEOUT;
    loop {
        if let Some(value) = check().await {
            return value;
        }
        assert!(Instant::now() < deadline, "timed out after {WAIT_TIMEOUT:?} while waiting for {description}");
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

/// Like [`until`], for a synchronous check.
///
/// # Panics
/// If the wait times out.
pub async fn until_some<T>(description: &str, mut check: impl FnMut() -> Option<T>) -> T {
    until(description, || std::future::ready(check())).await
}
