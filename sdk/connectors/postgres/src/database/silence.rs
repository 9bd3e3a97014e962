//! Detects a peer that stops responding without closing its connection.

use std::{pin::Pin, time::Duration};

use tokio::time::timeout;

pub(crate) const WARN_AFTER_SILENCE: Duration = Duration::from_secs(30);

/// Makes the server end the session, and release its locks, about 40 seconds after the client has vanished.
///
/// Keepalives cover an idle connection, and `tcp_user_timeout` covers an unacknowledged response. Linux also applies
/// that timeout to a live client that stops reading, so a session that relies on backpressure must turn it off.
const DEAD_CLIENT_SETTINGS: [(&str, u32); 4] = [
    ("tcp_keepalives_idle", 10),
    ("tcp_keepalives_interval", 10),
    ("tcp_keepalives_count", 3),
    ("tcp_user_timeout", 40_000),
];

/// The statements that apply [`DEAD_CLIENT_SETTINGS`]. `command` is `SET` or `SET LOCAL`.
pub(crate) fn detect_dead_client(command: &str) -> String {
    DEAD_CLIENT_SETTINGS.map(|(name, value)| format!("{command} {name} = {value}")).join("; ")
}

pub(crate) fn warn_of_silence(server: &str, doing: &str) {
    tracing::warn!(server, doing, "no response from the database for {WARN_AFTER_SILENCE:?}; still waiting");
}

/// Awaits a call, and logs one warning if it takes longer than [`WARN_AFTER_SILENCE`].
pub(super) async fn warn_if_slow<F: Future>(server: &str, doing: &str, mut call: Pin<&mut F>) -> F::Output {
    if let Ok(output) = timeout(WARN_AFTER_SILENCE, &mut call).await {
        return output;
    }
    warn_of_silence(server, doing);
    call.await
}
