//! Compares a job's output with its input, and reads output directories without the sinks' code.
#![allow(clippy::unwrap_used, reason = "test harness: a failure here is a failed test")]

use std::{
    fs,
    path::{Path, PathBuf},
};

use ratified::TxnId;

use crate::{Difference, job::Row};

const TXN_ID_CHARS: usize = 36;

/// Checks that `found` holds exactly the expected rows. Even and odd rows go to different files or tables, so each kind
/// must be in ascending order by itself.
///
/// # Errors
/// The rows that are lost, duplicated, unexpected or out of order.
pub fn compare(expected: &[Row], found: &[Row]) -> Result<(), String> {
    let texts = |rows: &[Row]| -> Vec<_> { rows.iter().map(|row| format!("{}={}", row.n, row.value)).collect() };
    let expected_texts = texts(expected);
    let found_texts = texts(found);
    let Difference { lost, duplicated, unexpected } = Difference::between(&expected_texts, &found_texts);
    let mut problems = Vec::new();
    for (kind, rows) in [("lost", lost), ("duplicated", duplicated), ("unexpected", unexpected)] {
        if !rows.is_empty() {
            let rows: Vec<_> = rows.into_iter().map(String::as_str).collect();
            problems.push(format!("{kind} rows: {}", rows.join(" ")));
        }
    }
    if !problems.is_empty() {
        return Err(problems.join("; "));
    }
    let is_ordered = [0, 1].iter().all(|parity| found.iter().map(|row| row.n).filter(|n| n % 2 == *parity).is_sorted());
    if is_ordered { Ok(()) } else { Err(format!("rows out of order: {}", found_texts.join(" "))) }
}

/// Checks that a directory holds the numbers below `records` once, in order, and nothing staged.
///
/// # Errors
/// The difference.
pub fn check_exactly_once(dir: &Path, records: u64) -> Result<(), String> {
    compare(&(0..records).map(Row::new).collect::<Vec<_>>(), &read_files(dir))?;
    let staged = staged_files(dir);
    if staged.is_empty() { Ok(()) } else { Err(format!("still staged: {staged:?}")) }
}

/// The rows of the published files below a directory, oldest transaction first.
pub fn read_files(dir: &Path) -> Vec<Row> {
    let mut files = files_below(dir);
    files.retain(|file| !is_below(dir, file, |name| name.starts_with(['.', '_'])));
    files.sort_by_key(|file| (txn_of(file), file.clone()));
    files.iter().flat_map(|file| parse_rows(&fs::read(file).unwrap())).collect()
}

/// The files in the staging areas below a directory.
pub fn staged_files(dir: &Path) -> Vec<PathBuf> {
    let mut files = files_below(dir);
    files.retain(|file| is_below(dir, file, |name| name.trim_start_matches('.') == "staged"));
    files
}

/// All files below a directory, which may be missing.
pub fn files_below(dir: &Path) -> Vec<PathBuf> {
    let paths = fs::read_dir(dir).into_iter().flatten().map(|entry| entry.unwrap().path());
    paths.flat_map(|path| if path.is_dir() { files_below(&path) } else { vec![path] }).collect()
}

/// The transaction whose id is part of a file's name.
pub fn txn_of(file: &Path) -> Option<TxnId> {
    let name = file.file_name()?.to_str()?;
    (0..name.len()).find_map(|start| name.get(start..start + TXN_ID_CHARS)?.parse().ok())
}

/// Parses JSON Lines.
pub fn parse_rows(bytes: &[u8]) -> Vec<Row> {
    serde_json::Deserializer::from_slice(bytes).into_iter().map(Result::unwrap).collect()
}

fn is_below(dir: &Path, file: &Path, has_name: impl Fn(&str) -> bool) -> bool {
    file.strip_prefix(dir).unwrap().iter().any(|name| has_name(&name.to_string_lossy()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_kind_of_difference_is_named() {
        let check =
            |found: &[u64]| compare(&[0, 1, 2].map(Row::new), &Vec::from_iter(found.iter().map(|n| Row::new(*n))));
        assert_eq!(check(&[1, 0, 2]), Ok(()));
        assert_eq!(check(&[0, 2]).unwrap_err(), "lost rows: 1=1");
        assert_eq!(check(&[0, 1, 1, 2, 3]).unwrap_err(), "duplicated rows: 1=1; unexpected rows: 3=1");
        assert_eq!(check(&[2, 1, 0]).unwrap_err(), "rows out of order: 2=1 1=1 0=1");
        assert!(compare(&[Row::new(0)], &[Row { n: 0, value: 2.0 }]).is_err());
    }

    #[test]
    fn files_are_read_in_commit_order_and_staged_ones_are_reported() {
        let dir = tempfile::tempdir().unwrap();
        for (name, n) in [("b", 0), ("a", 2)] {
            let file = dir.path().join(format!("{name}-0190f2c4-7a61-7000-8000-{n:012x}.jsonl"));
            fs::write(file, serde_json::to_vec(&Row::new(n)).unwrap()).unwrap();
        }
        assert_eq!(read_files(dir.path()), [0, 2].map(Row::new));
        fs::write(dir.path().join("c"), serde_json::to_vec(&Row::new(1)).unwrap()).unwrap();
        assert_eq!(check_exactly_once(dir.path(), 3), Ok(()));
        fs::create_dir_all(dir.path().join(".staged/client")).unwrap();
        fs::write(dir.path().join(".staged/client/file"), "").unwrap();
        assert!(check_exactly_once(dir.path(), 3).unwrap_err().contains("still staged"));
    }
}
