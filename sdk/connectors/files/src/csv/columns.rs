//! Matches the header's names to the names that the job expects. The `Shape` describes the row type. A `Map`, or a
//! `Buffered` type such as an enum or a flattened struct, does not list its fields, and so may read any named column.

use std::collections::{BTreeSet, HashMap};

use ratified_protocol::beginning;

use super::{settings::Settings, shape::Shape};
use crate::records::text_columns::Spelling;

const MAX_QUOTED_BYTES: usize = 200;
const MAX_LISTED_COLUMNS: usize = 30;
/// Shorter names, such as `id` and `ip`, resemble each other by chance.
const MIN_SIMILAR_CHARS: usize = 4;

#[derive(Debug, Clone)]
pub(crate) struct Column {
    /// The name in the file.
    pub(super) name: String,
    /// The name given to serde; `None` for an ignored column.
    pub(super) field: Option<String>,
    /// Whether the row type or `require_columns` lists the field.
    pub(super) is_listed: bool,
    pub(super) spelling: Spelling, // Whether a cell such as `1.10` stays text or becomes the number 1.1.
}

impl Column {
    /// Whether such a cell stops the job, because the sink stores text but a transform may expect a number.
    pub(super) fn is_undecided(&self) -> bool {
        self.spelling == Spelling::Undecided
    }
}

/// Why no row below a header can be read.
#[derive(Debug)]
pub(crate) enum Mismatch {
    Missing(String),
    /// The cause and the remedy.
    Ambiguous(String),
}

/// The names of the row type's fields and of `require_columns`.
pub(super) struct Expected<'a> {
    settings: &'a Settings,
    shape: &'a Shape,
    /// Each expected name with its normalized form.
    names: Vec<(&'a str, String)>,
}

impl<'a> Expected<'a> {
    pub(super) fn new(settings: &'a Settings, shape: &'a Shape) -> Self {
        let mut seen = BTreeSet::new();
        let names = shape.fields().iter().chain(&settings.required).map(String::as_str);
        let names = names.filter(|name| seen.insert(*name)).map(|name| (name, normalize(name))).collect();
        Self { settings, shape, names }
    }

    pub(super) fn count(&self) -> usize {
        self.names.len()
    }

    pub(super) fn contains(&self, name: &str) -> bool {
        self.names.iter().any(|(expected, _)| *expected == name)
    }

    pub(super) fn matches(&self, cells: &[String]) -> usize {
        cells.iter().filter(|cell| self.spellings(self.renamed(cell)).next().is_some()).count()
    }

    fn spellings(&self, name: &str) -> impl Iterator<Item = &'a str> {
        let name = normalize(name);
        self.names.iter().filter(move |(_, normal)| *normal == name).map(|(expected, _)| *expected)
    }

    fn renamed<'n>(&'n self, name: &'n str) -> &'n str {
        self.settings.renamed.iter().find(|(from, _)| from.trim() == name.trim()).map_or(name, |(_, to)| to)
    }

    /// Whether a file's column would be read as the same field as this name.
    pub(super) fn is_same(&self, column: &str, name: &str) -> bool {
        let column = self.renamed(column);
        let name = self.renamed(name);
        column == name || self.spellings(column).any(|field| self.spellings(name).any(|other| other == field))
    }

    /// Gives each column of a header its field.
    pub(super) fn bind(&self, header: &[String]) -> Result<Vec<Column>, Mismatch> {
        let is_used = |name: &str| !self.settings.ignored.iter().any(|ignored| ignored.trim() == name.trim());
        let exact: BTreeSet<&str> = header.iter().filter(|name| is_used(name)).map(|name| self.renamed(name)).collect();
        let mut columns = Vec::with_capacity(header.len());
        for name in header {
            let field = is_used(name).then(|| self.field_for(self.renamed(name), &exact)).transpose()?;
            let wanted = normalize(field.as_deref().unwrap_or_default());
            let spelling = self.settings.text_columns.spelling(|column| normalize(column) == wanted);
            let is_listed = field.as_deref().is_some_and(|field| self.contains(field));
            columns.push(Column { name: name.clone(), field, is_listed, spelling });
        }
        self.check_duplicates(&columns)?;
        self.check_absent(header, &columns)?;
        Ok(columns)
    }

    /// An exact match always wins over another spelling.
    fn field_for(&self, name: &str, exact: &BTreeSet<&str>) -> Result<String, Mismatch> {
        let mut spellings: Vec<_> = self.spellings(name).collect();
        if spellings.iter().any(|spelling| exact.contains(spelling)) {
            return Ok(name.to_owned());
        }
        if spellings.iter().any(|spelling| self.shape.has_field(spelling)) {
            spellings.retain(|spelling| self.shape.has_field(spelling));
        }
        match spellings[..] {
            [] => Ok(name.to_owned()),
            [field] => Ok(field.to_owned()),
            [one, other, ..] => Err(Mismatch::Ambiguous(format!(
                "column {} could be {one:?} or {other:?}; choose one with rename_column",
                quote(name)
            ))),
        }
    }

    fn check_duplicates(&self, columns: &[Column]) -> Result<(), Mismatch> {
        let mut seen = HashMap::new();
        for (number, column) in (1..).zip(columns) {
            let Some(field) = column.field.as_deref() else { continue };
            let is_read = self.shape.has_field(field)
                || (matches!(self.shape, Shape::Map | Shape::Buffered) && !field.is_empty());
            if is_read && let Some(first) = seen.insert(field, number) {
                return Err(Mismatch::Ambiguous(format!(
                    "columns {first} and {number} both match {}; rename one, or set ignore_column",
                    quote(field)
                )));
            }
        }
        Ok(())
    }

    /// An absent optional field would silently be null in every row, so a column that resembles it is an error.
    fn check_absent(&self, header: &[String], columns: &[Column]) -> Result<(), Mismatch> {
        let fields = || columns.iter().filter_map(|column| column.field.as_deref());
        let present: BTreeSet<String> = fields().map(normalize).collect();
        let absent: Vec<_> = self.names.iter().filter(|(_, normal)| !present.contains(normal)).collect();
        for (field, normal) in &absent {
            let is_required = self.settings.required.iter().any(|required| required == field);
            if (is_required && !header.iter().any(|name| name == field)) || absent.len() == self.names.len() {
                return Err(Mismatch::Missing((*field).to_owned()));
            }
            for unused in fields().filter(|name| !self.contains(name)) {
                let why = if unused.contains(char::REPLACEMENT_CHARACTER) && !field.is_ascii() {
                    "is not UTF-8; convert the file to UTF-8"
                } else if resembles(unused, normal) {
                    "resembles it; fix the header, or set rename_column or ignore_column"
                } else {
                    continue;
                };
                return Err(Mismatch::Ambiguous(format!("there is no column {field:?}, and {} {why}", quote(unused))));
            }
        }
        Ok(())
    }
}

fn is_separator(c: char) -> bool {
    c.is_whitespace() || matches!(c, '_' | '-' | '\u{200b}'..='\u{200f}' | '\u{feff}')
}

fn normalize(name: &str) -> String {
    name.chars().filter(|c| !is_separator(*c)).flat_map(char::to_lowercase).collect()
}

/// Whether a column is the normalized field name with punctuation, a unit in brackets, or one typing error.
fn resembles(column: &str, field: &str) -> bool {
    let letters = |name: &str| name.chars().filter(|c| c.is_alphanumeric()).collect::<Vec<_>>();
    let stem = column.split(['(', '[']).find(|part| !part.is_empty()).unwrap_or_default();
    let column = letters(&normalize(stem));
    let field = letters(field);
    // Compare only what lies between the common start and the common end.
    let start = column.iter().zip(&field).take_while(|(a, b)| a == b).count();
    let column_rest = column.split_at(start).1;
    let field_rest = field.split_at(start).1;
    let end = column_rest.iter().rev().zip(field_rest.iter().rev()).take_while(|(a, b)| a == b).count();
    match (column_rest.split_at(column_rest.len() - end).0, field_rest.split_at(field_rest.len() - end).0) {
        ([], []) => !field.is_empty(),
        _ if field.len() < MIN_SIMILAR_CHARS => false,
        // `address2` is not a misspelt `address1`, nor `rate` a misspelt `date`.
        ([c], []) | ([], [c]) => !c.is_numeric(),
        ([a], [b]) => start > 0 && !(a.is_numeric() && b.is_numeric()),
        ([a, b], [c, d]) => a == d && b == c && !a.is_numeric(),
        _ => false,
    }
}

pub(super) fn quote(text: &str) -> String {
    let start = beginning(text, MAX_QUOTED_BYTES);
    format!("{start:?}{}", if start.len() < text.len() { "..." } else { "" })
}

pub(super) fn list<'n>(mut names: impl Iterator<Item = &'n String>) -> String {
    let mut listed: Vec<_> = names.by_ref().take(MAX_LISTED_COLUMNS).map(|name| quote(name)).collect();
    if names.next().is_some() {
        listed.push("...".to_owned());
    }
    if listed.is_empty() { "none".to_owned() } else { listed.join(", ") }
}
