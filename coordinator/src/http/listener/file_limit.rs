//! Lowers the connection limit to fit the process's limit on open files.
//!
//! Connections must never use up the file descriptors that the store needs.

use rustix::process::{Resource, getrlimit};

/// The `tracing` target. It is fixed instead of following the module path, because operators filter the log by it.
const LOG_TARGET: &str = "ratified_coordinator::http::connections::descriptors";

/// Descriptors for the store (its directory, its lock file, the file that records the last sync, and two log segments)
/// and the rest of the process.
const RESERVED_DESCRIPTORS: u64 = 256;

/// Returns the effective connection limit. Logs a warning if it is lower than `configured`.
pub(super) fn max_connections(configured: usize) -> usize {
    let limit = getrlimit(Resource::Nofile).current;
    let allowed = fit_to_file_limit(limit, configured);
    if allowed < configured {
        tracing::warn!(
            target: LOG_TARGET, descriptors = limit,
            max_connections = allowed,
            configured,
            "the open file limit allows fewer connections than max_connections; raise it (ulimit -n, LimitNOFILE)"
        );
    }
    allowed
}

/// Caps `configured` by the `limit` on open files (`None` is unlimited). At most half of a small limit is reserved.
fn fit_to_file_limit(limit: Option<u64>, configured: usize) -> usize {
    let Some(limit) = limit else { return configured };
    let available = limit.saturating_sub(RESERVED_DESCRIPTORS).max(limit / 2).max(1);
    configured.min(usize::try_from(available).unwrap_or(usize::MAX))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn connection_limit_leaves_descriptors_for_the_store() {
        // 256 descriptors are reserved, or half of the limit if it is below 512. One connection is always allowed.
        for (limit, configured, expected) in [
            (None, 10_000, 10_000),
            (Some(1_048_576), 10_000, 10_000),
            (Some(10_256), 10_000, 10_000),
            (Some(10_255), 10_000, 9_999),
            (Some(1024), 10_000, 768),
            (Some(1024), 500, 500),
            (Some(512), 10_000, 256),
            (Some(100), 10_000, 50),
            (Some(0), 10_000, 1),
        ] {
            assert_eq!(fit_to_file_limit(limit, configured), expected, "{limit:?} {configured}");
        }
    }
}
