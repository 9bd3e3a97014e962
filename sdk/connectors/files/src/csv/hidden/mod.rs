//! Matches columns to the fields of enums and flattened structs, whose names and types serde hides.
//!
//! 1. The first row of each enum variant is used to [discover](discovery) that variant's fields.
//! 2. Later rows with the same tags reuse the result.
//! 3. A column that no field reads is reported once, because its field may have a name that discovery cannot derive.

mod discovery;
mod spellings;
pub(super) mod trace;

use std::{
    borrow::Cow,
    collections::BTreeSet,
    path::Path,
    sync::{Arc, Mutex, PoisonError},
};

use ratified_runtime::author::escaped;

use self::discovery::Binding;
use super::{
    columns::{Column, Mismatch, list},
    settings::Settings,
    values::{Probe, RowError},
};

/// A variant with `#[serde(other)]` accepts any number of tags. Rows with further tags repeat the discovery.
const MAX_BINDINGS: usize = 256;

/// The unused columns that a source has reported, in any of its files or variants.
pub(super) type ReportedColumns = Arc<Mutex<BTreeSet<String>>>;

/// The fields discovered for one file.
#[derive(Debug)]
pub(super) struct HiddenFields {
    probe: Probe,
    /// Whether the header has a space after each delimiter, and nothing says whether to remove it.
    is_padded: bool,
    bindings: Vec<Binding>,
}

impl HiddenFields {
    pub(super) fn new(probe: Probe, is_padded: bool) -> Self {
        Self { probe, is_padded, bindings: Vec::new() }
    }

    /// The columns to read this row with, or `None` if the row needs [`Self::read`].
    pub(super) fn columns_for(&self, cells: &[Cow<'_, str>]) -> Option<&[Column]> {
        let binding = self.bindings.iter().find(|binding| binding.applies_to(cells))?;
        let drops_value = binding.unused.iter().any(|index| has_value(cells, *index));
        (!drops_value).then_some(&binding.columns)
    }

    /// Converts a row, after discovering its fields if necessary.
    pub(super) fn read<T>(
        &mut self,
        path: &Path,
        settings: &Settings,
        header: &[Column],
        cells: &[Cow<'_, str>],
        convert: impl Fn(&[Column], &[Cow<'_, str>]) -> Result<T, RowError>,
    ) -> Result<T, RowError> {
        if let Some(binding) = self.bindings.iter_mut().find(|binding| binding.applies_to(cells)) {
            report_unused(path, &settings.reported, binding, cells);
            return convert(&binding.columns, cells);
        }
        let mut binding = discovery::bind(self.probe, header, cells, settings.decimal_comma);
        if self.is_padded && binding.columns.iter().zip(header).skip(1).any(|(bound, given)| bound.field != given.field)
        {
            let why = "a space follows each delimiter; set trim(true) to remove it from the values, or trim(false) to \
                keep it";
            return Err(RowError::Header(Mismatch::Ambiguous(why.to_owned())));
        }
        // An invalid row can end the discovery early, so its result is not kept.
        let value = convert(&binding.columns, cells)?;
        report_unused(path, &settings.reported, &mut binding, cells);
        if self.bindings.len() < MAX_BINDINGS {
            self.bindings.push(binding);
        }
        Ok(value)
    }
}

fn has_value(cells: &[Cow<'_, str>], index: usize) -> bool {
    cells.get(index).is_some_and(|cell| !cell.is_empty())
}

fn report_unused(path: &Path, reported: &ReportedColumns, binding: &mut Binding, cells: &[Cow<'_, str>]) {
    // A variant normally leaves the columns of other variants empty.
    let is_variant = !binding.tags.is_empty();
    let due = binding.unused.extract_if(.., |index| !is_variant || has_value(cells, *index));
    let mut names: Vec<_> = due.filter_map(|index| binding.columns.get(index)).map(|column| &column.name).collect();
    names.retain(|name| reported.lock().unwrap_or_else(PoisonError::into_inner).insert((*name).clone()));
    if !names.is_empty() {
        tracing::warn!(
            path = %escaped(path.display()),
            variant = binding.tags.last().map(|(_, tag)| tag.as_str()),
            columns = %list(names.into_iter()),
            "no field of the row's struct or variant reads these columns; if one should, set rename_column"
        );
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use serde::{Deserialize, de::DeserializeOwned};

    use super::{super::values::probe, *};

    #[derive(Deserialize)]
    struct Flat<T> {
        #[serde(rename = "n")]
        _n: Option<u8>,
        #[serde(flatten)]
        _rest: T,
    }

    #[derive(Deserialize)]
    #[serde(tag = "kind")]
    enum Tagged {
        Ping,
    }

    fn reported<T: DeserializeOwned>(rows: &[&str]) -> Vec<String> {
        let header = ["Kind", "N", "Note"].map(|name| Column {
            name: name.into(),
            field: Some(name.into()),
            scalar: None,
            spelling: Default::default(),
        });
        let settings = Settings::default();
        let mut fields = HiddenFields::new(probe::<T>, false);
        for row in rows {
            let cells: Vec<_> = row.split(',').map(Cow::from).collect();
            if fields.columns_for(&cells).is_none() {
                fields.read(Path::new("in.csv"), &settings, &header, &cells, |_, _| Ok(())).unwrap();
            }
        }
        settings.reported.lock().unwrap().iter().cloned().collect()
    }

    #[test]
    fn unused_columns_are_reported_at_the_first_row_unless_a_map_takes_them() {
        assert_eq!(reported::<Flat<()>>(&["Ping,1,"]), ["Kind", "Note"]);
        assert!(reported::<Flat<BTreeMap<String, serde_json::Value>>>(&["Ping,1,x"]).is_empty());
    }

    #[test]
    fn a_variant_reports_a_column_when_it_first_drops_a_value() {
        assert!(reported::<Flat<Tagged>>(&["Ping,1,"]).is_empty());
        assert_eq!(reported::<Flat<Tagged>>(&["Ping,1,", "Ping,1,x"]), ["Note"]);
    }
}
