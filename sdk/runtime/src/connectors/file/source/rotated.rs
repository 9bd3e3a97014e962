//! The names that files get when they are rotated or compressed.

use std::cmp::Reverse;

const COMPRESSED: [&str; 3] = [".gz", ".zst", ".zstd"];
const SEPARATORS: [char; 3] = ['.', '-', '_'];
/// A larger suffix is a date, where greater means newer.
const MAX_GENERATION: u32 = 9999;

/// The name without the extension of a compression format, if it has one.
pub(super) fn uncompressed(name: &str) -> Option<&str> {
    COMPRESSED.iter().find_map(|extension| name.strip_suffix(extension))
}

/// The names of the archives from which this file may have been unpacked.
pub(super) fn archives(name: &str) -> impl Iterator<Item = String> {
    COMPRESSED.iter().map(move |extension| format!("{name}{extension}"))
}

/// The names of which this may be an older generation, shortest first: `app.log` for `app.log.1` and
/// `app.log-2024-03-04.gz`.
pub(super) fn logs(name: &str) -> impl Iterator<Item = &str> {
    let name = uncompressed(name).unwrap_or(name);
    let stem = name.trim_end_matches(|c: char| c.is_ascii_digit() || SEPARATORS.contains(&c)).len();
    let cuts = name.match_indices(SEPARATORS).filter(move |(at, _)| *at >= stem.max(1));
    cuts.filter(|_| name.ends_with(|c: char| c.is_ascii_digit())).filter_map(|(at, _)| name.get(..at))
}

/// The names that this file may have had before it was rotated or compressed.
pub(super) fn origins(name: &str) -> impl Iterator<Item = &str> {
    uncompressed(name).into_iter().chain(logs(name))
}

/// Orders the generations of one log, oldest first.
pub(super) fn age_key<Time>(name: &str, modified: Time) -> (Time, Reverse<u32>, String) {
    let plain = uncompressed(name).unwrap_or(name);
    let number = plain.rsplit_once('.').and_then(|(_, suffix)| suffix.parse().ok());
    (modified, Reverse(number.filter(|number| *number <= MAX_GENERATION).unwrap_or(0)), name.to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_name_reveals_its_origins() {
        for (name, expected) in [
            ("a/app.log.1", &["a/app.log"][..]),
            ("web-01.2.gz", &["web-01.2", "web", "web-01"]),
            ("app.log-20240304", &["app.log"]),
            ("orders.csv.zst", &["orders.csv"]),
            ("orders-2024.csv", &[]),
            ("1000", &[]),
        ] {
            assert_eq!(origins(name).collect::<Vec<_>>(), expected, "{name}");
        }
        assert!(age_key("a.10.gz", 0) < age_key("a.2", 0) && age_key("a.20240101", 0) < age_key("a.20240102", 0));
    }
}
