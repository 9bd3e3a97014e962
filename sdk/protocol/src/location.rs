//! Tells a URL from a local path.

use std::path::Path;

/// Returns whether `path` is meant as a URL, even a mistyped one. The file system would treat `s3://bucket` as a
/// directory named `s3:`.
///
/// The `url` crate cannot decide this: it accepts `C:\data` and `logs:2024`, and rejects `s3://my bucket`.
pub fn looks_like_url(path: impl AsRef<Path>) -> bool {
    path.as_ref().to_string_lossy().contains("://")
}
