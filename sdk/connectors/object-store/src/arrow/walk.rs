//! Changes the leaves of an Arrow or Parquet schema, in the order of a file's columns.

use std::sync::Arc;

use arrow_schema::{DataType, Field, FieldRef, Schema};
use parquet::schema::types::{SchemaDescriptor, Type, TypePtr};

pub(crate) fn map_leaves(schema: &Schema, mut change: impl FnMut(Field) -> Field) -> Schema {
    let fields: Vec<_> = schema.fields().iter().map(|field| map_field(field, &mut change)).collect();
    Schema::new_with_metadata(fields, schema.metadata().clone())
}

fn map_field(field: &FieldRef, change: &mut dyn FnMut(Field) -> Field) -> FieldRef {
    use DataType as T;

    let mut child = |child| map_field(child, change);
    let kind = match field.data_type() {
        T::Struct(fields) => T::Struct(fields.iter().map(child).collect()),
        T::List(item) => T::List(child(item)),
        T::LargeList(item) => T::LargeList(child(item)),
        T::ListView(item) => T::ListView(child(item)),
        T::LargeListView(item) => T::LargeListView(child(item)),
        T::FixedSizeList(item, length) => T::FixedSizeList(child(item), *length),
        T::Map(entry, sorted) => T::Map(child(entry), *sorted),
        _ => return Arc::new(change(Field::clone(field))),
    };
    Arc::new(Field::clone(field).with_data_type(kind))
}

/// `change` returns `None` for a column that stays.
pub(crate) fn map_columns(schema: &SchemaDescriptor, change: impl Fn(&Type) -> Option<Type>) -> SchemaDescriptor {
    fn map(node: &TypePtr, change: &dyn Fn(&Type) -> Option<Type>) -> TypePtr {
        let Type::GroupType { basic_info, fields } = &**node else {
            return change(node).map_or_else(|| node.clone(), Arc::new);
        };
        let fields = fields.iter().map(|field| map(field, change)).collect();
        Arc::new(Type::GroupType { basic_info: basic_info.clone(), fields })
    }
    SchemaDescriptor::new(map(&schema.root_schema_ptr(), &change))
}
