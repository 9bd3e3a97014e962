//! The output's columns, and how flags and new input change them.

use anyhow::{Context as _, Result, anyhow, bail, ensure};
use ratified::author::Version;
use serde::{Deserialize, Serialize};

use super::{
    survey::{Findings, Found},
    types::ColumnType,
    values::Values,
};

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Column {
    pub(super) name: String,
    #[serde(rename = "type")]
    pub(super) kind: ColumnType,
    /// Whether `--column-type` set the type. Such a column also converts values like `007`, and only a flag widens it.
    pub(super) is_declared: bool,
    /// Whether any value was written with a trailing zero, as in `1.10`.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(super) is_padded: bool,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Schema {
    version: Version<1>,
    pub(super) is_inferred: bool,
    pub(super) columns: Vec<Column>,
}

/// The type options of the command line.
#[derive(Debug, Clone)]
pub(super) struct Flags {
    infers_types: bool,
    declared: Vec<Column>,
}

impl Flags {
    pub(super) fn parse(infers_types: bool, column_types: &[String]) -> Result<Self> {
        let mut declared = Vec::<Column>::new();
        for flag in column_types {
            let (name, kind) =
                flag.rsplit_once('=').with_context(|| format!("--column-type {flag:?} is not NAME=TYPE"))?;
            let kind = kind.parse().map_err(|why| anyhow!("column {name:?}: {why}"))?;
            ensure!(
                declared.iter().all(|other| other.name != name),
                "a column is declared twice; remove one --column-type"
            );
            declared.push(Column { name: name.to_owned(), kind, is_declared: true, is_padded: false });
        }
        Ok(Self { infers_types, declared })
    }

    /// Applies the declared types to the committed columns. Fails if old and new files could not be read together.
    pub(super) fn apply(&self, committed: Option<&Schema>) -> Result<Schema> {
        const REMEDY: &str = "Omit the flag, or use a new OUTPUT_DIR";
        let Some(mut schema) = committed.cloned() else {
            return Ok(Schema { is_inferred: self.infers_types, ..Schema::default() });
        };
        if self.infers_types && !schema.is_inferred {
            ensure!(
                schema.is_typed(),
                "OUTPUT_DIR has Parquet files with text columns; use a new OUTPUT_DIR for typed ones"
            );
            bail!("the output was written without --infer-types. {REMEDY}");
        }
        for declared @ Column { name, kind, .. } in &self.declared {
            let Some(column) = schema.columns.iter_mut().find(|column| column.name == *name) else { continue };
            let old = column.kind;
            ensure!(
                old.may_become(*kind),
                "column {name:?} is {old} in the schema of the output, and cannot become {kind}. {REMEDY}"
            );
            column.clone_from(declared);
        }
        Ok(schema)
    }

    /// Adds the columns of the unread input, and widens types to fit its values. Also returns warnings for the user.
    pub(super) fn extend(&self, mut schema: Schema, findings: &Findings) -> Result<(Schema, Vec<String>)> {
        let mut notes = Vec::new();
        let old = schema.columns.len();
        self.check_spelling(&schema, findings)?;
        for found in &findings.columns {
            let index =
                schema.columns.iter().take(old).position(|column| column.name == found.name).unwrap_or_else(|| {
                    let declared = self.declared.iter().find(|column| column.name == found.name).cloned();
                    let kind = ColumnType::of(found.values);
                    schema.columns.push(declared.unwrap_or(Column {
                        name: found.name.clone(),
                        kind,
                        is_declared: false,
                        is_padded: false,
                    }));
                    schema.columns.len() - 1
                });
            notes.extend(
                schema
                    .columns
                    .get_mut(index)
                    .filter(|column| !column.is_declared)
                    .and_then(|column| column.take(found)),
            );
        }
        for Column { name, .. } in self.declared.iter().filter(|_| !findings.columns.is_empty()) {
            let names: Vec<_> = schema.columns.iter().take(30).map(|column| &column.name).collect();
            let is_known = schema.columns.iter().any(|column| column.name == *name);
            ensure!(is_known, "the input has no column {name:?}, only {names:?}; correct --column-type");
        }
        Ok((schema, notes))
    }

    /// Rejects a new column whose name differs from an existing one only in case. Many readers would hide one of them.
    fn check_spelling(&self, schema: &Schema, findings: &Findings) -> Result<()> {
        let is_known = |name: &String| schema.columns.iter().chain(&self.declared).any(|column| column.name == *name);
        for Found { name, values, .. } in findings.columns.iter().filter(|found| !is_known(&found.name)) {
            if let Some(Column { name: old, .. }) =
                schema.columns.iter().find(|old| old.name.eq_ignore_ascii_case(name))
            {
                bail!(
                    "the input has a column {name:?}, and the output has {old:?}. If they are the same, pass \
                     --rename-column {:?} for CSV, or correct the input. To keep both, pass --column-type {:?}",
                    format!("{name}={old}"),
                    format!("{name}={}", ColumnType::of(*values))
                );
            }
        }
        Ok(())
    }

    /// Adds the declared columns that the output lacks. A redrive needs this, because it does not survey any input.
    pub(super) fn with_declared(&self, mut schema: Schema) -> Schema {
        let is_new = |declared: &&Column| schema.columns.iter().all(|column| column.name != declared.name);
        let added: Vec<_> = self.declared.iter().filter(is_new).cloned().collect();
        schema.columns.extend(added);
        schema
    }
}

impl Column {
    /// Widens an inferred column. Returns a warning if its type may misrepresent the values.
    fn take(&mut self, found: &Found) -> Option<String> {
        self.kind = found.wider.iter().fold(self.kind, |kind, value| kind.widened(*value).unwrap_or(kind));
        let flag = |kind| format!("--column-type {:?}", format!("{}={kind}", self.name));
        let Values::Numbers(numbers) = found.values else {
            return (found.may_group_thousands && self.kind == ColumnType::Text).then(|| {
                format!(
                    "column {:?} stays text, because a point may group thousands in a file with semicolons. If it is a \
                     decimal point, pass --delimiter ';' with a new OUTPUT_DIR",
                    self.name
                )
            });
        };
        self.is_padded |= numbers.is_padded;
        let scale = self.kind.scale()?.max(numbers.scale.into());
        let has_other_scales = usize::from(numbers.min_scale) < scale || found.old_scale.is_some_and(|old| old < scale);
        (self.is_padded && has_other_scales).then(|| {
            format!(
                "column {:?} is {}, where 1.1 and 1.10 are equal. If it has version numbers or codes, pass {} with a \
                 new OUTPUT_DIR",
                self.name,
                self.kind,
                flag("text")
            )
        })
    }
}

impl Schema {
    pub(super) fn new(is_inferred: bool, columns: Vec<Column>) -> Self {
        Self { version: Version, is_inferred, columns }
    }

    pub(super) fn is_typed(&self) -> bool {
        self.is_inferred || self.columns.iter().any(|column| column.is_declared)
    }

    /// Returns whether this schema can result from `other` by adding and widening columns.
    pub(super) fn extends(&self, other: &Self) -> bool {
        let mut pairs = other.columns.iter().zip(&self.columns);
        self.columns.len() >= other.columns.len()
            && pairs.all(|(old, new)| old.name == new.name && old.kind.may_become(new.kind))
    }

    /// Describes the new and changed columns for the report, or returns `None` if there is nothing to report.
    pub(super) fn changes(&self, committed: Option<&Self>) -> Option<String> {
        let old = committed.map(|committed| committed.columns.as_slice()).unwrap_or_default();
        let is_changed = |(index, new): &(usize, &Column)| old.get(*index).is_none_or(|old| old.kind != new.kind);
        let changed = self.columns.iter().enumerate().filter(is_changed);
        let changed: Vec<_> = changed.map(|(_, column)| format!("{:?} {}", column.name, column.kind)).collect();
        match (old, changed.join(", ")) {
            _ if changed.is_empty() => None,
            ([], list) => self.is_typed().then(|| format!("columns: {list}")),
            (_, list) => Some(format!(
                "new or wider columns: {list}. Earlier files keep their schema, so combine the files by column name \
                 (union_by_name in DuckDB)"
            )),
        }
    }
}
