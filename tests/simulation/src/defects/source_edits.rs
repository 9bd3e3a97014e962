//! Reads `defects.toml`, and applies its deliberate bugs to the product's source text.
//!
//! Each defect is one or more find-and-replace edits. The replacement is guarded by a runtime switch, so that a single
//! build contains all defects and activates one at a time.

use std::{collections::BTreeMap, ops::Range};

use serde::Deserialize;
use thiserror::Error;

/// One entry of `defects.toml`: a deliberate bug, and the tests that must find it.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Defect {
    /// The name in reports and on the command line.
    pub name: String,
    /// A description of the incorrect behaviour.
    pub breaks: String,
    /// A random seed with which the simulation finds it, or `None` if the simulation is not expected to.
    pub seed: Option<u64>,
    /// Whether model checking must find it.
    #[serde(default)]
    pub model_checking: bool,
    /// The test that must fail while it is active.
    pub caught_by: Option<Test>,
    /// The source edits that introduce it.
    #[serde(rename = "change")]
    pub changes: Vec<Change>,
}

/// A test of the workspace.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Test {
    /// For an integration test, the name of its target. For a unit test, the path of its crate's root file, relative to
    /// the workspace root.
    pub target: String,
    /// The test's full name within that target.
    pub name: String,
}

impl Test {
    /// For a unit test, returns the package's directory and the crate's root file within it.
    pub fn unit_test_crate(&self) -> Option<(&str, &str)> {
        let (package, _) = self.target.split_once("/src/")?;
        Some((package, self.target.get(package.len() + 1..)?))
    }

    /// Returns the name of the test's target in the edited copy of the workspace. There, a package's unit tests have a
    /// named target too, so that Cargo can build them without the unit tests of all other packages.
    pub fn target_in_copy(&self) -> String {
        self.unit_test_crate()
            .map_or_else(|| self.target.clone(), |(package, _)| format!("{}_units", package.replace('/', "_")))
    }
}

/// One find-and-replace edit.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Change {
    /// The file, relative to the workspace root. It must be in a package's `src/`, not in its integration tests.
    pub file: String,
    /// The text to replace, which must occur exactly once. Any run of whitespace matches any other.
    pub find: String,
    /// The replacement. `FOUND` expands to the matched text, and `SEEDED` to a check of whether the defect is active.
    pub put: String,
}

/// An edit that no longer matches the source.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
#[error("{defect}: {file} {problem}: `{find}`; bring its entry in tests/simulation/defects.toml up to date")]
pub struct EditError {
    /// The defect's name.
    pub defect: String,
    /// The file to edit.
    pub file: String,
    /// The text to find.
    pub find: String,
    /// Why the edit cannot be applied.
    pub problem: String,
}

/// Returns the entries of `defects.toml`, in order.
///
/// # Panics
/// The file is malformed.
pub fn listed_defects() -> Vec<Defect> {
    #[derive(Deserialize)]
    #[serde(deny_unknown_fields)]
    struct List {
        defect: Vec<Defect>,
    }
    let list: List =
        toml::from_str(include_str!("../../defects.toml")).unwrap_or_else(|error| panic!("defects.toml: {error}"));
    list.defect
}

/// Applies the defects' edits to `sources`, which maps paths relative to the workspace root to file contents. A defect
/// is active while `crate::seeded::is_on` returns true for its index in `defects`.
///
/// # Errors
/// Lists every edit whose text does not occur exactly once, or that overlaps another. `sources` is then unchanged.
pub fn apply_defects(defects: &[Defect], sources: &mut BTreeMap<String, String>) -> Result<(), Vec<EditError>> {
    let mut edits_by_file: BTreeMap<&str, Vec<Edit<'_>>> = BTreeMap::new();
    let mut errors = Vec::new();
    // First, locate the text of every edit.
    for (defect_index, defect) in defects.iter().enumerate() {
        for change in &defect.changes {
            let source = sources.get(&change.file).map(String::as_str);
            match locate(source, change) {
                Ok(range) => {
                    edits_by_file.entry(&change.file).or_default().push(Edit { range, defect_index, defect, change });
                }
                Err(problem) => errors.push(edit_error(defect, change, problem)),
            }
        }
    }
    // Second, check that no two edits of a file overlap.
    for edits in edits_by_file.values_mut() {
        edits.sort_by_key(|edit| edit.range.start);
        for (earlier, later) in edits.iter().zip(edits.iter().skip(1)) {
            if later.range.start < earlier.range.end {
                // The message means that this edit's text overlaps that of the earlier defect.
                let problem = format!("has it where {} sits", earlier.defect.name);
                errors.push(edit_error(later.defect, later.change, problem));
            }
        }
    }
    if !errors.is_empty() {
        return Err(errors);
    }
    // All edits are valid, so apply them.
    for (file, edits) in edits_by_file {
        let Some(source) = sources.get_mut(file) else { continue };
        // Edit from the end, so that the earlier ranges stay valid.
        for edit in edits.iter().rev() {
            let replacement = edit.replacement(&source[edit.range.clone()]);
            source.replace_range(edit.range.clone(), &replacement);
        }
    }
    Ok(())
}

/// A change whose text has been located in its file.
struct Edit<'a> {
    range: Range<usize>,
    defect_index: usize,
    defect: &'a Defect,
    change: &'a Change,
}

impl Edit<'_> {
    fn replacement(&self, found: &str) -> String {
        let is_active = format!("crate::seeded::is_on({})", self.defect_index);
        self.change.put.replace("FOUND", found).replace("SEEDED", &is_active)
    }
}

fn edit_error(defect: &Defect, change: &Change, problem: String) -> EditError {
    EditError { defect: defect.name.clone(), file: change.file.clone(), find: change.find.clone(), problem }
}

/// Returns the byte range of the only match of `change.find`. `source` is `None` if the file does not exist.
fn locate(source: Option<&str>, change: &Change) -> Result<Range<usize>, String> {
    let Some(source) = source else { return Err("is not there".to_owned()) };
    match find_matches(source, &change.find).as_slice() {
        [] => Err("does not have it".to_owned()),
        [only] => Ok(only.clone()),
        matches => Err(format!("has it {} times", matches.len())),
    }
}

/// Returns the byte ranges at which `text` contains the words of `pattern`, separated by any whitespace.
fn find_matches(text: &str, pattern: &str) -> Vec<Range<usize>> {
    let words: Vec<_> = pattern.split_whitespace().collect();
    let Some(first_word) = words.first() else { return Vec::new() };
    let mut matches = Vec::new();
    for (start, _) in text.match_indices(first_word) {
        if let Some(rest) = strip_words(&text[start..], &words) {
            matches.push(start..text.len() - rest.len());
        }
    }
    matches
}

/// Returns the rest of `text` if it begins with `words`, separated by whitespace.
fn strip_words<'a>(mut text: &'a str, words: &[&str]) -> Option<&'a str> {
    for (index, word) in words.iter().enumerate() {
        let trimmed = text.trim_start();
        let has_separator = trimmed.len() < text.len();
        if index > 0 && !has_separator {
            return None;
        }
        text = trimmed.strip_prefix(word)?;
    }
    Some(text)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Builds a defect that replaces `find` with `put` in the file `a.rs`.
    fn defect(name: &str, find: &str, put: &str) -> Defect {
        let change = Change { file: "a.rs".to_owned(), find: find.to_owned(), put: put.to_owned() };
        Defect {
            name: name.to_owned(),
            breaks: String::new(),
            seed: Some(1),
            model_checking: false,
            caught_by: None,
            changes: vec![change],
        }
    }

    /// Applies the defects to a file `a.rs` that contains `text`. Returns the edited text, or the problem of each
    /// error.
    fn apply(text: &str, defects: &[Defect]) -> Result<String, Vec<String>> {
        let mut sources = BTreeMap::from([("a.rs".to_owned(), text.to_owned())]);
        let result = apply_defects(defects, &mut sources);
        let text = sources.remove("a.rs").unwrap();
        result.map(|()| text).map_err(|errors| errors.iter().map(|error| error.problem.clone()).collect())
    }

    #[test]
    fn every_listed_defect_has_a_seed_or_a_test() {
        let untested =
            listed_defects().into_iter().filter(|defect| defect.seed.is_none() && defect.caught_by.is_none());
        assert_eq!(untested.map(|defect| defect.name).collect::<Vec<_>>(), Vec::<String>::new());
    }

    #[test]
    fn two_defects_in_one_statement_get_separate_switches() {
        // `FOUND` expands to the matched text. `SEEDED` expands to `is_on(0)` for A, and to `is_on(1)` for B.
        let defects = [defect("A", "b()", "!SEEDED && FOUND"), defect("B", "if a() &&", "if SEEDED || a() &&")];
        let text = apply("if a() && b() { c(); }", &defects).unwrap();
        assert_eq!(text, "if crate::seeded::is_on(1) || a() && !crate::seeded::is_on(0) && b() { c(); }");
    }

    #[test]
    fn whitespace_matches_any_whitespace_but_not_its_absence() {
        let defects = [defect("A", "a();\nb();", "FOUND c();")];
        assert_eq!(apply("{\n    a();\n\n    b();\n}", &defects).unwrap(), "{\n    a();\n\n    b(); c();\n}");
        // The pattern has whitespace between the calls and this text has none, so the file "does not have it".
        assert_eq!(apply("a();b();", &defects), Err(vec!["does not have it".to_owned()]));
    }

    #[test]
    fn ambiguous_or_missing_text_is_rejected() {
        assert_eq!(apply("a(); a();", &[defect("A", "a();", "")]), Err(vec!["has it 2 times".to_owned()]));
        let both = [defect("A", "b();", ""), defect("B", "c();", "")];
        assert_eq!(
            apply("a();", &both),
            Err(vec!["does not have it".to_owned(); 2]),
            "all errors are reported together"
        );
        // A pattern of only whitespace matches nothing.
        assert_eq!(apply("a();", &[defect("A", " ", "")]), Err(vec!["does not have it".to_owned()]));
    }

    #[test]
    fn missing_file_is_rejected_with_a_remedy() {
        let errors = apply_defects(&[defect("A", "b();", "")], &mut BTreeMap::new()).unwrap_err();
        assert_eq!(
            errors[0].to_string(),
            "A: a.rs is not there: `b();`; bring its entry in tests/simulation/defects.toml up to date"
        );
    }

    #[test]
    fn overlapping_edits_are_rejected() {
        // Both patterns cover `b()`. The error for B says that its text overlaps that of A.
        let defects = [defect("A", "a() + b()", ""), defect("B", "b() + c()", "")];
        assert_eq!(apply("a() + b() + c()", &defects), Err(vec!["has it where A sits".to_owned()]));
    }
}
