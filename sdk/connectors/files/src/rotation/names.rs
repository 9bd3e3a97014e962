//! The names that files get when they are rotated or compressed.

use std::{cmp::Reverse, path::Path};

const COMPRESSED: [&str; 3] = [".gz", ".zst", ".zstd"];
const SEPARATORS: [char; 3] = ['.', '-', '_'];
/// A larger suffix is a date, where greater means newer.
const MAX_GENERATION: u32 = 9999;
const DATE_DIGITS: usize = 8;

pub(crate) fn uncompressed(name: &str) -> Option<&str> {
    COMPRESSED.iter().find_map(|extension| name.strip_suffix(extension))
}

/// The names of the archives from which this file may have been unpacked.
pub(crate) fn archives(name: &str) -> impl Iterator<Item = String> {
    COMPRESSED.iter().map(move |extension| format!("{name}{extension}"))
}

/// The names of which this may be an older generation, shortest first: `app.log` for `app.log.1` and
/// `app.log-2024-03-04.gz`.
pub(crate) fn logs(name: &str) -> impl Iterator<Item = &str> {
    let name = uncompressed(name).unwrap_or(name);
    let stem = name.trim_end_matches(|c: char| c.is_ascii_digit() || SEPARATORS.contains(&c)).len();
    let cuts = name.match_indices(SEPARATORS).filter(move |(at, _)| *at >= stem.max(1));
    cuts.filter(|_| name.ends_with(|c: char| c.is_ascii_digit())).filter_map(|(at, _)| name.get(..at))
}

/// The names that this file may have had before it was rotated or compressed.
pub(crate) fn origins(name: &str) -> impl Iterator<Item = &str> {
    uncompressed(name).into_iter().chain(logs(name))
}

/// How well a file's name or place shows that it is a generation of a log. The best comes first, for comparisons.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Kinship {
    /// The name suffices.
    Named,
    /// It counts if it has lines that were read from the log, or is named like a file that has. `app-2.log` may as well
    /// be the log of another process.
    Likely,
    /// Like `Likely`, but considered only if the input is known to be a log.
    Unrelated,
}

pub(crate) fn has_log_extension(name: &str) -> bool {
    uncompressed(name).unwrap_or(name).ends_with(".log")
}

/// The logs whose name has a date or a number before the extension in this one: `app.log` for `app-2024-03-04.log.gz`.
pub(crate) fn infixed_logs(name: &str) -> Vec<(String, Kinship)> {
    let is_extension = |text: &str| !text.contains('/') && text.contains(|c: char| c.is_ascii_alphabetic());
    let split = uncompressed(name).unwrap_or(name).rsplit_once('.');
    let Some((stem, extension)) = split.filter(|(_, extension)| is_extension(extension)) else { return Vec::new() };
    let is_stamp = |c: char| c.is_ascii_digit() || SEPARATORS.contains(&c) || "TZ:+".contains(c);
    let shortest = stem.trim_end_matches(is_stamp).len();
    let log = |(at, _): (usize, &str)| {
        let (log, stamp) = stem.split_at_checked(at).filter(|(log, _)| !log.is_empty() && !log.ends_with('/'))?;
        let is_dated = extension == "log" && stamp.matches(|c: char| c.is_ascii_digit()).count() >= DATE_DIGITS;
        let kinship = if is_dated { Kinship::Named } else { Kinship::Likely };
        stamp.as_bytes().get(1)?.is_ascii_digit().then(|| (format!("{log}.{extension}"), kinship))
    };
    stem.match_indices(SEPARATORS).filter(|(at, _)| *at >= shortest).filter_map(log).collect()
}

/// All logs of which this may be an older generation.
pub(crate) fn kin(name: &str) -> Vec<(String, Kinship)> {
    logs(name).map(|log| (log.to_owned(), Kinship::Named)).chain(infixed_logs(name)).collect()
}

/// Whether two names differ only in their numbers and their compression.
pub(crate) fn are_of_one_series(one: &str, other: &str) -> bool {
    fn words(name: &str) -> impl Iterator<Item = &str> {
        uncompressed(name).unwrap_or(name).split(|c: char| c.is_ascii_digit()).filter(|word| !word.is_empty())
    }
    words(one).eq(words(other))
}

pub(crate) fn are_siblings(one: &str, other: &str) -> bool {
    Path::new(one).parent() == Path::new(other).parent()
}

/// Orders the generations of one log, oldest first. The kubelet compresses a generation after the next one was written,
/// so its stamp, as in `0.log.20240304-101500`, goes before the modification time.
pub(crate) fn age_key<Time>(name: &str, modified: Time) -> (Option<(u32, u32)>, Time, Reverse<u32>, String) {
    let plain = uncompressed(name).unwrap_or(name);
    let number = plain.rsplit('.').take(2).find_map(|suffix| suffix.parse().ok());
    let stamp = plain.rsplit_once(".log.").and_then(|(_, stamp)| stamp.split_once('-'));
    let stamp = stamp.filter(|(day, time)| (day.len(), time.len()) == (DATE_DIGITS, 6));
    let stamp = stamp.and_then(|(day, time)| day.parse().ok().zip(time.parse().ok()));
    (stamp, modified, Reverse(number.filter(|number| *number <= MAX_GENERATION).unwrap_or(0)), name.to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_stamp_before_the_extension_names_a_log_only_if_it_is_a_date() {
        use Kinship::{Likely, Named};
        let first = |name| infixed_logs(name).into_iter().next();
        let log = |name: &str, kinship| Some((name.to_owned(), kinship));
        assert_eq!(first("a/app-2026-03-04T10-00-00.000.log.gz"), log("a/app.log", Named));
        assert_eq!(first("app.1.log"), log("app.log", Likely));
        assert_eq!(first("orders_20260304.csv"), log("orders.csv", Likely));
        assert_eq!(["app.log.1", "a/-1.log", "app2.log", "a-1.b/app"].map(first), [None, None, None, None]);
        assert!(are_of_one_series("app-9.log.gz", "app-10.log") && !are_of_one_series("app-1.log", "app-1-2.log"));
    }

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
        assert!(age_key("0.log.20240304-101500.gz", 9) < age_key("0.log.20240304-111500", 1));
    }
}
