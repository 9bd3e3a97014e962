//! The rules that a table adds to the conversion of records: unknown fields and column defaults.

use std::{
    collections::BTreeSet,
    sync::{Arc, Mutex, PoisonError},
};

use arrow_schema::{DataType, Field};
use ratified_runtime::{author::UnknownFields, spi::Shape};
use serde_json::Value;

/// The metadata key of a column's default, as JSON. An empty value means that the sink cannot evaluate the default.
pub const COLUMN_DEFAULT: &str = "ratified.default";

pub(super) enum Verdict {
    Skip,
    Reject(&'static str),
    Stop,
}

/// Decides on a field without a column. Under `Add`, `Stop` makes the lake writer add the column and convert again.
pub(super) fn apply_policy(policy: UnknownFields, shape: impl FnOnce() -> Shape) -> Verdict {
    match policy {
        UnknownFields::Ignore => Verdict::Skip,
        UnknownFields::Reject => Verdict::Reject(UnknownFields::REMEDY),
        UnknownFields::Add => match shape() {
            Shape::Null => Verdict::Skip,
            shape if type_of(&shape).is_none() => Verdict::Reject(
                "its value does not reveal a type, so declare one with column_type, or redrive the record once the \
                 column exists",
            ),
            _ => Verdict::Stop,
        },
        _ => Verdict::Stop,
    }
}

/// The type of a new column for values of this shape. `None` if they reveal none, like an empty list.
pub fn type_of(shape: &Shape) -> Option<DataType> {
    Some(match shape {
        Shape::Boolean => DataType::Boolean,
        Shape::Integer => DataType::Int64,
        Shape::Float => DataType::Float64,
        Shape::Text => DataType::Utf8,
        Shape::Bytes => DataType::Binary,
        Shape::List(item) => DataType::List(Arc::new(Field::new("element", type_of(item)?, true))),
        Shape::Fields(fields) => {
            let typed = fields.iter().filter_map(|(name, shape)| Some(Field::new(name, type_of(shape)?, true)));
            DataType::Struct(Some(typed.collect::<Vec<_>>()).filter(|typed| !typed.is_empty())?.into())
        }
        _ => return None,
    })
}

/// The value for a record that omits this column. `None` if the column has no default.
pub(super) fn default_of(field: &Field) -> Option<Result<Value, String>> {
    let parsed = serde_json::from_str(field.metadata().get(COLUMN_DEFAULT)?);
    Some(parsed.map_err(|_| {
        format!(
            "the record omits column {:?}, whose default is not a constant that the sink can evaluate; supply a value",
            field.name()
        )
    }))
}

/// serde requires static field names. Each name of a column with a default is allocated once per process.
pub(super) fn static_name(name: &str) -> &'static str {
    static NAMES: Mutex<BTreeSet<&'static str>> = Mutex::new(BTreeSet::new());
    let mut names = NAMES.lock().unwrap_or_else(PoisonError::into_inner);
    names.get(name).copied().unwrap_or_else(|| {
        let name: &'static str = name.to_owned().leak();
        names.insert(name);
        name
    })
}
