//! The columns of a target table, according to the catalog.

use ratified_runtime::SinkError;
use tokio_postgres::{Error, Row};

use super::{encode::exact::Coercion, table::Table};
use crate::database::{Failure, Session, identifier};

/// The Rust values that a type accepts besides strings.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) enum Kind {
    Text,
    Bool,
    Integer,
    Number,
    Json,
    Bytes,
    Timestamp,
    Interval,
    #[default]
    Other,
}

impl Kind {
    fn of(name: &str, category: &str) -> Self {
        match (name, category) {
            ("int2" | "int4" | "int8" | "oid", _) => Self::Integer,
            ("json" | "jsonb", _) => Self::Json,
            ("bytea", _) => Self::Bytes,
            ("timestamp" | "timestamptz", _) => Self::Timestamp,
            (_, "T") => Self::Interval,
            (_, "B") => Self::Bool,
            (_, "N") => Self::Number,
            (_, "S") => Self::Text,
            _ => Self::Other,
        }
    }
}

#[derive(Debug, Clone, Default)]
pub(super) struct Column {
    pub(super) name: String,
    pub(super) type_name: String,
    /// The type without domain or modifier.
    pub(super) base_type: String,
    /// The type that text is cast to. It has the column's precision but not its length, because a cast would truncate.
    pub(super) cast_type: String,
    /// That cast gives the same value as COPY does.
    pub(super) casts_like_copy: bool,
    /// For an array, the kind of its elements.
    pub(super) kind: Kind,
    pub(super) coercion: Coercion, // How the type changes a value when it parses it, such as by rounding.
    /// Separates the elements, if it is an array.
    pub(super) delimiter: Option<u8>,
    pub(super) is_not_null: bool,
    pub(super) has_default: bool,
    /// An insert must supply a value.
    pub(super) is_required: bool,
    pub(super) is_generated: bool,
    pub(super) is_always_identity: bool,
    /// Its collation treats some different strings as equal.
    pub(super) has_loose_collation: bool,
    /// Texts of equal values differ at most in case, punctuation and leading zeros.
    pub(super) has_plain_spelling: bool,
}

impl Column {
    /// Empty if the table does not exist.
    pub(super) async fn read_all(session: &Session, table: &Table) -> Result<Vec<Self>, SinkError> {
        let doing = format!("read the columns of table {table}");
        let rows = session.query(&doing, include_str!("columns.sql"), &[&table.quoted()]).await;
        let columns: Result<_, _> = rows.map_err(Failure::into_determinate)?.iter().map(Self::from_row).collect();
        Ok(columns.map_err(|error| Failure::new(&doing, error))?)
    }

    fn from_row(row: &Row) -> Result<Self, Error> {
        let is = |name: &str| row.try_get::<_, bool>(name);
        let scalar = row.try_get("scalar")?;
        let category = row.try_get("category")?;
        let delimiter = row.try_get::<_, Option<i8>>("delimiter")?.map(i8::cast_unsigned);
        let is_plain =
            category == "E" || matches!(scalar, "int2" | "int4" | "int8" | "uuid" | "text" | "varchar" | "bpchar");
        // The fields of an interval type, such as `interval year`, change how COPY reads a bare number.
        let has_fields = category == "T" && !matches!(row.try_get("type_name")?, "interval" | "interval[]");
        Ok(Self {
            name: row.try_get("name")?,
            type_name: row.try_get("type_name")?,
            base_type: row.try_get("base_type")?,
            cast_type: row.try_get("cast_type")?,
            casts_like_copy: !is("has_cast_function")? && !has_fields,
            kind: Kind::of(scalar, category),
            coercion: Coercion::of(row.try_get("cast_type")?),
            delimiter,
            is_not_null: is("is_not_null")?,
            has_default: is("has_default")?,
            is_required: is("is_not_null")? && !is("has_default")? && !is("trigger_may_fill")?,
            is_generated: is("is_generated")?,
            is_always_identity: is("is_always_identity")?,
            has_loose_collation: is("has_loose_collation")?,
            has_plain_spelling: is_plain && delimiter.is_none() && !is("has_loose_collation")?,
        })
    }

    /// Whether a text of this many characters can be inserted.
    pub(super) fn holds_text(&self, length: usize) -> bool {
        let limit = self.type_name.split(['(', ')']).nth(1).and_then(|limit| limit.parse::<usize>().ok());
        let is_text = self.kind == Kind::Text && self.delimiter.is_none();
        is_text && !self.is_generated && limit.is_none_or(|limit| limit >= length)
    }

    pub(super) fn quoted(&self) -> String {
        identifier(&self.name)
    }
}

pub(super) fn list(items: impl IntoIterator<Item = String>) -> String {
    items.into_iter().collect::<Vec<_>>().join(", ")
}
