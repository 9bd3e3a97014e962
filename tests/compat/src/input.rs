//! The input of a scenario, and the output that each job must derive from it.

use std::{
    fs,
    path::{Path, PathBuf},
};

use serde_json::json;

use crate::job::{Job, files, lines};

const EARTHQUAKES: &str = include_str!("../../../examples/data/earthquakes.csv");
/// The rows that named jobs turn into dead letters. Every transaction has at least one.
pub(crate) const REJECTED: &str = "rejected.txt";
/// A directory position holds 128 finished files. With more, the first one is listed only in the index.
const BLANK_FILES: usize = 130;

/// Writes up to `rows` rows of the earthquake data, with and without the header.
pub(crate) fn write(dir: &Path, rows: usize) {
    let lines: Vec<_> = EARTHQUAKES.split_inclusive('\n').take(rows.saturating_add(1)).collect();
    fs::write(dir.join("input.csv"), lines.concat()).unwrap();
    fs::write(dir.join("input.txt"), lines[1..].concat()).unwrap();
    fs::write(dir.join(REJECTED), lines[3..].iter().step_by(5).copied().collect::<String>()).unwrap();
}

/// Writes the rows again as a directory of small files, so that transactions end inside a file.
pub(crate) fn write_inbox(dir: &Path) {
    let inbox = dir.join("inbox");
    fs::create_dir(&inbox).unwrap();
    for (number, rows) in rows(dir).chunks(4).enumerate() {
        fs::write(inbox.join(format!("{number:05}-rows")), rows.join("\n") + "\n").unwrap();
    }
    for number in 0..BLANK_FILES {
        fs::write(inbox.join(format!("00000-spacer-{number:03}")), "\n").unwrap();
    }
}

/// Writes the rows as one indented JSON array, and again as a directory of arrays.
pub(crate) fn write_arrays(dir: &Path) {
    let objects: Vec<_> = rows(dir).iter().map(|row| json!({"line": row})).collect();
    fs::write(dir.join("array.json"), serde_json::to_vec_pretty(&objects).unwrap()).unwrap();
    fs::create_dir(dir.join("arrays")).unwrap();
    for (number, objects) in objects.chunks(4).enumerate() {
        fs::write(dir.join(format!("arrays/{number:05}.json")), serde_json::to_vec_pretty(objects).unwrap()).unwrap();
    }
}

/// Writes the rows as JSON objects that share one line.
pub(crate) fn write_joined(dir: &Path) {
    let objects: String = rows(dir).iter().map(|row| json!({"line": row}).to_string()).collect();
    fs::write(dir.join("joined.json"), objects + "\n").unwrap();
}

/// Whether the files with rows are enough to fill further pages of the directory index.
pub(crate) fn inbox_fills_pages(dir: &Path) -> bool {
    files(&dir.join("inbox")).len() > 2 * BLANK_FILES
}

pub(crate) fn last_in_inbox(dir: &Path) -> PathBuf {
    files(&dir.join("inbox")).pop().unwrap()
}

pub(crate) fn rows(dir: &Path) -> Vec<String> {
    lines(&fs::read_to_string(dir.join("input.txt")).unwrap())
}

/// The rows that a job must publish, and those that must become dead letters.
pub(crate) fn expected(dir: &Path, job: &Job) -> (Vec<String>, Vec<String>) {
    if !job.has_dead_letters() {
        return (rows(dir), Vec::new());
    }
    let rejected = lines(&fs::read_to_string(dir.join(REJECTED)).unwrap());
    let mut accepted = rows(dir);
    accepted.retain(|row| job.kind() == "redrive" || job.step == "rejected" || !rejected.contains(row));
    match job.kind() {
        "replayed" => return ([&accepted[..], &accepted].concat(), [&rejected[..], &rejected].concat()),
        "timer" => accepted.push(format!("{} rows", accepted.len())),
        "forgotten-deletes" => accepted.push("deleted".to_owned()),
        _ => {}
    }
    if job.kind().ends_with("-state") || job.kind() == "hold" {
        let previous = [""].into_iter().chain(accepted.iter().map(String::as_str));
        let numbered = (1..).zip(previous).zip(&accepted);
        return (numbered.map(|((number, previous), row)| format!("{number}|{previous}|{row}")).collect(), rejected);
    }
    (accepted, rejected)
}
