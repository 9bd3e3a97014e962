//! Extends a table's schema with optional columns.

use ratified_lake::{excerpt, format::NewColumn, quoted};
use ratified_runtime::SinkError;
use serde_json::{Value, json};

use crate::{create, errors::invalid, metadata::Metadata, snapshot::Commit};

/// Edits the schema as JSON, which keeps members that this release does not know. Schema id -1 is the one just added.
pub(crate) fn commit(table: &Metadata, columns: &[NewColumn]) -> Result<Commit, SinkError> {
    let mut schema = table.schema_json()?.clone();
    let mut last_id = table.last_column_id;
    for NewColumn { parent, field, .. } in columns {
        let column = create::optional_column(field, &mut last_id).map_err(|why| {
            SinkError::unusable(format!("cannot add a column to the Iceberg table: {}", excerpt(why)))
        })?;
        let fields = parent.iter().try_fold(&mut schema, |kind, name| child(kind, name));
        let fields = fields.and_then(|kind| kind.get_mut("fields")?.as_array_mut());
        fields.ok_or_else(|| invalid(format!("{parent:?} is not a struct")))?.push(json!(column));
    }
    let mut names = Vec::new();
    full_names(&schema, "", &mut names);
    let top_level = columns.iter().filter(|new| new.parent.is_empty()).map(|new| new.field.name());
    names.extend(top_level.filter(|name| table.is_partition_name(name)).cloned());
    names.sort_unstable();
    if let Some([name, _]) = names.windows(2).find(|pair| pair.first() == pair.last()) {
        return Err(SinkError::unusable(format!(
            "cannot add a column to the Iceberg table: two columns or partition fields would have the name {}; \
             rename the field",
            quoted(name)
        )));
    }
    if let Some(id) = schema.get_mut("schema-id") {
        *id = json!(table.next_schema_id());
    }
    Ok(Commit {
        requirements: json!([
            {"type": "assert-table-uuid", "uuid": table.table_uuid},
            {"type": "assert-current-schema-id", "current-schema-id": table.current_schema_id},
            {"type": "assert-last-assigned-field-id", "last-assigned-field-id": table.last_column_id},
        ]),
        updates: json!([
            {"action": "add-schema", "schema": schema, "last-column-id": last_id},
            {"action": "set-current-schema", "schema-id": -1},
        ]),
    })
}

/// Iceberg joins the names of nested fields with dots, and requires the results to differ.
fn full_names(kind: &Value, prefix: &str, names: &mut Vec<String>) {
    let fields = kind.get("fields").and_then(Value::as_array).into_iter().flatten();
    let fields = fields.filter_map(|field| Some((field.get("name")?.as_str()?, field.get("type")?)));
    for (name, kind) in fields.chain(["element", "value"].into_iter().filter_map(|name| Some((name, kind.get(name)?))))
    {
        names.push(format!("{prefix}{name}"));
        full_names(kind, &format!("{prefix}{name}."), names);
    }
}

/// The type of a struct's field, a list's element or a map's value.
fn child<'a>(kind: &'a mut Value, name: &str) -> Option<&'a mut Value> {
    if kind.get("fields").is_none() {
        return kind.get_mut(name);
    }
    let mut fields = kind.get_mut("fields")?.as_array_mut()?.iter_mut();
    fields.find(|field| field.get("name").is_some_and(|own| own == name))?.get_mut("type")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_dotted_name_equals_that_of_a_nested_field() {
        let nested = json!({"type": "list", "element": {"fields": [{"name": "b", "type": "long"}]}});
        let mut names = Vec::new();
        full_names(
            &json!({"fields": [{"name": "a.element", "type": "long"}, {"name": "a", "type": nested}]}),
            "",
            &mut names,
        );
        assert_eq!(names, ["a.element", "a", "a.element", "a.element.b"]);
    }
}
