//! Tells data files from stray ones by their names. No I/O.

use serde::{Deserialize, Serialize};

const NOT_DATA: [&str; 37] = [
    "md", "markdown", "rst", "pdf", "htm", "html", "doc", "docx", "png", "jpg", "jpeg", "gif", "svg", "xml", "yaml",
    "yml", "toml", "ini", "sh", "py", "r", "sql", "ipynb", "crc", "md5", "sha1", "sha256", "sig", "asc", "done", "xls",
    "xlsx", "ods", "bak", "orig", "old", "swp",
];
const DOCUMENTS: [&str; 7] = ["readme", "license", "licence", "notice", "changelog", "copying", "manifest"];
/// With the extension `.json`, these describe a data set.
const DESCRIPTIONS: [&str; 6] = ["metadata", "dataset-metadata", "dataset_info", "datapackage", "schema", "manifest"];

/// The format that a file's name declares. Of equally common ones, a folder takes the last.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Kind {
    Json,
    Parquet,
    Csv,
}

fn parts(name: &str) -> Vec<String> {
    name.rsplit('/').next().unwrap_or(name).split('.').map(str::to_lowercase).collect()
}

impl Kind {
    /// Also for names such as `a.csv.gz` and `a.jsonl.1`.
    pub(crate) fn of(name: &str) -> Option<Self> {
        parts(name).iter().skip(1).rev().find_map(|part| match part.as_str() {
            "csv" | "tsv" => Some(Self::Csv),
            "json" | "jsonl" | "ndjson" => Some(Self::Json),
            "parquet" => Some(Self::Parquet),
            _ => None,
        })
    }

    /// The format of a folder. It keeps its earlier one, unless only files of another are left. A `.json` file does not
    /// change it, since that may only describe the data.
    pub(crate) fn of_folder<'a>(names: impl Iterator<Item = &'a str> + Clone, earlier: Option<Self>) -> Option<Self> {
        let data = names.filter(|name| !is_stray(name));
        let count = |kind| data.clone().filter(|name| Self::of(name) == Some(kind)).count();
        let most = [Self::Json, Self::Parquet, Self::Csv].map(|kind| (count(kind), kind)).into_iter().max();
        let most = most.filter(|(count, _)| *count > 0).map(|(_, kind)| kind);
        let has_records =
            || data.clone().any(|name| Self::of(name).is_some() && !name.to_lowercase().ends_with(".json"));
        if earlier.is_some_and(|earlier| count(earlier) > 0 || !has_records()) { earlier } else { most }
    }

    /// Whether the first lines of a file with an unknown extension have this format.
    pub(crate) fn fits(self, lines: &[Vec<u8>]) -> bool {
        let count = |line: &[u8], delimiter: u8| line.iter().filter(|byte| **byte == delimiter).count();
        match (self, lines) {
            (Self::Json, [first, ..]) => first.trim_ascii_start().starts_with(b"{") || first.starts_with(b"["),
            (Self::Csv, [first, second, ..]) => {
                b",;\t|".iter().any(|byte| count(first, *byte) > 0 && count(second, *byte) >= count(first, *byte))
            }
            _ => false,
        }
    }
}

/// Whether a name is that of a document, a description, a script, a checksum or a backup.
pub(crate) fn is_stray(name: &str) -> bool {
    let parts = parts(name);
    let is_document = parts.first().is_some_and(|stem| DOCUMENTS.contains(&stem.as_str())) && Kind::of(name).is_none();
    let is_description = matches!(&parts[..], [stem, json] if json == "json" && DESCRIPTIONS.contains(&stem.as_str()));
    is_document
        || is_description
        || name.ends_with('~')
        || parts.iter().skip(1).last().is_some_and(|extension| NOT_DATA.contains(&extension.as_str()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn documents_and_checksums_are_stray_and_logs_are_not() {
        for name in ["README", "a/Readme.txt", "notes.md", "orders.csv.sha256", "a.csv.bak", "a.csv~", "a.xlsx"] {
            assert!(is_stray(name), "{name}");
        }
        for name in ["readme.csv", "orders.txt", "app.log.1", "md", "a.md/part-0"] {
            assert!(!is_stray(name), "{name}");
        }
    }

    #[test]
    fn a_folder_keeps_its_format_beside_a_description() {
        let of = |names: &[&'static str], earlier| Kind::of_folder(names.iter().copied(), earlier);
        assert_eq!(of(&["about.json", "orders.csv.gz"], None), Some(Kind::Csv));
        assert_eq!(of(&["about.json"], Some(Kind::Csv)), Some(Kind::Csv));
        assert_eq!(of(&["orders.jsonl"], Some(Kind::Csv)), Some(Kind::Json));
        assert_eq!(of(&["app.log", "a.csv.md5"], None), None);
    }
}
