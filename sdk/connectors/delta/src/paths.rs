//! The names of partition directories. Some readers, such as Polars 1, take partition values from them.

use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};

const UNRESERVED: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-').remove(b'_').remove(b'.').remove(b'~');
/// The limit of most file systems.
const MAX_SEGMENT_BYTES: usize = 255;
/// Leaves 400 of S3's 1,024 bytes for the table's prefix and the file's name.
const MAX_DIRECTORY_BYTES: usize = 624;

/// A Hive-style path. It is empty if the values are too long for a path, because a shortened value would be misread.
pub(crate) fn directory(values: &[(&str, Option<String>)]) -> String {
    let segment = |(name, value): &(&str, Option<String>)| {
        let value = value.as_deref().unwrap_or("__HIVE_DEFAULT_PARTITION__");
        format!("{}={}", utf8_percent_encode(name, UNRESERVED), utf8_percent_encode(value, UNRESERVED))
    };
    let directory = values.iter().map(segment).collect::<Vec<_>>().join("/");
    let fits =
        directory.len() <= MAX_DIRECTORY_BYTES && directory.split('/').all(|part| part.len() <= MAX_SEGMENT_BYTES);
    if fits { directory } else { String::new() }
}

/// The log stores a path as a URI. The paths of earlier releases have no `%`, so they stay as they are.
pub(crate) fn uri(path: &str) -> String {
    path.replace('%', "%25")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn values_are_escaped_once_in_the_store_and_twice_in_the_log() {
        let path = directory(&[("event-day", Some("../東 50%".to_owned())), ("a=b", None)]);
        assert_eq!(path, "event-day=..%2F%E6%9D%B1%2050%25/a%3Db=__HIVE_DEFAULT_PARTITION__");
        assert_eq!(uri("p=New%20York/f.parquet"), "p=New%2520York/f.parquet");
        assert_eq!(directory(&[("p", Some("x".repeat(253)))]).len(), 255);
        assert_eq!(directory(&[("p", Some("x".repeat(254)))]), "");
    }
}
