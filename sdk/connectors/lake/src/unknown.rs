//! Finds the fields of records that the table has no column for.

use std::{collections::HashMap, slice};

use arrow_schema::{DataType, Field, FieldRef, Fields, Schema};
use ratified_object_store::spi::type_of;
use ratified_runtime::{SinkError, spi::Shape};

use crate::{columns::Declared, format::NewColumn, quoted};

/// A map whose keys are data would otherwise add columns without end.
const MAX_COLUMNS: usize = 1000;
/// A column stays for good, so one stray record must not use them up.
const MAX_NEW_COLUMNS: usize = 500;
/// The limit of AWS Glue and Unity Catalog. Every file and every version of the schema repeats the name.
const MAX_NAME_CHARS: usize = 255;
/// Readers limit the depth of a schema, and one that exceeds the limit makes the table unreadable.
const MAX_DEPTH: usize = 16;

/// The fields without a column, in order of appearance.
#[derive(Default)]
pub(crate) struct Unknown {
    fields: Vec<(Position, Found)>,
    indexes: HashMap<Position, usize>,
}

#[derive(Clone, Default, PartialEq, Eq, Hash)]
struct Position {
    /// As in [`NewColumn::parent`], followed by the field's name.
    steps: Vec<String>,
    /// As `column_type` names it.
    path: String,
}

enum Found {
    Values(Shape),
    Column(FieldRef),
}

impl Position {
    fn field(&self, name: &str) -> Self {
        let path = if self.steps.is_empty() { name.to_owned() } else { format!("{}.{name}", self.path) };
        Self { steps: [&self.steps[..], &[name.to_owned()]].concat(), path }
    }

    fn element(&self) -> Self {
        Self { path: self.path.clone(), ..self.field("element") }
    }
}

impl Unknown {
    pub(crate) fn is_empty(&self) -> bool {
        self.fields.is_empty()
    }

    pub(crate) fn add_record(&mut self, record: Shape, table: &Fields) {
        self.walk_values(record, &DataType::Struct(table.clone()), &Position::default());
    }

    pub(crate) fn add_batch(&mut self, batch: &Fields, table: &Fields) {
        self.walk_types(&DataType::Struct(batch.clone()), &DataType::Struct(table.clone()), &Position::default());
    }

    fn walk_values(&mut self, shape: Shape, column: &DataType, at: &Position) {
        match (shape, column) {
            (Shape::Fields(fields), DataType::Struct(columns)) => {
                for (name, shape) in fields {
                    match columns.find(&name) {
                        Some((_, column)) if !column.data_type().is_nested() => {}
                        Some((_, column)) => self.walk_values(shape, column.data_type(), &at.field(&name)),
                        None => self.insert(at.field(&name), Found::Values(shape)),
                    }
                }
            }
            (Shape::List(item), DataType::List(column)) => self.walk_values(*item, column.data_type(), &at.element()),
            (Shape::Fields(entries), _) if let Some(column) = map_value(column) => {
                entries.into_iter().for_each(|(_, shape)| self.walk_values(shape, column, &at.field("value")));
            }
            _ => {}
        }
    }

    fn walk_types(&mut self, found: &DataType, column: &DataType, at: &Position) {
        match (found, column) {
            (DataType::Struct(fields), DataType::Struct(columns)) => {
                for field in fields {
                    match columns.find(field.name()) {
                        Some((_, column)) => {
                            self.walk_types(field.data_type(), column.data_type(), &at.field(field.name()))
                        }
                        None => self.insert(at.field(field.name()), Found::Column(field.clone())),
                    }
                }
            }
            (_, DataType::List(column)) if let Some(item) = list_item(found) => {
                self.walk_types(item, column.data_type(), &at.element());
            }
            _ if let Some((found, column)) = map_value(found).zip(map_value(column)) => {
                self.walk_types(found, column, &at.field("value"));
            }
            _ => {}
        }
    }

    fn insert(&mut self, at: Position, found: Found) {
        match (self.indexes.get(&at).and_then(|index| self.fields.get_mut(*index)), found) {
            (Some((_, Found::Values(earlier))), Found::Values(shape)) => earlier.merge(shape),
            (Some(_), _) => {}
            (None, found) => {
                self.indexes.insert(at.clone(), self.fields.len());
                self.fields.push((at, found));
            }
        }
    }

    /// Rejects the fields of one record if they are too many, or a name is too long. Declared fields do not count.
    pub(crate) fn check_size(&self, declared: Declared<'_>) -> Result<(), SinkError> {
        let mut count = 0;
        for (Position { steps, path }, found) in &self.fields {
            let kind = match found {
                Found::Values(shape) => type_of(shape),
                Found::Column(field) => Some(field.data_type().clone()).filter(|kind| !kind.is_null()),
            };
            let Some(name) = steps.last() else { continue };
            let Some(kind) = kind.filter(|_| declared.field_at(path).is_none()) else { continue };
            let added = Schema::new(vec![Field::new(name, kind, true)]);
            for field in added.flattened_fields() {
                if field.name().chars().nth(MAX_NAME_CHARS).is_some() {
                    return Err(SinkError::invalid_record(format!(
                        "the name of the new field {} exceeds {MAX_NAME_CHARS} characters; rename or drop the field",
                        quoted(field.name())
                    )));
                }
                count += usize::from(!field.data_type().is_nested());
            }
            if count > MAX_NEW_COLUMNS {
                return Err(SinkError::invalid_record(format!(
                    "the record would add more than {MAX_NEW_COLUMNS} columns, such as {}; create them first, declare \
                     them with column_type, or put the fields in a map column",
                    quoted(path)
                )));
            }
        }
        Ok(())
    }

    /// A nullable column for each field whose type is declared or evident.
    pub(crate) fn columns(&self, table: &Schema, declared: Declared<'_>) -> Result<Vec<NewColumn>, SinkError> {
        let mut columns: Vec<NewColumn> = Vec::new();
        let mut count = table.flattened_fields().len();
        for (Position { steps, path }, found) in &self.fields {
            let Some((name, parent)) = steps.split_last() else { continue };
            let Some(field) = new_field(name, path, found, declared) else { continue };
            let reject =
                |why: &str| SinkError::unusable(format!("cannot add a column for field {}: {why}", quoted(path)));
            if steps.len() + depth(field.data_type()) > MAX_DEPTH {
                return Err(reject(&format!(
                    "it is nested over {MAX_DEPTH} levels deep; drop it, or store it as text"
                )));
            }
            count += Schema::new(vec![field.clone()]).flattened_fields().len();
            if count > MAX_COLUMNS {
                return Err(reject(&format!(
                    "the table would exceed {MAX_COLUMNS} columns; if the names are data, put them in a map column"
                )));
            }
            let added = columns.iter().filter(|other| other.parent == parent).map(|other| other.field.name());
            let mut siblings = siblings(table.fields(), parent).iter().map(|field| field.name()).chain(added);
            let lowercase = name.to_lowercase();
            if let Some(other) = siblings.find(|other| other.to_lowercase() == lowercase) {
                return Err(reject(&format!("it differs from {} only in case; rename the field", quoted(other))));
            }
            if name.is_empty() {
                return Err(reject("its name is empty; rename or drop the field"));
            }
            columns.push(NewColumn { parent: parent.to_vec(), field });
        }
        Ok(columns)
    }
}

pub(crate) fn with_column(fields: &[FieldRef], parent: &[String], column: &Field) -> Vec<FieldRef> {
    let Some((name, rest)) = parent.split_first() else { return [fields, &[column.clone().into()]].concat() };
    let widen = |field: &FieldRef| {
        let kind = match field.data_type() {
            _ if field.name() != name => return field.clone(),
            DataType::Struct(children) => DataType::Struct(with_column(children, rest, column).into()),
            DataType::List(item) => DataType::List(with_column(slice::from_ref(item), rest, column).swap_remove(0)),
            DataType::Map(entry, sorted) if let DataType::Struct(pair) = entry.data_type() => {
                let pair = DataType::Struct(with_column(pair, rest, column).into());
                DataType::Map(Field::clone(entry).with_data_type(pair).into(), *sorted)
            }
            _ => return field.clone(),
        };
        Field::clone(field).with_data_type(kind).into()
    };
    fields.iter().map(widen).collect()
}

fn depth(kind: &DataType) -> usize {
    match kind {
        DataType::Struct(fields) => 1 + fields.iter().map(|field| depth(field.data_type())).max().unwrap_or(0),
        _ => list_item(kind).or_else(|| map_value(kind)).map_or(0, |inner| 1 + depth(inner)),
    }
}

fn new_field(name: &str, path: &str, found: &Found, declared: Declared<'_>) -> Option<Field> {
    let own = declared.field_at(path).map(|field| field.with_name(name));
    let field = match found {
        Found::Values(Shape::Null) => return None,
        Found::Values(shape) => {
            own.or_else(|| Some(with_declared(Field::new(name, type_of(shape)?, true), path, declared)))?
        }
        Found::Column(field) if field.data_type().is_null() => return None,
        Found::Column(field) => own.unwrap_or_else(|| Field::clone(field)),
    };
    Some(field.with_nullable(true))
}

fn with_declared(field: Field, path: &str, declared: Declared<'_>) -> Field {
    let child = |child: &FieldRef| {
        let path = format!("{path}.{}", child.name());
        match declared.field_at(&path) {
            Some(own) => own.with_name(child.name()).with_nullable(true),
            None => with_declared(Field::clone(child), &path, declared),
        }
    };
    let kind = match field.data_type() {
        DataType::Struct(fields) => DataType::Struct(fields.iter().map(child).collect()),
        DataType::List(item) => DataType::List(with_declared(Field::clone(item), path, declared).into()),
        _ => return field,
    };
    field.with_data_type(kind)
}

fn siblings<'a>(table: &'a Fields, parent: &[String]) -> &'a [FieldRef] {
    let step =
        |fields: &'a [FieldRef], name: &String| match fields.iter().find(|field| field.name() == name)?.data_type() {
            DataType::Struct(children) => Some(&children[..]),
            DataType::List(item) => Some(slice::from_ref(item)),
            DataType::Map(entry, _) if let DataType::Struct(pair) = entry.data_type() => Some(&pair[..]),
            _ => None,
        };
    parent.iter().try_fold(&table[..], step).unwrap_or_default()
}

fn list_item(kind: &DataType) -> Option<&DataType> {
    use DataType::{FixedSizeList, LargeList, LargeListView, List, ListView};
    match kind {
        List(item) | LargeList(item) | FixedSizeList(item, _) | ListView(item) | LargeListView(item) => {
            Some(item.data_type())
        }
        _ => None,
    }
}

fn map_value(kind: &DataType) -> Option<&DataType> {
    let DataType::Map(entry, _) = kind else { return None };
    let DataType::Struct(pair) = entry.data_type() else { return None };
    Some(pair.get(1)?.data_type())
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    fn columns(records: &[Value], declared: &[(String, DataType)]) -> Result<Vec<String>, String> {
        let item = Field::new_struct("element", vec![Field::new("sku", DataType::Utf8, true)], true);
        let table = Schema::new(vec![Field::new("id", DataType::Int64, true), Field::new_list("items", item, true)]);
        let mut unknown = Unknown::default();
        records.iter().for_each(|record| unknown.add_record(Shape::of(record), table.fields()));
        let columns = unknown.columns(&table, Declared { schema: None, columns: declared, may_be_missing: true });
        let describe =
            |new: &NewColumn| format!("{}/{} {}", new.parent.join("/"), new.field.name(), new.field.data_type());
        columns.map(|columns| columns.iter().map(describe).collect()).map_err(|error| error.to_string())
    }

    #[test]
    fn types_come_from_declarations_or_from_all_values() {
        let records = [json!({"a": 1, "b": null, "c": [], "d": "x"}), json!({"a": 1.5, "items": [{"n": true}]})];
        let expected = ["/a Float64", "/d Date32", "items/element/n Boolean"];
        assert_eq!(columns(&records, &[("d".to_owned(), DataType::Date32)]).unwrap(), expected);
    }

    #[test]
    fn one_record_adds_a_limited_number_of_undeclared_columns() {
        let fits = |record: Value, columns: &[(String, DataType)]| {
            let mut unknown = Unknown::default();
            unknown.add_record(Shape::of(&record), &Fields::empty());
            unknown.check_size(Declared { schema: None, columns, may_be_missing: true }).is_ok()
        };
        let wide = |count: usize, value: Value| (0..count).map(|n| (format!("f{n}"), value.clone())).collect::<Value>();
        let long = |chars: usize| json!({"a": {"é".repeat(chars): 1}});
        assert!(fits(wide(MAX_NEW_COLUMNS, json!([1])), &[]));
        assert!(fits(wide(MAX_NEW_COLUMNS + 1, Value::Null), &[]));
        assert!(fits(wide(MAX_NEW_COLUMNS + 1, json!(1)), &[("f0".to_owned(), DataType::Int32)]));
        assert!(fits(long(MAX_NAME_CHARS), &[]));
        assert!(!fits(wide(MAX_NEW_COLUMNS + 1, json!(1)), &[]));
        assert!(!fits(json!({"a": [wide(MAX_NEW_COLUMNS + 1, json!(1))]}), &[]));
        assert!(!fits(long(MAX_NAME_CHARS + 1), &[]));
    }

    #[test]
    fn clashing_names_and_too_many_columns_are_errors() {
        let wide: Value = (0..1000).map(|n| (format!("user{n}"), n)).collect();
        for (record, reason) in [
            (json!({"ID": 1}), "only in case"),
            (json!({"items": [{"SKU": 1}]}), "only in case"),
            (json!({"a": 1, "A": 1}), "only in case"),
            (json!({"": 1}), "empty"),
            (json!({"scores": wide}), "1000 columns"),
            ((0..17).fold(json!(1), |inner, _| json!({"a": inner})), "16 levels"),
            (json!({"a": (0..70).fold(json!(1), |inner, _| json!([inner]))}), "16 levels"),
        ] {
            assert!(columns(&[record], &[]).unwrap_err().contains(reason), "{reason}");
        }
    }
}
