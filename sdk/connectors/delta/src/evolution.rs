//! Decides whether files that were staged under an earlier schema can still be committed.

use std::collections::{BTreeMap, HashMap};

use ratified_runtime::spi::VersionUpTo;
use serde::{Deserialize, Serialize};
use serde_json::Value;

/// The table at the time of staging. It is stored in the *note*, which lists a transaction's staged files.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct StoredLayout {
    /// In version 2, the note's paths may contain `%`, which the log must escape.
    pub(crate) version: VersionUpTo<2>,
    /// In the JSON format of the Delta protocol.
    pub(crate) schema: Value,
    /// Physical names, sorted.
    pub(crate) partition_columns: Vec<String>,
    pub(crate) column_mapping: bool,
    pub(crate) partition_columns_in_files: bool,
    /// The CHECK constraints that the rows have passed, by property.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub(crate) constraints: BTreeMap<String, String>,
}

impl StoredLayout {
    /// Describes the first change since `staged` that would make its files unreadable or hide their values.
    pub(crate) fn accepts(&self, staged: &Self) -> Result<(), String> {
        let old = &staged.partition_columns;
        let new = &self.partition_columns;
        if old != new {
            return Err(format!("the partition columns are {new:?} instead of {old:?}"));
        }
        let lacks_partition_columns = !staged.partition_columns_in_files && !new.is_empty();
        if self.partition_columns_in_files && lacks_partition_columns {
            return Err("data files must now contain the partition columns".to_owned());
        }
        let is_checked = |sql: &String| staged.constraints.values().any(|checked| checked == sql);
        if let Some((name, _)) = self.constraints.iter().find(|(_, sql)| !is_checked(sql)) {
            return Err(format!("the CHECK constraint {name} was added"));
        }
        self.check_struct(staged, &staged.schema, &self.schema, "")
    }

    fn physical_name<'a>(&self, field: &'a Value) -> &'a Value {
        let mapped = field.pointer("/metadata/delta.columnMapping.physicalName");
        mapped.filter(|_| self.column_mapping).unwrap_or(&field["name"])
    }

    fn check_struct(&self, staged: &Self, old: &Value, new: &Value, prefix: &str) -> Result<(), String> {
        let path = |field: &Value| format!("{prefix}{}", field["name"].as_str().unwrap_or_default());
        let old = items(old.get("fields"));
        let new = items(new.get("fields"));
        let mut unmatched: HashMap<_, _> = old.iter().map(|field| (staged.physical_name(field), field)).collect();
        for field in new {
            let before = unmatched.remove(self.physical_name(field));
            if field["nullable"] == false && before.is_none_or(|before| before["nullable"] == true) {
                return Err(format!("column {:?} is now required", path(field)));
            }
            if let Some(before) = before {
                self.check_type(staged, &before["type"], &field["type"], field, &path(field))?;
            }
        }
        // Only column mapping distinguishes a dropped column from a renamed one.
        let is_dropped = |gone: &Value| self.column_mapping && new.iter().all(|field| field["name"] != gone["name"]);
        match old.iter().find(|field| unmatched.contains_key(staged.physical_name(field)) && !is_dropped(field)) {
            Some(field) => Err(format!("column {:?} was removed or replaced", path(field))),
            None => Ok(()),
        }
    }

    fn check_type(&self, staged: &Self, old: &Value, new: &Value, field: &Value, path: &str) -> Result<(), String> {
        let child = |key: &str| self.check_type(staged, &old[key], &new[key], field, path);
        if ["containsNull", "valueContainsNull"].iter().any(|key| old[key] == true && new[key] == false) {
            return Err(format!("the elements of column {path:?} are now required"));
        }
        let widenings = items(field.pointer("/metadata/delta.typeChanges"));
        let is_recorded = |key: &str, value| widenings.iter().any(|change| change.get(key) == Some(value));
        match (old["type"].as_str(), new["type"].as_str()) {
            (Some("struct"), Some("struct")) => self.check_struct(staged, old, new, &format!("{path}.")),
            (Some("array"), Some("array")) => child("elementType"),
            (Some("map"), Some("map")) => child("keyType").and(child("valueType")),
            _ if old == new || (is_recorded("fromType", old) && is_recorded("toType", new)) => Ok(()),
            _ => Err(format!("column {path:?} has type {new} instead of {old}")),
        }
    }
}

fn items(array: Option<&Value>) -> &[Value] {
    array.and_then(Value::as_array).map_or(&[], Vec::as_slice)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    const GOLDEN: &str = concat!(
        r#"{"version":1,"schema":{},"partition_columns":["p"],"#,
        r#""column_mapping":true,"partition_columns_in_files":false}"#
    );

    fn layout(name: &str, data_type: &str, nullable: bool, metadata: Value) -> StoredLayout {
        let field = json!({"name": name, "type": data_type, "nullable": nullable, "metadata": metadata});
        let list = json!({"type": "array", "elementType": {"type": "struct", "fields": [field]}});
        let schema = json!({"fields": [{"name": "outer", "type": list, "nullable": true}]});
        StoredLayout { schema, ..serde_json::from_str(GOLDEN).unwrap() }
    }

    #[test]
    fn the_stored_bytes_are_stable() {
        assert_eq!(serde_json::to_string(&serde_json::from_str::<StoredLayout>(GOLDEN).unwrap()).unwrap(), GOLDEN);
        assert!(serde_json::from_str::<StoredLayout>(&GOLDEN.replace(":1", ":3")).is_err());
    }

    #[test]
    fn only_changes_that_readers_apply_to_old_files_are_accepted() {
        let staged = layout("a", "integer", true, json!({}));
        let physical = |name| json!({"delta.columnMapping.physicalName": name});
        let widened = json!({"delta.typeChanges": [{"fromType": "integer", "toType": "long"}]});
        for (current, is_accepted) in [
            (layout("renamed", "integer", true, physical("a")), true),
            (layout("a", "long", true, widened), true),
            (layout("b", "long", true, physical("b")), true),
            (StoredLayout { column_mapping: false, ..layout("b", "integer", true, json!({})) }, false),
            (layout("a", "integer", true, physical("recreated")), false),
            (layout("a", "long", true, json!({})), false),
            (layout("a", "integer", false, json!({})), false),
        ] {
            assert_eq!(current.accepts(&staged).is_ok(), is_accepted, "{current:?}");
        }
    }
}
