//! Serializes a struct or map as a row, matching each field to the column of the same name.

use ratified_runtime::{author::UnknownFields, spi::Shape};
use serde::{
    Serialize, Serializer,
    ser::{Impossible, SerializeMap, SerializeStruct},
};

use super::value::{Cell, Problem, is_type, unexpected};
use crate::sink::{
    columns::{Column, Kind, list},
    new_columns::NewFields,
    text,
};

#[derive(Default)]
pub(super) struct Fields {
    pub(super) columns: Vec<Column>,
    /// The key columns, and any version column.
    pub(super) key: Vec<String>,
    /// The values, in the order of the fields.
    pub(super) row: Vec<u8>,
    /// The column of each field.
    pub(super) order: Vec<usize>,
    /// The `order` of the previous record, which predicts this one's.
    previous: Vec<usize>,
    /// Only key fields are written.
    pub(super) is_delete: bool,
    /// Other records of the same type may have more fields.
    pub(super) may_vary: bool,
    /// The current key of a map.
    name: Vec<u8>,
    /// The record is a map whose keys are data. The names of a struct's fields reach serde as `str`, and keys do not.
    is_untyped: bool,
    pub(super) unknown_fields: UnknownFields,
    /// Fields that are missing from the rows so far, which therefore must not be committed.
    pub(super) new_fields: NewFields,
}

impl Fields {
    pub(super) fn new(columns: Vec<Column>, key: Vec<String>, unknown_fields: UnknownFields) -> Self {
        Self { columns, key, unknown_fields, ..Self::default() }
    }

    #[inline]
    pub(super) fn start(&mut self, is_delete: bool) {
        std::mem::swap(&mut self.order, &mut self.previous);
        self.order.clear();
        self.row.clear();
        self.new_fields.start_record();
        self.is_delete = is_delete;
        self.may_vary = false;
        self.is_untyped = false;
    }

    #[inline]
    pub(super) fn add<T: Serialize + ?Sized>(&mut self, name: &[u8], value: &T) -> Result<(), Problem> {
        if self.is_delete && !self.key.iter().any(|key| key.as_bytes() == name) {
            return Ok(());
        }
        let Some((index, column)) = find(&self.columns, self.previous.get(self.order.len()), name) else {
            return self.no_column(name, value);
        };
        if !self.order.is_empty() {
            self.row.push(b'\t');
        }
        self.order.push(index);
        // JSON's `null` then becomes SQL's NULL, because an untyped record has no other way to say that.
        let is_null_missing = self.is_untyped && is_nullable_json(column) && is_type::<T, serde_json::Value>();
        let written = Cell::of_column(&mut self.row, column, is_null_missing).write(value);
        written.map_err(|problem| in_field(problem, column, is_type::<T, serde_json::Value>()))
    }

    /// Adds the job of a dead letter, if the table has a text column `job` that can hold it.
    pub(super) fn add_job(&mut self, job: Option<&str>) -> Result<(), Problem> {
        let Some((_, column)) = find(&self.columns, None, b"job") else { return Ok(()) };
        let name = job.unwrap_or_default();
        // The sample that checks the table has no job.
        let is_needed = job.is_some() || column.is_required;
        if is_needed && column.holds_text(name.len()) { self.add(b"job", name) } else { Ok(()) }
    }

    #[inline]
    #[cfg(feature = "arrow")]
    pub(super) fn kind(&self, name: &[u8]) -> Option<Kind> {
        find(&self.columns, self.previous.get(self.order.len()), name).map(|(_, column)| column.kind)
    }

    #[cold]
    fn no_column<T: Serialize + ?Sized>(&mut self, name: &[u8], value: &T) -> Result<(), Problem> {
        let name = String::from_utf8_lossy(name);
        let problem = match self.unknown_fields {
            UnknownFields::Ignore => return Ok(()),
            UnknownFields::Add => return self.new_fields.note(&name, Shape::of(value), self.columns.len()),
            UnknownFields::Reject => Problem::Invalid,
            _ => Problem::Mismatch,
        };
        Err(problem(format!(
            "the table has no column for field {name:?}, only {}; use #[serde(rename)] or #[serde(skip_serializing)], \
             {}",
            list(self.columns.iter().map(Column::quoted)),
            UnknownFields::REMEDY
        )))
    }
}

/// The elements of an array are always nullable.
#[inline]
fn is_nullable_json(column: &Column) -> bool {
    column.kind == Kind::Json && (!column.is_not_null || column.delimiter.is_some())
}

#[inline]
fn find<'a>(columns: &'a [Column], guess: Option<&usize>, name: &[u8]) -> Option<(usize, &'a Column)> {
    let is_named = |(_, column): &(usize, &Column)| column.name.as_bytes() == name;
    let guess = guess.and_then(|index| Some((*index, columns.get(*index)?)));
    guess.filter(is_named).or_else(|| columns.iter().enumerate().find(is_named))
}

/// Names the field in an error. `Invalid` blames the record, and `Mismatch` its type. If the value's kind `may_vary`
/// between records, a wrong kind is the record's fault only if the column accepts another record.
#[cold]
fn in_field(problem: Problem, Column { name, type_name, .. }: &Column, may_vary: bool) -> Problem {
    let found = match problem {
        Problem::Unexpected(found) => found,
        Problem::Mismatch(why) => return Problem::Mismatch(format!("field {name:?}: {why}")),
        problem => return Problem::Invalid(format!("field {name:?}: {problem}")),
    };
    let why = format!(
        "field {name:?} is {found}, but its column has type {type_name}; change one of the types, or serialize the \
         field as a string"
    );
    Problem::of_column(name, why, may_vary)
}

type Never = Impossible<(), Problem>;
const TAGGED: &str = "an enum without #[serde(tag)] or #[serde(untagged)]";

impl Serializer for &mut Fields {
    type Ok = ();
    type Error = Problem;
    type SerializeMap = Self;
    type SerializeStruct = Self;
    type SerializeSeq = Never;
    type SerializeTuple = Never;
    type SerializeTupleStruct = Never;
    type SerializeTupleVariant = Never;
    type SerializeStructVariant = Never;

    unexpected!("a single value" => (): serialize_bool(bool), serialize_char(char), serialize_str(&str),
        serialize_i8(i8), serialize_i16(i16), serialize_i32(i32), serialize_i64(i64), serialize_i128(i128),
        serialize_u8(u8), serialize_u16(u16), serialize_u32(u32), serialize_u64(u64), serialize_u128(u128),
        serialize_f32(f32), serialize_f64(f64), serialize_bytes(&[u8]));
    unexpected!("null" => (): serialize_none(), serialize_unit(), serialize_unit_struct(&'static str));
    unexpected!("a sequence" => Never: serialize_seq(Option<usize>), serialize_tuple(usize),
        serialize_tuple_struct(&'static str, usize));
    unexpected!(TAGGED => (): serialize_unit_variant(&'static str, u32, &'static str));
    unexpected!(TAGGED => Never: serialize_tuple_variant(&'static str, u32, &'static str, usize),
        serialize_struct_variant(&'static str, u32, &'static str, usize));

    fn serialize_newtype_variant<T: ?Sized>(self, _: &str, _: u32, _: &str, _: &T) -> Result<(), Problem> {
        Err(Problem::Unexpected(TAGGED))
    }

    fn serialize_some<T: Serialize + ?Sized>(self, value: &T) -> Result<(), Problem> {
        value.serialize(self)
    }

    fn serialize_newtype_struct<T: Serialize + ?Sized>(self, _: &str, value: &T) -> Result<(), Problem> {
        value.serialize(self)
    }

    fn serialize_struct(self, _: &str, _: usize) -> Result<Self, Problem> {
        Ok(self)
    }

    fn serialize_map(self, _: Option<usize>) -> Result<Self, Problem> {
        self.may_vary = true;
        Ok(self)
    }
}

impl SerializeStruct for &mut Fields {
    type Ok = ();
    type Error = Problem;

    #[inline]
    fn serialize_field<T: Serialize + ?Sized>(&mut self, name: &str, value: &T) -> Result<(), Problem> {
        self.add(name.as_bytes(), value)
    }

    fn skip_field(&mut self, name: &str) -> Result<(), Problem> {
        self.may_vary = true;
        let is_known = self.is_delete || self.columns.iter().any(|column| column.name == name);
        if is_known { Ok(()) } else { self.no_column(name.as_bytes(), &()) }
    }

    fn end(self) -> Result<(), Problem> {
        Ok(())
    }
}

impl SerializeMap for &mut Fields {
    type Ok = ();
    type Error = Problem;

    fn serialize_key<T: Serialize + ?Sized>(&mut self, name: &T) -> Result<(), Problem> {
        let end = self.row.len();
        Cell::of_text(&mut self.row).write(name)?;
        self.is_untyped = std::any::type_name::<T>() != "str";
        self.name.clear();
        text::unescape(self.row.drain(end..).as_slice(), &mut self.name);
        Ok(())
    }

    fn serialize_value<T: Serialize + ?Sized>(&mut self, value: &T) -> Result<(), Problem> {
        let name = std::mem::take(&mut self.name);
        let added = self.add(&name, value);
        self.name = name;
        added
    }

    fn end(self) -> Result<(), Problem> {
        Ok(())
    }
}
