//! Compares two schemas of one table, matching their columns by name.

use std::{mem, sync::Arc};

use arrow_schema::{DataType, Field, FieldRef, Fields, SchemaRef};
use parquet::arrow::PARQUET_FIELD_ID_META_KEY;
use ratified_object_store::arrow::UNDECLARED_UNIT;
use ratified_runtime::SinkError;

/// The field metadata that identifies a column across renames, in Iceberg and in Delta Lake.
const IDENTITY_KEYS: [&str; 2] = [PARQUET_FIELD_ID_META_KEY, "delta.columnMapping.physicalName"];

const UNIT_REMEDY: &str = "as microseconds, that is a time near 1970. Declare the unit with column_type, as in \
                           column_type(\"at\", DataType::Timestamp(TimeUnit::Millisecond, None))";

/// The types that the program has declared. They give a record's value its meaning: the unit of an integer time, and
/// whether text is a UUID. The table does not record them.
#[derive(Clone, Copy)]
pub(crate) struct Declared<'a> {
    pub(crate) schema: Option<&'a SchemaRef>,
    /// By the path of the column.
    pub(crate) columns: &'a [(String, DataType)],
    /// A declared column may be one that the sink has yet to add.
    pub(crate) may_be_missing: bool,
}

impl Declared<'_> {
    /// The table's columns, as records supply them.
    pub(crate) fn apply(self, table: &Fields) -> Result<Fields, SinkError> {
        if let Some((path, _)) =
            self.columns.iter().find(|(path, _)| !self.may_be_missing && find_path(table, path).is_none())
        {
            return Err(SinkError::unusable(format!("the table has no column {path:?}; correct column_type")));
        }
        Ok(self.fields(table, self.schema.map(|schema| schema.fields()), ""))
    }

    /// The declaration of one column. Its name is arbitrary.
    pub(crate) fn field_at(self, path: &str) -> Option<Field> {
        let own =
            self.columns.iter().rfind(|(name, _)| name == path).map(|(_, kind)| Field::new("", kind.clone(), true));
        own.or_else(|| find_path(self.schema?.fields(), path).cloned())
    }

    fn fields(self, table: &Fields, declared: Option<&Fields>, prefix: &str) -> Fields {
        let column = |field: &FieldRef| {
            let path = format!("{prefix}{}", field.name());
            let own = self.columns.iter().rfind(|(name, _)| *name == path).map(|(_, kind)| kind);
            self.field(field, own.or_else(|| Some(declared?.find(field.name())?.1.data_type())), &path)
        };
        table.iter().map(column).collect()
    }

    fn field(self, field: &Field, declared: Option<&DataType>, path: &str) -> FieldRef {
        use DataType as T;

        let data_type = match (field.data_type(), declared) {
            (_, Some(T::Dictionary(_, values))) => return self.field(field, Some(values), path),
            (T::Struct(fields), Some(T::Struct(declared))) => {
                T::Struct(self.fields(fields, Some(declared), &format!("{path}.")))
            }
            (T::Struct(fields), _) => T::Struct(self.fields(fields, None, &format!("{path}."))),
            (T::List(item), Some(T::List(declared) | T::LargeList(declared) | T::FixedSizeList(declared, _))) => {
                T::List(self.field(item, Some(declared.data_type()), path))
            }
            (T::List(item), _) => T::List(self.field(item, None, path)),
            // Libraries name a map's key and value differently, so they are matched by position.
            (T::Map(entry, sorted), _) => {
                let declared = if let Some(T::Map(declared, _)) = declared { children(declared) } else { &[] };
                let child = |(index, field): (usize, &FieldRef)| {
                    let declared = declared.get(index).map(|declared| declared.data_type());
                    self.field(field, declared, &format!("{path}.{}", field.name()))
                };
                let pair = children(entry).iter().enumerate().map(child).collect();
                T::Map(Arc::new(Field::clone(entry).with_data_type(T::Struct(pair))), *sorted)
            }
            (T::Timestamp(_, zone), Some(T::Timestamp(unit, _))) => T::Timestamp(*unit, zone.clone()),
            (T::Binary | T::LargeBinary, Some(declared @ T::FixedSizeBinary(_))) => declared.clone(),
            (stored, Some(declared)) if stored.is_temporal() && declared.is_temporal() => declared.clone(),
            // Without a declared unit, the encoder rejects an integer that would be a time near 1970.
            (T::Timestamp(..), _) => {
                let mut metadata = field.metadata().clone();
                metadata.insert(UNDECLARED_UNIT.to_owned(), UNIT_REMEDY.to_owned());
                return Arc::new(field.clone().with_metadata(metadata));
            }
            (stored, _) => stored.clone(),
        };
        Arc::new(field.clone().with_data_type(data_type))
    }
}

/// A path does not name the element of a list or the entries of a map.
fn find_path<'a>(fields: &'a [FieldRef], path: &str) -> Option<&'a Field> {
    fields.iter().find_map(|field| match path.strip_prefix(field.name().as_str())? {
        "" => Some(&**field),
        rest => find_path(named_children(field), rest.strip_prefix('.')?),
    })
}

fn named_children(field: &Field) -> &[FieldRef] {
    match field.data_type() {
        DataType::List(item) | DataType::Map(item, _) => named_children(item),
        _ => children(field),
    }
}

/// The first name that both schemas have, but for different columns.
pub(crate) fn reassigned_name(old: &[FieldRef], new: &[FieldRef]) -> Option<String> {
    old.iter().find_map(|old| {
        let new = new.iter().find(|new| new.name() == old.name())?;
        let mut ids = IDENTITY_KEYS.iter().filter_map(|key| old.metadata().get(key).zip(new.metadata().get(key)));
        if ids.any(|(old, new)| old != new) {
            return Some(old.name().clone());
        }
        reassigned_name(children(old), children(new)).map(|child| format!("{}.{child}", old.name()))
    })
}

/// Whether every column of `old` is unchanged in `new`, apart from added fields.
pub(crate) fn only_adds_columns(old: &[FieldRef], new: &[FieldRef]) -> bool {
    let is_kept = |old: &Field, new: &Field| {
        let has_same_type = if old.data_type().is_nested() {
            mem::discriminant(old.data_type()) == mem::discriminant(new.data_type())
        } else {
            old.data_type() == new.data_type()
        };
        (old.name(), old.metadata()) == (new.name(), new.metadata())
            && has_same_type
            && only_adds_columns(children(old), children(new))
    };
    old.iter().all(|old| new.iter().any(|new| is_kept(old, new)))
}

fn children(field: &Field) -> &[FieldRef] {
    match field.data_type() {
        DataType::Struct(fields) => fields,
        DataType::List(item) | DataType::Map(item, _) => std::slice::from_ref(item),
        _ => &[],
    }
}
