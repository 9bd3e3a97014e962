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

/// The folder of the table whose metadata has this key, with its last slash.
pub(super) fn table_of(key: &str) -> Option<&str> {
    folders_of(key).find(|folder| match key.strip_prefix(folder).and_then(|below| below.split_once('/')) {
        Some(("_delta_log", _)) => true,
        Some(("metadata", name)) => name.ends_with(".metadata.json") && !name.contains('/'),
        _ => false,
    })
}

/// The folders above a key, from the empty root on, each with its last slash.
pub(super) fn folders_of(key: &str) -> impl Iterator<Item = &str> {
    [""].into_iter().chain(key.match_indices('/').filter_map(|(at, _)| key.get(..=at)))
}
