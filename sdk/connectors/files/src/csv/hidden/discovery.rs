//! Discovers which field reads each column of a row. No I/O.
//!
//! A type names a required field when it is missing. Any other field is found by offering its name twice: the type then
//! reports an error that it does not report for an unknown name.
//!
//! A type reaches its flattened fields only after its own, and a variant's fields only after the tag. The search
//! therefore starts with an empty row, and repeats each time it has added the cells that the type requires.

use std::{borrow::Cow, collections::BTreeSet};

use super::{
    super::{
        columns::{Column, Scalar, normalize},
        values::{Filler, PartialRow, Probe},
    },
    spellings,
    trace::{self, Event},
};

/// No field has this name.
const UNKNOWN_NAME: &str = "\0";

/// How to read the rows of one variant, or all rows if the type has no tag.
#[derive(Debug)]
pub(super) struct Binding {
    /// The index and the value of each cell that selects a variant.
    pub(super) tags: Vec<(usize, String)>,
    pub(super) columns: Vec<Column>,
    /// The indexes of the columns that no field reads, until they are reported.
    pub(super) unused: Vec<usize>,
}

impl Binding {
    pub(super) fn applies_to(&self, cells: &[Cow<'_, str>]) -> bool {
        self.tags.iter().all(|(index, tag)| cells.get(*index).is_some_and(|cell| cell == tag))
    }
}

pub(super) fn bind(probe: Probe, header: &[Column], cells: &[Cow<'_, str>], decimal_comma: bool) -> Binding {
    let names = || header.iter().enumerate().filter_map(|(index, column)| Some((index, column.field.as_deref()?)));
    let mut search = Search {
        probe,
        cells,
        header_names: names().map(|(_, name)| name).collect(),
        unbound: names().map(|(index, name)| Unbound { index, name, spellings: spellings::of(name) }).collect(),
        row: PartialRow { decimal_comma, ..PartialRow::default() },
        binding: Binding { tags: Vec::new(), columns: header.to_vec(), unused: Vec::new() },
    };
    loop {
        let missing = search.missing_fields();
        search.bind_reachable(&missing);
        let width = search.row.cells.len();
        for field in missing {
            search.supply(field);
        }
        if search.row.cells.len() == width {
            break;
        }
    }
    // An untagged enum can read a single column as a plain value.
    if cells.len() > 1 && !search.reads_unknown_names() {
        search.binding.unused = search.unbound.iter().map(|column| column.index).collect();
    }
    search.binding
}

struct Unbound<'a> {
    index: usize,
    name: &'a str,
    spellings: Vec<String>,
}

struct Search<'a> {
    probe: Probe,
    cells: &'a [Cow<'a, str>],
    header_names: BTreeSet<&'a str>,
    unbound: Vec<Unbound<'a>>,
    /// The cells that the type has required so far.
    row: PartialRow<'a>,
    binding: Binding,
}

impl Search<'_> {
    fn errors(&self) -> Vec<Event> {
        trace::capture(|| (self.probe)(&self.row, None))
    }

    /// The errors for the partial row followed by two entries with this name.
    fn errors_with(&mut self, name: &str, filler: Filler) -> Vec<Event> {
        let column =
            Column { name: String::new(), field: Some(name.to_owned()), scalar: None, spelling: Default::default() };
        self.row.columns.extend([column.clone(), column]);
        let errors = trace::capture(|| (self.probe)(&self.row, Some(filler)));
        self.row.columns.truncate(self.row.cells.len());
        errors
    }

    fn missing_fields(&self) -> Vec<&'static str> {
        let missing = |event| if let Event::MissingField(field) = event { Some(field) } else { None };
        self.errors().into_iter().filter_map(missing).collect()
    }

    /// Whether the type has a flattened map, which takes all other columns.
    fn reads_unknown_names(&mut self) -> bool {
        self.errors_with(UNKNOWN_NAME, Filler::Bytes) != self.errors()
    }

    /// Binds each column whose field the type reaches with the partial row.
    fn bind_reachable(&mut self, missing: &[&str]) {
        let for_unknown = self.errors_with(UNKNOWN_NAME, Filler::Null);
        for column in std::mem::take(&mut self.unbound) {
            let required = missing.iter().copied().filter(|field| normalize(field) == normalize(column.name));
            let field = column.spellings.iter().map(String::as_str).chain(required).find(|field| {
                // A column with the exact name always wins.
                let is_taken = *field != column.name && self.header_names.contains(field);
                !is_taken && self.errors_with(field, Filler::Null) != for_unknown
            });
            match field {
                Some(field) => self.bind_column(column.index, field),
                None => self.unbound.push(column),
            }
        }
    }

    fn bind_column(&mut self, index: usize, field: &str) {
        let is_tag = self.errors_with(field, Filler::Null).iter().any(|event| expected(event) == "variant identifier");
        if is_tag && let Some(cell) = self.cells.get(index) {
            self.binding.tags.push((index, cell.to_string()));
        }
        let scalar = self.scalar_of(field);
        if let Some(column) = self.binding.columns.get_mut(index) {
            column.field = Some(field.to_owned());
            column.scalar = scalar;
        }
    }

    /// The field's type, if all variants that have the field agree on it.
    fn scalar_of(&mut self, field: &str) -> Option<Scalar> {
        let unrelated = self.errors();
        let errors = self.errors_with(field, Filler::Bytes);
        let mut scalars = errors.iter().filter(|event| !unrelated.contains(event)).map(|event| match expected(event) {
            "a boolean" => Some(Scalar::Bool),
            "i8" | "i16" | "i32" | "i64" | "isize" | "u8" | "u16" | "u32" | "u64" | "usize" => Some(Scalar::Integer),
            "f32" | "f64" => Some(Scalar::Float),
            _ => None,
        });
        let first = scalars.next()??;
        scalars.all(|other| other == Some(first)).then_some(first)
    }

    /// Adds the cell of a required field to the partial row.
    fn supply(&mut self, field: &str) {
        let is_field = |column: &Column| column.field.as_deref() == Some(field);
        if self.row.columns.iter().any(is_field) {
            return;
        }
        let Some((column, cell)) = self.binding.columns.iter().zip(self.cells).find(|(column, _)| is_field(column))
        else {
            return;
        };
        let index = self.row.cells.len();
        self.row.columns.push(column.clone());
        self.row.cells.push(cell.clone());

        // The field may need text where the cell looks like a number.
        let invalid_as_guessed = self.invalid_values();
        self.row.corrected.push(index);
        if self.invalid_values() >= invalid_as_guessed {
            self.row.corrected.pop();
        }
    }

    fn invalid_values(&self) -> usize {
        self.errors().iter().filter(|event| matches!(event, Event::Invalid(_))).count()
    }
}

/// What the type expected instead of an invalid value, in serde's words.
fn expected(event: &Event) -> &str {
    let Event::Invalid(why) = event else { return "" };
    why.rsplit_once(", expected ").map_or("", |(_, expected)| expected)
}
