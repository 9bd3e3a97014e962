//! The output's columns, and the file that fixes them across runs.

use std::{fs, io, path::Path};

use anyhow::{Context as _, Result, anyhow, ensure};
use ratified::author::{Version, sync_dir};
use serde::{Deserialize, Serialize};

use super::{survey::Columns, types::ColumnType};

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Column {
    pub(super) name: String,
    #[serde(rename = "type")]
    pub(super) kind: ColumnType,
    /// A declared type also converts values such as `007`.
    pub(super) is_declared: bool,
}

#[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Schema {
    version: Version<1>,
    is_inferred: bool,
    pub(super) columns: Vec<Column>,
}

/// Parses `NAME=TYPE`.
pub(super) fn declared(flag: &str) -> Result<Column> {
    let (name, kind) = flag.rsplit_once('=').with_context(|| format!("--column-type {flag:?} is not NAME=TYPE"))?;
    let kind = kind.parse().map_err(|why| anyhow!("column {name:?}: {why}"))?;
    Ok(Column { name: name.to_owned(), kind, is_declared: true })
}

impl Schema {
    pub(super) fn new(found: Columns, declared: &[Column], is_inferred: bool) -> Result<Self> {
        let column = |(name, values): (String, super::types::Values)| {
            let declared = declared.iter().find(|column| column.name == name).cloned();
            declared.unwrap_or(Column { name, kind: values.column_type(), is_declared: false })
        };
        let schema = Self { version: Version, is_inferred, columns: found.list.into_iter().map(column).collect() };
        for Column { name, .. } in declared.iter().filter(|_| !schema.columns.is_empty()) {
            let names: Vec<_> = schema.columns.iter().take(30).map(|column| &column.name).collect();
            let is_known = schema.columns.iter().any(|column| column.name == *name);
            ensure!(is_known, "the input has no column {name:?}, only {names:?}; correct --column-type");
        }
        Ok(schema)
    }

    /// Rejects flags that ask for other types.
    pub(super) fn check(&self, declared: &[Column], infers_types: bool) -> Result<()> {
        const REMEDY: &str = "Omit the flag, or use a new OUTPUT_DIR";
        ensure!(self.is_inferred || !infers_types, "the first run fixed the schema without --infer-types. {REMEDY}");
        for Column { name, kind, .. } in declared {
            let fixed = self.columns.iter().find(|column| column.name == *name).map(|column| column.kind);
            let shown = fixed.map_or("absent".to_owned(), |fixed| fixed.to_string());
            ensure!(
                fixed == Some(*kind),
                "column {name:?} is {shown} in the schema that the first run fixed, not {kind}. {REMEDY}"
            );
        }
        Ok(())
    }

    pub(super) fn load(path: &Path) -> Result<Option<Self>> {
        let failed = || format!("cannot read {}; restore it, or use a new OUTPUT_DIR", path.display());
        match fs::read(path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
            content => serde_json::from_slice(&content.with_context(failed)?).with_context(failed),
        }
    }

    /// Creates the file atomically and durably. If another process was first, it fails.
    pub(super) fn save(&self, path: &Path) -> Result<()> {
        let dir = path.parent().unwrap_or(path);
        fs::create_dir_all(dir)?;
        let file = tempfile::NamedTempFile::new_in(dir)?;
        serde_json::to_writer_pretty(&file, self)?;
        file.as_file().sync_all()?;
        file.persist_noclobber(path)?;
        Ok(sync_dir(dir)?)
    }
}
