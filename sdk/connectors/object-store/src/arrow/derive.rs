//! Derives a schema from a Rust type. `probe` deserializes the type along a *path* of steps, and returns its *request*:
//! what the type asks serde for there. A *sample* is a value that the type accepts, which lets the probe pass a map's
//! key or a tuple's earlier elements. `Request::Text` says whether the type has accepted the offered text.

use std::{any::type_name, collections::BTreeMap, sync::Arc};

use arrow_schema::{DataType, Field, Fields, Schema, SchemaRef, TimeUnit::Microsecond};
use ratified_runtime::Cause;
use serde::de::DeserializeOwned;

use super::probe::{self, Request, Sample, Step};
use crate::format::misconfigured;

/// Only a recursive type is deeper.
const MAX_DEPTH: usize = 40;
/// A decimal type does not reveal its scale. Spark makes the same choice.
const DECIMAL: DataType = DataType::Decimal128(38, 18);

/// Derives a schema from a struct.
///
/// An `Option` is nullable. A `char`, a UUID and an enum without data are strings. Dates and times that serialize as
/// ISO 8601, as `chrono`'s do, get microseconds. A decimal type becomes `Decimal128(38, 18)`.
///
/// `DateTime<Utc>` is a timestamp in UTC, and `NaiveDateTime` one without a zone. A struct or a tuple is a struct, a
/// `Vec` is a list, and a map is a map.
///
/// A `Vec<u8>` is a list too. For a binary column, declare it as `DataType::Binary` with [`schema_with`], or mark it
/// with `#[serde(with = "serde_bytes")]`.
///
/// # Errors
/// A field does not reveal its type, as with `serde_json::Value` and enums with data, or the struct does not reveal its
/// fields, as with `#[serde(flatten)]`.
pub fn schema_of<T: DeserializeOwned>() -> Result<SchemaRef, Cause> {
    schema_with::<T>(&[])
}

/// Like [`schema_of`], with declared types for some fields. A nested field is named as in `address.zip`, and the fields
/// of a list's elements as in `items.price`.
///
/// Serde records supply these columns as text or numbers. Other forms are rejected, as are years outside 1 to 9999.
///
/// | Column | Text | Number |
/// |---|---|---|
/// | Date | `2024-01-31`, with a four-digit year | Days since 1970; milliseconds for `Date64` |
/// | Time | `13:04`, `13:04:05` or `13:04:05.123` | The declared unit since midnight |
/// | Timestamp without a zone | A date, optionally followed by `T` or a space and a time | The declared unit since 1970 |
/// | Timestamp in UTC | A date and time followed by `Z`, `UTC`, `+02`, `+0200` or `+02:00` | The declared unit since 1970 |
/// | Decimal | `-1234.5` or `1e2` | Any that fits exactly, except a float above 7 × 10^13 with more than 15 digits |
/// | `FixedSizeBinary(16)`, Iceberg's `uuid` | A UUID | None |
///
/// Parquet has no type for seconds or `Date64`, so Parquet files store them as milliseconds and days.
///
/// In a lake table without a declared unit, an integer counts microseconds. As a safeguard, an integer other than 0 is
/// then rejected if it gives a time within three years of 1970. The same safeguard applies when
/// `JsonLinesSource::batches` reads a number into a column of microseconds.
///
/// # Errors
/// As for [`schema_of`], or a declared field does not exist.
pub fn schema_with<T: DeserializeOwned>(declared: &[(&str, DataType)]) -> Result<SchemaRef, Cause> {
    let mut tracer =
        Tracer { request: probe::request::<T>, path: Vec::new(), declared: declared.iter().cloned().collect() };
    let derived = tracer.field("", "").and_then(|(root, _)| match (root.data_type(), tracer.declared.keys().next()) {
        (DataType::Struct(fields), None) => Ok(Arc::new(Schema::new(fields.clone()))),
        (DataType::Struct(_), Some(name)) => Err(format!("it has no field {name:?}; correct the declared name")),
        _ => Err(underived("", "not a struct")),
    });
    derived.map_err(|why| misconfigured(format!("cannot derive a schema from {}: {why}", type_name::<T>())))
}

/// The first text that a type accepts determines its column.
fn text_samples() -> [(&'static str, DataType); 7] {
    [
        ("", DataType::Utf8),
        ("2024-01-31", DataType::Date32),
        ("13:04:05", DataType::Time64(Microsecond)),
        ("2024-01-31T13:04:05", DataType::Timestamp(Microsecond, None)),
        ("2024-01-31T13:04:05Z", DataType::Timestamp(Microsecond, Some("UTC".into()))),
        ("67e55044-10b1-426f-9247-bb680e5fe0c8", DataType::Utf8),
        ("1", DataType::Utf8),
    ]
}

fn underived(name: &str, what: &str) -> String {
    if name.is_empty() {
        return "it does not reveal its fields; pass a schema to Parquet::with_schema for files, or to \
            create_table_with for a table"
            .to_owned();
    }
    format!(
        "field {name:?} is {what}, which has no column type; declare one with column_type({name:?}, ..) for a table, \
         or with Parquet::from_type_with for files"
    )
}

struct Tracer<'a> {
    request: fn(&[Step], &'static str) -> Option<Request>,
    path: Vec<Step>,
    /// The declared types that have not been used yet.
    declared: BTreeMap<&'a str, DataType>,
}

impl Tracer<'_> {
    fn child(&mut self, step: Step, name: &str, full_name: &str) -> Result<(Field, Sample), String> {
        self.path.push(step);
        let child = self.field(name, full_name);
        self.path.pop();
        child
    }

    /// The field at the end of the path, and a value for it.
    fn field(&mut self, name: &str, full_name: &str) -> Result<(Field, Sample), String> {
        let request = (self.request)(&self.path, "").filter(|_| self.path.len() <= MAX_DEPTH);
        let request = request.unwrap_or(Request::Unsupported("recursive, or parsed by custom code"));
        if request == Request::Option {
            return Ok((self.child(Step::Some, name, full_name)?.0.with_nullable(true), Sample::Null));
        }
        let declared = self.declared.remove(full_name);
        let is_tuple = matches!(request, Request::Tuple(_));
        // A JSON value may be null without being an `Option`.
        let is_nullable = matches!(request, Request::Unsupported(_));
        let (kind, sample) = match (self.kind(request, full_name), declared) {
            (derived, Some(declared)) => (declared, derived.map_or(Sample::Text(""), |(_, sample)| sample)),
            (derived, None) => derived?,
        };
        let is_tuple = is_tuple && matches!(kind, DataType::Struct(_));
        let strategy = is_tuple.then(|| ("SERDE_ARROW:strategy".to_owned(), "TupleAsStruct".to_owned()));
        let metadata: std::collections::HashMap<_, _> = strategy.into_iter().collect();
        Ok((Field::new(name, kind, is_nullable).with_metadata(metadata), sample))
    }

    fn kind(&mut self, request: Request, full_name: &str) -> Result<(DataType, Sample), String> {
        let below = |name: &str| if full_name.is_empty() { name.to_owned() } else { format!("{full_name}.{name}") };
        Ok(match request {
            Request::Primitive(kind) => (kind.clone(), Sample::Primitive(kind)),
            Request::Decimal => (DECIMAL, Sample::Text("1")),
            Request::Text(_) => {
                let is_accepted = |text| (self.request)(&self.path, text) == Some(Request::Text(true));
                let found = text_samples().into_iter().find(|(text, _)| is_accepted(text));
                found.map_or((DataType::Utf8, Sample::Text("")), |(text, kind)| (kind, Sample::Text(text)))
            }
            Request::List => {
                let (item, _) = self.child(Step::Element(Vec::new()), "element", full_name)?;
                (DataType::List(Arc::new(item)), Sample::Sequence(Vec::new()))
            }
            Request::Map => {
                let (key, sample) =
                    self.child(Step::Key, "key", &below("key")).map_err(|_| underived(full_name, "flattened"))?;
                let (value, _) = self
                    .child(Step::Value(sample), "value", &below("value"))
                    .map_err(|why| if full_name.is_empty() { underived("", "a map") } else { why })?;
                let entries = Field::new_struct("entries", vec![key, value], false);
                (DataType::Map(Arc::new(entries), false), Sample::Map(Vec::new()))
            }
            Request::Tuple(length) => {
                let mut fields = Vec::new();
                let mut samples = Vec::new();
                for name in (0..length).map(|index| index.to_string()) {
                    let (field, sample) = self.child(Step::Element(samples.clone()), &name, &below(&name))?;
                    fields.push(field);
                    samples.push(sample);
                }
                (DataType::Struct(fields.into()), Sample::Sequence(samples))
            }
            Request::Struct(names) => {
                let children = names.iter().map(|name| self.child(Step::Field(name), name, &below(name)));
                let (fields, samples): (Vec<_>, Vec<_>) = children.collect::<Result<_, _>>()?;
                (DataType::Struct(Fields::from(fields)), Sample::Map(names.iter().copied().zip(samples).collect()))
            }
            Request::Enum(variants) => {
                let content = |name| (self.request)(&[&self.path[..], &[Step::Variant(name)]].concat(), "");
                if variants.iter().any(|name| content(name) != Some(Request::Nothing)) {
                    return Err(format!("field {full_name:?} is an enum with data; use a struct of optional fields"));
                }
                (DataType::Utf8, Sample::Text(variants.first().copied().unwrap_or_default()))
            }
            Request::Unsupported(what) => return Err(underived(full_name, what)),
            Request::Option | Request::Nothing => return Err(underived(full_name, "empty")),
        })
    }
}
