//! The parts of URLs and keys.

use std::borrow::Cow;

/// The URL of the bucket, and the key or folder in it.
pub(super) fn split_url(url: &str) -> (&str, &str) {
    let key = url.splitn(4, '/').nth(3).unwrap_or_default();
    (url.strip_suffix(key).unwrap_or(url), key)
}

/// The name that a glob and a filter see. As in a file's path, `a//b` and `a/./b` mean `a/b`.
pub(super) fn plain_name(name: &str) -> Cow<'_, str> {
    let is_plain = |segment: &&str| !["", "."].contains(segment);
    if name.split('/').all(|segment| is_plain(&segment)) {
        return Cow::Borrowed(name);
    }
    Cow::Owned(name.split('/').filter(is_plain).collect::<Vec<_>>().join("/"))
}

/// The folder of the table whose metadata has this key.
pub(super) fn table_of(key: &str) -> Option<&str> {
    let iceberg = || key.rsplit_once("metadata/").filter(|_| key.ends_with(".metadata.json"));
    key.split_once("_delta_log/").or_else(iceberg).map(|(table, _)| table)
}
